//! `nokv manifest` and `nokv vlog`: the table files and blob files of a directory that no process has open.
//! Nothing in the directory is changed.

use std::path::{Path, PathBuf};

use clap::Args;
use nokv_engine::{BlobFile, Cf, Error as EngineError, RocksEngine, RocksOptions, TableFile};
use serde_json::{Value, json};

use crate::cli::args::OutputArgs;
use crate::cli::exit::{Answer, Failure};
use crate::cli::table::Table;
use crate::node::statistics::expvar::by_level;

#[derive(Clone, Debug, Args)]
pub(crate) struct FilesArgs {
    /// Data directory of a stopped node, or of an embedded database
    #[arg(long, value_name = "DIR")]
    workdir: PathBuf,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Opens a directory read-only for `look`.
pub(super) fn read<T, E: ToString>(
    workdir: &Path,
    look: impl FnOnce(&RocksEngine) -> Result<T, E>,
) -> Result<T, Failure> {
    let engine = RocksEngine::open_read_only(workdir, &RocksOptions::default()).map_err(|error| {
        let failure = Failure::error(error.to_string());
        let advice = "stop the process that uses it; for a running node, use `nokv stats --expvar HOST:PORT`";
        if matches!(error, EngineError::InUse { .. }) { failure.with_advice(advice) } else { failure }
    })?;
    look(&engine).map_err(|error| Failure::error(error.to_string()))
}

pub(crate) fn manifest(args: &FilesArgs) -> Result<Answer, Failure> {
    let (tables, blobs) =
        read(&args.workdir, |engine| Ok::<_, EngineError>((engine.table_files()?, engine.blob_files()?)))?;
    let of_family = |cf: Cf| by_level(tables.iter().copied().filter(|table| table.cf == cf));
    if args.output.json {
        let family =
            |cf: Cf| json!({ "name": cf.name(), "levels": of_family(cf).iter().map(level).collect::<Value>() });
        return Ok(Answer::json(&json!({
            "levels": by_level(tables.iter().copied()).iter().map(level).collect::<Value>(),
            "column_families": Cf::ALL.map(family),
            "value_logs": blobs.iter().map(blob).collect::<Value>(),
        })));
    }
    let mut table = Table::new(&["COLUMN FAMILY", "LEVEL", "FILES", "BYTES", "FILE IDS"]);
    for cf in Cf::ALL {
        for (level, files) in of_family(cf) {
            let ids = files.iter().map(|file| file.number.to_string()).collect::<Vec<_>>().join(",");
            table.row([cf.name().into(), level.to_string(), files.len().to_string(), bytes(&files).to_string(), ids]);
        }
    }
    let tables = if tables.is_empty() { "no table files\n".to_owned() } else { table.render() };
    Ok(Answer::ok(format!("{tables}\n{}", blob_table(&blobs))))
}

pub(crate) fn vlog(args: &FilesArgs) -> Result<Answer, Failure> {
    let blobs = read(&args.workdir, RocksEngine::blob_files)?;
    if !args.output.json {
        return Ok(Answer::ok(blob_table(&blobs)));
    }
    let segments: Value = blobs.iter().map(|blob| blob.number).collect();
    Ok(Answer::json(&json!({ "segments": segments, "files": blobs.iter().map(blob).collect::<Value>() })))
}

fn bytes(files: &[TableFile]) -> u64 {
    files.iter().map(|file| file.bytes).sum()
}

fn level((level, files): (&u32, &Vec<TableFile>)) -> Value {
    let ids: Value = files.iter().map(|file| file.number).collect();
    json!({ "level": level, "file_count": files.len(), "file_ids": ids, "total_bytes": bytes(files) })
}

fn blob(file: &BlobFile) -> Value {
    json!({
        "fid": file.number,
        "column_family": file.cf.name(),
        "values": file.values,
        "size_bytes": file.bytes,
        "garbage_bytes": file.garbage_bytes,
    })
}

fn blob_table(files: &[BlobFile]) -> String {
    if files.is_empty() {
        return "no blob files\n".to_owned();
    }
    let mut table = Table::new(&["BLOB FILE", "COLUMN FAMILY", "VALUES", "BYTES", "GARBAGE BYTES"]);
    for file in files {
        let figures = [file.values, file.bytes, file.garbage_bytes].map(|figure| figure.to_string());
        table.row([file.name(), file.cf.name().to_owned()].into_iter().chain(figures));
    }
    table.render()
}
