//! `nokv export` and `nokv count`: all keys with a prefix, as of one timestamp.
//! `nokv load` rejects the output of an export that has stopped between two writes.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use indicatif::{HumanBytes, ProgressBar};
use nokv_client::{Client, Timestamp};
use nokv_gateway::KeySet;
use nokv_gateway::records::{ExportWriter, Format};
use nokv_server::doctor::words::counted;
use nokv_spaces::Value;
use nokv_topology::KeyText;
use serde_json::json;

use super::export_file::ExportFile;
use super::key_set_args::KeySetArgs;
use crate::cli::backup::calls::progress_bar;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::Moment;
use crate::cli::signals::interruption;

const CHUNK_BYTES: usize = 256 << 10;
/// The rows of a sheet in Excel and LibreOffice, without the header.
const SPREADSHEET_ROWS: u64 = (1 << 20) - 1;
/// Names of files that promise another format.
const TEXT_EXTENSIONS: [&str; 5] = ["csv", "tsv", "json", "jsonl", "ndjson"];

#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    /// Output file, which must not exist; - for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Format of the file
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum ExportFormat {
    /// Binary, with a checksum
    #[default]
    #[value(alias = "binary")]
    Export,
    /// CSV, with cells that are escaped so that a spreadsheet keeps them as text
    Csv,
    /// JSON Lines: one object for each key
    #[value(alias = "ndjson")]
    Jsonl,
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

pub(crate) fn export(ExportArgs { file: path, format, selection }: &ExportArgs) -> Result<Answer, Failure> {
    let SelectionArgs { prefix, keys, at, connect } = selection;
    let prefix = keys.prefix(prefix.as_ref())?;
    let has_text_name =
        path.extension().is_some_and(|it| TEXT_EXTENSIONS.iter().any(|text| it.eq_ignore_ascii_case(text)));
    let (format, file) = match format {
        ExportFormat::Export if has_text_name => {
            let advice = "add --format csv or --format jsonl, or use a name such as data.nokv";
            return Err(Failure::usage("an export is binary by default, not CSV or JSON").with_advice(advice));
        }
        ExportFormat::Export => (Format::Export, ExportFile::create(path)?),
        ExportFormat::Csv => (Format::Csv, ExportFile::create_for_text(path)?),
        ExportFormat::Jsonl => (Format::Json, ExportFile::create_for_text(path)?),
    };
    let omitted = (keys.is_plain() && prefix.is_empty())
        .then(|| "spaces, buckets, Redis databases and raw keys are not included".to_owned());
    let is_new_file = file.is_new_file();
    connect.with_client(Timestamps::Needed, async |client: Client| {
        let writing = async {
            let exporter = client.for_export(client.timestamp().await?);
            let (keys, at) = keys.open_at(&exporter, at.as_ref(), connect).await?;
            Ok::<_, Failure>((write(&keys, prefix, at, format, &file).await?, at))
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
        let too_long = (format == Format::Csv && pairs > SPREADSHEET_ROWS)
            .then_some("the file has more rows than a spreadsheet holds; saving it from one would lose keys");
        Ok(answer.with_notes(omitted).with_notes(too_long))
    })
}

/// Returns the number of pairs.
async fn write(
    keys: &KeySet,
    prefix: &[u8],
    at: Timestamp,
    format: Format,
    file: &ExportFile<'_>,
) -> Result<u64, Failure> {
    // The total is unknown: counting the keys first would read the whole range twice.
    let template = "{spinner} exporting: {human_pos} keys{msg} in {elapsed}";
    let progress = if file.file.is_terminal() { ProgressBar::hidden() } else { progress_bar(template) };
    let (mut chunk, mut bytes_written) = (Vec::new(), 0);
    let mut writer = ExportWriter::begin(format, keys.layout().is_some(), &mut chunk);
    let add = async |key: bytes::Bytes, value: Value| {
        let added = writer.add(&key, &value, &mut chunk);
        added.map_err(|error| Failure::error(format!("cannot export {}: {error}", KeyText::from_bytes(key))))?;
        progress.inc(1);
        if chunk.len() < CHUNK_BYTES {
            return Ok(());
        }
        let unfinished = writer.take_unfinished(&mut chunk);
        bytes_written += unfinished.len() as u64;
        progress.set_message(format!(", {}", HumanBytes(bytes_written)));
        file.write(unfinished).await
    };
    keys.for_each(prefix, at, false, add).await?;
    let pairs = writer.finish(&mut chunk);
    file.write(chunk).await.map(|()| pairs)
}
