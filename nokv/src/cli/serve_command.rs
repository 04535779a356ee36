//! `nokv serve`: flags to options, logging, signals, and the runtime that serves.
//! Everything about the node itself is in `node/`.

use std::path::Path;

use nokv_engine::RocksEngine;

use super::exit::{Answer, Failure};
use super::open_files::{limit_connections, raise_limit};
use super::runtime::runtime;
use super::shutdown::watch_signals;
use crate::node::{self, NodeError, ServeArgs};

/// Of the engine's tables, those that stay open with the smallest block cache: 32 GiB of data.
const TABLES_OPEN_MIN: u16 = 2_048;
/// An open table takes memory, and pins the top level of its index and filter in the block cache.
const CACHE_BYTES_PER_TABLE: usize = 32 << 10;

pub(super) fn run(args: &ServeArgs) -> Result<Answer, Failure> {
    let (deadline, stop) =
        watch_signals().map_err(|error| Failure::error(format!("failed to watch for signals: {error}")))?;
    let mut options = args.options()?;
    let backup = args.backup.options().map_err(|error| NodeError::Flags(error.to_string()))?;
    let files = raise_limit();
    let tables = open_tables(args.max_open_tables, files, options.rocks.block_cache_bytes);
    options.rocks.open_files_max = tables.map_err(NodeError::Flags)?;
    for log in [args.log_file.path(), options.audit_log.as_deref()].into_iter().flatten() {
        check_log_name(log, &options.workdir).map_err(NodeError::Flags)?;
    }
    if args.log_file.path().is_some() {
        // The log may be in the directory. Opening the directory repeats any error, which then reaches the log too.
        let _ = RocksEngine::claim_directory(&options.workdir);
    }
    let (logger, log_guard) = args.log().start_with(&args.log_file).map_err(Failure::error)?;
    limit_connections(files, (files - u64::from(options.rocks.open_files_max)) / 2, &logger);
    let runtime = runtime(args.rpc_threads())?;
    let served = runtime.block_on(async {
        slog::info!(logger, "starting the node"; "rpc_threads" => args.rpc_threads(),
                    "raft_loops" => options.raft.raft_loops, "entries_in_flight" => options.raft.entries_under_way_max,
                    "background_jobs" => options.rocks.background_jobs, "open_tables" => options.rocks.open_files_max);
        let stop = stop.wait(logger.clone());
        log_guard.reopen_on_hangup(&logger).map_err(Failure::error)?;
        node::serve_with(options, backup, args.extra_options(), logger, stop).await.map_err(Failure::from)
    });
    if let Err(failure) = &served {
        // The node ends without a signal. Its threads, its log and the error message may still wait for the disk.
        deadline.start(&failure.text);
    }
    drop(runtime);
    drop(log_guard);
    served.map(|()| Answer::ok(String::new()))
}

/// RocksDB takes a file such as `20260131.log` in its directory for a write-ahead log, and deletes it.
fn check_log_name(log: &Path, workdir: &Path) -> Result<(), String> {
    let is_taken = log.file_name().is_some_and(|name| nokv_engine::is_wal(&name.to_string_lossy()));
    let resolved = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    if is_taken && resolved(&log.with_file_name(".")) == resolved(workdir) {
        return Err(format!("{}: in the data directory, such names are RocksDB's; choose another", log.display()));
    }
    Ok(())
}

/// The number of tables that stay open in a process that may open `files`.
fn open_tables(flag: Option<u16>, files: u64, block_cache_bytes: usize) -> Result<u16, String> {
    // The other half is for sockets and the Raft log.
    let allowed = u16::try_from(files / 2).unwrap_or(u16::MAX);
    let by_memory = u16::try_from(block_cache_bytes / CACHE_BYTES_PER_TABLE).unwrap_or(u16::MAX);
    match flag {
        Some(tables) if tables > allowed => Err(format!(
            "--max-open-tables {tables} exceeds half the open file limit of {files}; lower it, or raise the hard limit \
             (ulimit -n, LimitNOFILE)"
        )),
        Some(tables) => Ok(tables),
        None => Ok(by_memory.max(TABLES_OPEN_MIN).min(allowed)),
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Flags(text) => Failure::usage(text),
            error => Failure::error(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_tables_follow_the_memory_within_the_file_limit() {
        let tables = |(files, cache_mib): (u64, usize)| open_tables(None, files, cache_mib << 20).unwrap();
        let machines = [(1_024, 256), (1 << 20, 8), (1 << 20, 256), (65_536, 8_192), (u64::MAX, 8_192)];
        assert_eq!(machines.map(tables), [512, 2_048, 8_192, 32_768, 65_535]);
        assert_eq!([512, 513].map(|flag| open_tables(Some(flag), 1_024, 0).ok()), [Some(512), None]);
    }
}
