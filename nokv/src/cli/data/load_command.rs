//! `nokv load`: NDJSON, a JSON array, CSV or an export into a cluster.
//! The file is read twice, first only to check it, so that an invalid line writes nothing.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use clap::Args;
use nokv_client::Client;
use nokv_gateway::{BulkLoad, LoadError};
use nokv_proto::errors::{ErrorCode, tag};

use super::key_set_args::KeySetArgs;
use super::record_file::{FileArgs, Records, invalid_input, open};
use crate::cli::backup::calls::progress_bar;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Exit, Failure};

#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArgs {
    /// Input file; - for standard input
    file: PathBuf,
    #[command(flatten)]
    options: FileArgs,
    #[command(flatten)]
    keys: KeySetArgs,
    /// Time to live of the records that have none of their own
    #[arg(long, value_name = "SECONDS", requires = "key_set")]
    ttl: Option<String>,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

pub(crate) fn run(args: &LoadArgs) -> Result<Answer, Failure> {
    let mut options = args.options.parse(!args.keys.is_plain())?;
    if let Some(ttl) = &args.ttl {
        options.set("ttl", ttl.as_bytes()).map_err(Failure::usage)?;
    }
    let mut file = open_rewindable(&args.file)?;
    let start = file.stream_position().map_err(invalid_input)?;
    let progress = progress_bar("{msg} {wide_bar} {bytes} of {total_bytes}, {eta} left").with_message("checking");
    progress.set_length(file.metadata().map_err(invalid_input)?.len().saturating_sub(start));
    let mut checked = Records::counting_repeats(progress.wrap_read(&file), options.clone());
    checked.try_for_each(|record| record.map(drop)).map_err(invalid_input)?;
    (&file).seek(io::SeekFrom::Start(start)).map_err(invalid_input)?;
    progress.reset();
    progress.set_message("loading");
    args.connect.with_client(Timestamps::Needed, async |client: Client| {
        let mut load = begin(client.clone(), &args.keys).await?;
        let (mut records, mut read) = (Records::new(progress.wrap_read(&file), options), Ok(()));
        while let Some(record) = records.next().and_then(|record| record.map_err(|error| read = Err(error)).ok()) {
            if !load.add_entry(record).await {
                break;
            }
        }
        let expired = load.expired();
        let pairs = load.end().await?;
        // Commits the secondary keys of the last batches, which readers would otherwise have to do.
        let _ = tokio::time::timeout(args.connect.stores.timeout, client.drain()).await;
        read.map_err(|error| incomplete(format!("the file changed or became unreadable: {error}"), pairs))?;
        Ok(checked.report(pairs - expired, expired, args.connect.output.json))
    })
}

async fn begin(client: Client, keys: &KeySetArgs) -> Result<BulkLoad, Failure> {
    let bucket = keys.bucket.as_ref().map(|it| (it.account.as_str(), it.name.as_str()));
    let begun = match &keys.in_space.space {
        Some(space) => BulkLoad::begin_in_space(client, space).await,
        None => BulkLoad::begin(client, bucket).await,
    };
    begun.map_err(|error| if error.code == Some(ErrorCode::NotFound) { keys.not_found() } else { error.into() })
}

/// Opens a file; copies a pipe to a temporary one.
pub(super) fn open_rewindable(path: &Path) -> Result<File, Failure> {
    let mut source = open(path)?;
    if source.metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Ok(source);
    }
    let mut copy = || {
        let mut file = tempfile::tempfile()?;
        io::copy(&mut source, &mut file)?;
        file.rewind().map(|()| file)
    };
    copy().map_err(|error| {
        let (path, directory) = (path.display(), std::env::temp_dir());
        Failure::error(format!("failed to copy {path} to a temporary file in {}: {error}", directory.display()))
    })
}

/// Exit code 1 would promise that nothing was written.
fn incomplete(text: String, pairs: u64) -> Failure {
    let advice = format!(
        "the first {pairs} pairs were written, and later ones may be; remove the cause, then load the file again"
    );
    Failure { exit: Exit::Undetermined, ..Failure::error(text) }.with_advice(advice)
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        let text = error.code.map_or_else(|| error.to_string(), |code| tag(code, &error));
        match error.may_be_written {
            true if error.code == Some(ErrorCode::Unconfirmed) => incomplete(text, 0).with_advice(format!(
                "the standby has confirmed the first {} pairs, and later ones may be on the primary only; check \
                 `nokv replication status`, then load the file again",
                error.complete_up_to
            )),
            true => incomplete(text, error.complete_up_to),
            false => Failure::error(text).with_advice("nothing was written"),
        }
    }
}
