//! The directory of a node that does not run, read without changing anything in it.
//!
//! What a node writes last is only in its memory and its logs. So it is complete only after a graceful shutdown,
//! which it notes (`rest_mark.rs`), after everything was brought to the database. Keys outside of the regions that live
//! here are not shown: they are leftovers of regions that have moved away.
//!
//! A lock is judged by its transaction's primary (`read.rs`), if that lies in a region here. Otherwise this directory
//! alone does not say whether the key has changed, and the reader learns that. `export.rs` writes all keys to a stream.

mod export;
mod read;
mod rest_mark;

use std::path::{Path, PathBuf};

use nokv_engine::{Engine as _, RocksEngine, RocksOptions, RocksView};
use nokv_proto::metapb::Region;
use nokv_raftstore::records::Liveness;
use nokv_raftstore::{RegionExt as _, StoreIdent, load_regions};

pub(crate) use self::read::Seen;
pub(crate) use self::rest_mark::{is_at_rest, note_rest, remove_rest_mark};
use crate::node::NodeError;
use crate::node::consistency::{Parts, unapplied_entries};

/// See the module's head.
#[derive(Debug)]
pub(crate) struct StoppedNode {
    workdir: PathBuf,
    engine: RocksEngine,
    view: RocksView,
    /// The node was shut down gracefully. Otherwise its latest writes may be in the raft log only.
    pub(crate) is_complete: bool,
    /// Whose directory it is.
    pub(crate) ident: StoreIdent,
    /// The regions that live here, by their first keys.
    pub(crate) regions: Vec<Region>,
}

impl StoppedNode {
    /// Opens the directory; `None` if it is no node's.
    ///
    /// # Errors
    /// [`NodeError::Engine`], also if the node runs.
    pub(crate) fn open(workdir: &Path) -> Result<Option<Self>, NodeError> {
        let engine = RocksEngine::open_read_only(workdir, &RocksOptions::default())?;
        let Some(ident) = StoreIdent::load(&engine)? else { return Ok(None) };
        let has_data = |liveness: &Liveness| matches!(liveness, Liveness::Normal | Liveness::Merging(_));
        let records = load_regions(&engine)?.into_values().filter(|record| has_data(&record.liveness));
        let mut regions: Vec<Region> = records.map(|record| record.region).collect();
        regions.sort_by(|a, b| a.range().start.cmp(b.range().start));
        let is_complete = is_at_rest(workdir);
        Ok(Some(Self { workdir: workdir.to_owned(), view: engine.view(), engine, is_complete, ident, regions }))
    }

    /// A warning if the raft log has, or may have, writes that the database lacks. Nothing here reads those.
    pub(crate) fn missing_writes(&self) -> Option<String> {
        match unapplied_entries(&self.workdir, &self.engine, &self.regions) {
            Some(0) => None,
            Some(entries) => Some(format!(
                "{entries} Raft log entries are not applied to the database, and their writes are missing; if the node \
                 can start, start it, shut it down gracefully, and export again"
            )),
            None if self.is_complete => None,
            None => Some("writes that were only in the Raft log are missing, and there may be many".to_owned()),
        }
    }

    /// Makes the checks of a start.
    ///
    /// # Errors
    /// The first damage that is found.
    pub(crate) fn check_parts(&self) -> Result<(), NodeError> {
        Parts::read(&self.workdir, Some(&self.engine)).map(drop)
    }

    /// Makes the checks of a start, and reads every record of the store's database and of placement's.
    ///
    /// # Errors
    /// The first damage that is found.
    pub(crate) fn verify(&self, workdir: &Path) -> Result<(), NodeError> {
        let parts = Parts::read(workdir, Some(&self.engine))?;
        Ok(parts.placement.iter().chain([&self.engine]).try_for_each(RocksEngine::verify)?)
    }
}
