//! `nokv doctor --workdir`: this machine, and a data directory that no node is using.
//! The directory gets the checks of a start, and is not changed.

use std::path::Path;

use nokv_engine::{Error as EngineError, RocksOptions};
use nokv_proto::nokvpb::{MemoryReport, NodeReport};
use nokv_server::doctor::findings::{Findings, Verdict, failure, note, ok, skipped};
use nokv_server::doctor::machine_checks;
use nokv_server::doctor::words::counted;

use crate::cli::connect::block_on;
use crate::cli::exit::Failure;
use crate::node::NodeError;
use crate::node::diagnostics::machine::{self, DiskThread};
use crate::stopped_node::StoppedNode;

pub(super) fn examine(directory: &Path) -> Result<Findings, Failure> {
    let entries = directory.read_dir().map_err(|error| {
        Failure::error(format!("{}: {error}", directory.display())).with_advice("specify a data directory that exists")
    })?;
    let is_empty = entries.flatten().all(|entry| entry.file_name() == "lost+found");
    let (machine, sync) = block_on(machine::examine(directory, &DiskThread::default(), &DiskThread::default()))?;
    let block_cache_bytes = RocksOptions::default().block_cache_bytes as u64;
    let memory = Some(MemoryReport { block_cache_bytes, ..MemoryReport::default() });
    let (report, mut findings) = (NodeReport { machine, sync, memory, ..NodeReport::default() }, Findings::default());
    machine_checks::check(&report, 0, None, &mut findings);
    let verdict = match report.sync {
        None => skipped("the disk is stalled"),
        Some(_) if is_empty => ok("the directory is empty"),
        Some(_) => contents(directory).unwrap_or_else(|error| unusable(&error)),
    };
    findings.add("directory", None, verdict);
    Ok(findings)
}

fn contents(directory: &Path) -> Result<Verdict, NodeError> {
    let Some(node) = StoppedNode::open(directory)? else { return Ok(ok("a database that belongs to no store")) };
    node.check_parts()?;
    let store = format!("store {} with {}", node.ident.store, counted(node.regions.len() as u64, "region"));
    Ok(if node.is_complete {
        ok(format!("{store} was shut down gracefully"))
    } else {
        note(format!("{store} was not shut down gracefully"), "start the node; it replays its Raft log")
    })
}

fn unusable(error: &NodeError) -> Verdict {
    let remedy = match error {
        NodeError::Engine(EngineError::InUse { .. }) => "stop the node, or run `nokv doctor --addr HOST:PORT`",
        NodeError::Engine(EngineError::Open { .. }) => "check the path and its permissions",
        _ => "keep the directory, and see \"Damaged files\" in docs/operations.md",
    };
    failure(error.to_string(), remedy)
}
