//! Whether the three parts of a node's directory belong together: the database, the raft log and placement's database.
//! A start and `nokv db check` both ask here, and nothing is changed. Each part has checked itself against its
//! watermark; these checks also hold for directories of versions that kept none.

use std::path::Path;

use nokv_engine::{Engine as _, Error as EngineError, RecoveredLog, RocksEngine, RocksOptions};
use nokv_proto::metapb::Region;
use nokv_raftstore::records::{ApplyRecord, INITIAL_INDEX, Liveness};
use nokv_raftstore::{RegionExt as _, StoreIdent, load_regions};
use nokv_server::pd_client::KeptAddresses;

use super::{NodeError, NodeOptions, placement_host, placement_role};

/// Where the raft log is, within the store's directory.
pub(super) const RAFT_LOG_DIRECTORY: &str = "raft-log";

/// The parts of a directory beside its database, read and checked.
pub(crate) struct Parts {
    pub(crate) log: RecoveredLog,
    /// Opened read-only; `None` if placement was never hosted here.
    pub(crate) placement: Option<RocksEngine>,
    /// A region of the store has taken part in replication.
    pub(super) has_history: bool,
}

impl Parts {
    /// Reads the parts of `workdir`, whose database is `engine`, or has no data.
    ///
    /// # Errors
    /// A part is damaged, missing, or older than the others.
    pub(crate) fn read(workdir: &Path, engine: Option<&RocksEngine>) -> Result<Self, NodeError> {
        let log = RecoveredLog::read(workdir.join(RAFT_LOG_DIRECTORY))?;
        let placement = workdir.join(placement_host::DIRECTORY);
        let placement = RocksEngine::open_nested_read_only(placement, &RocksOptions::default())?;
        let ident = engine.map(StoreIdent::load).transpose()?.flatten();
        let Some(engine) = engine.filter(|_| ident.is_some()) else {
            // The identity is synced before either of them is written to.
            if !log.is_empty() || placement.is_some() {
                return Err(older_database(workdir, "it has a Raft log or placement data, but no store identity"));
            }
            return Ok(Self { log, placement, has_history: false });
        };
        if !log.exists() {
            return Err(missing(&workdir.join(RAFT_LOG_DIRECTORY)));
        }
        let has_history = check_regions(workdir, engine, &log)?;
        Ok(Self { log, placement, has_history })
    }

    /// Refuses a start that would bootstrap placement over existing data: that would be a new cluster, without the
    /// users, named snapshots and timestamps of the old one.
    ///
    /// # Errors
    /// It would.
    pub(super) fn check_placement(&self, engine: &RocksEngine, options: &NodeOptions) -> Result<(), NodeError> {
        let has_placement = self.placement.as_ref().map(StoreIdent::load).transpose()?.flatten().is_some();
        let joins_others = options.join.iter().any(|it| it != options.advertise.as_ref().unwrap_or(&options.listen));
        if has_placement || !self.has_history || options.placement.is_none() || joins_others {
            return Ok(());
        }
        // A store that joined without hosting placement becomes a member of the existing one.
        let Some(ident) = StoreIdent::load(engine)? else { return Ok(()) };
        let knows_others = KeptAddresses::load(engine.clone())?.entries().keys().any(|store| *store != ident.store);
        if knows_others && ident.cluster != 0 && (placement_role::bootstraps_alone(options) || !options.join.is_empty())
        {
            return Ok(());
        }
        let path = options.workdir.join(placement_host::DIRECTORY);
        Err(EngineError::CorruptFile(format!(
            "{} is missing or empty, but the store has data (if it has never hosted placement, start it with \
             --no-placement or --join)",
            path.display()
        ))
        .into())
    }
}

/// Number of entries in the raft log of `workdir` that the database has not applied to `regions`; `None` if one of the
/// two cannot be read.
pub(crate) fn unapplied_entries(workdir: &Path, engine: &RocksEngine, regions: &[Region]) -> Option<u64> {
    let (log, view) = (RecoveredLog::read(workdir.join(RAFT_LOG_DIRECTORY)).ok()?, engine.view());
    let of_region = |region: &Region| {
        let applied_index = ApplyRecord::load(&view, region.region_id()).ok()?.applied_index;
        Some(log.bounds(region.id).map_or(0, |(_, last)| last.saturating_sub(applied_index)))
    };
    regions.iter().map(of_region).sum()
}

/// Checks that the raft log of each region reaches what the database has applied. Returns whether any has entries.
fn check_regions(workdir: &Path, engine: &RocksEngine, log: &RecoveredLog) -> Result<bool, NodeError> {
    let (view, mut has_history) = (engine.view(), false);
    for (id, record) in load_regions(engine)? {
        // The logs of the others are replaced or removed by the start.
        if !matches!(record.liveness, Liveness::Normal | Liveness::Merging(_)) {
            continue;
        }
        let ApplyRecord { applied_index, truncated_index, .. } = ApplyRecord::load(&view, id)?;
        let (first, last) = log.bounds(id.0).unwrap_or_default();
        let has_applied = applied_index > INITIAL_INDEX;
        if last.max(truncated_index) < applied_index || (has_applied && !log.has_state(id.0)) {
            return Err(log
                .damaged(&format!("region {id} has applied entry {applied_index}, which is missing from the log"))
                .into());
        }
        if first > applied_index + 1 {
            let what = format!("region {id} has applied entry {applied_index}, but its raft log begins at {first}");
            return Err(older_database(workdir, &what));
        }
        has_history |= has_applied || last > 0;
    }
    Ok(has_history)
}

fn missing(path: &Path) -> NodeError {
    EngineError::CorruptFile(format!("{} is missing or empty, but the store has been in use", path.display())).into()
}

fn older_database(workdir: &Path, what: &str) -> NodeError {
    let workdir = workdir.display();
    EngineError::CorruptFile(format!("{workdir}: {what}; a *.log, MANIFEST-* or *.raft file is damaged or missing"))
        .into()
}
