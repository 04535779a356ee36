//! `nokv export` and `nokv count`: all keys with a prefix, as of one timestamp.
//! The trailer of an export is written last, so `nokv load` refuses one that has failed.

use std::path::PathBuf;

use clap::Args;
use nokv_client::{Client, Timestamp};
use nokv_gateway::KeySet;
use nokv_server::doctor::words::counted;
use nokv_spaces::{ExportEncoder, Value};
use nokv_topology::KeyText;
use serde_json::json;

use super::export_file::ExportFile;
use super::key_set_args::KeySetArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::Moment;
use crate::cli::signals::interruption;

const CHUNK_BYTES: usize = 256 << 10;
/// Names of files that promise another format.
const TEXT_EXTENSIONS: [&str; 5] = ["csv", "tsv", "json", "jsonl", "ndjson"];

#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    /// Output file, which must not exist; - for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SelectionArgs {
    /// Only keys with this prefix, as plain text or as hex:6b6579
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<KeyText>,
    #[command(flatten)]
    keys: KeySetArgs,
    /// Point in time to read at: a timestamp, an age (10m), a date (2026-01-31T12:00Z) or a snapshot name
    #[arg(long, value_name = "MOMENT")]
    at: Option<Moment>,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

pub(crate) fn count(SelectionArgs { prefix, keys, at, connect }: &SelectionArgs) -> Result<Answer, Failure> {
    let prefix = keys.prefix(prefix.as_ref())?;
    connect.with_client(Timestamps::Needed, async |client: Client| {
        let ((keys, at), mut count) = (keys.open_at(&client, at.as_ref(), connect).await?, 0_u64);
        let add = async |_, _| {
            count += 1;
            Ok::<_, Failure>(())
        };
        keys.for_each(prefix, at, true, add).await?;
        Ok(said(connect.output.json, count.to_string(), &json!({ "count": count, "timestamp": at.0 })))
    })
}

pub(crate) fn export(ExportArgs { file: path, selection }: &ExportArgs) -> Result<Answer, Failure> {
    let SelectionArgs { prefix, keys, at, connect } = selection;
    let prefix = keys.prefix(prefix.as_ref())?;
    if path.extension().is_some_and(|found| TEXT_EXTENSIONS.iter().any(|text| found.eq_ignore_ascii_case(text))) {
        let advice = "use a name such as data.nokv; `nokv scan --json` and a gateway's GET /export write JSON";
        return Err(Failure::usage("an export is binary, not CSV or JSON").with_advice(advice));
    }
    let omitted = (keys.is_plain() && prefix.is_empty())
        .then(|| "spaces, buckets, Redis databases and raw keys are not included".to_owned());
    let file = ExportFile::create(path)?;
    let is_new_file = file.is_new_file();
    connect.with_client(Timestamps::Needed, async |client: Client| {
        let writing = async {
            let exporter = client.for_export(client.timestamp().await?);
            let (keys, at) = keys.open_at(&exporter, at.as_ref(), connect).await?;
            Ok::<_, Failure>((write(&keys, prefix, at, &file).await?, at))
        };
        // Only a partial file has to be removed.
        let (pairs, at) = match is_new_file.then(interruption).transpose()? {
            None => writing.await?,
            Some(signal) => tokio::select! {
                written = writing => written?,
                signal = signal => return Err(Failure::error(format!("interrupted by {signal}; no file was written"))),
            },
        };
        file.finish()?;
        let text = format!("{} exported", counted(pairs, "pair"));
        let fields = json!({ "pairs": pairs, "timestamp": at.0 });
        let answer = if is_new_file { said(connect.output.json, text, &fields) } else { Answer::ok("") };
        Ok(answer.with_notes(omitted))
    })
}

/// Returns the number of pairs.
async fn write(keys: &KeySet, prefix: &[u8], at: Timestamp, file: &ExportFile<'_>) -> Result<u64, Failure> {
    let (is_plain, mut chunk) = (keys.layout().is_none(), Vec::new());
    let mut encoder =
        if is_plain { ExportEncoder::begin(&mut chunk) } else { ExportEncoder::begin_entries(&mut chunk) };
    let add = async |key: bytes::Bytes, value: Value| {
        let added = encoder.add(&key, &if is_plain { value.payload } else { value.encode() }, &mut chunk);
        added.map_err(|error| Failure::error(format!("cannot export {}: {error}", KeyText::from_bytes(key))))?;
        if chunk.len() < CHUNK_BYTES { Ok(()) } else { file.write(std::mem::take(&mut chunk)).await }
    };
    keys.for_each(prefix, at, false, add).await?;
    let pairs = encoder.finish(&mut chunk);
    file.write(chunk).await.map(|()| pairs)
}
