//! Recovery on a stopped store whose one region never splits or merges: placement's.
//! It writes only records that release 0.2 can read.

use nokv_engine::{Engine, RaftLog, WriteBatch};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_proto::nokvpb::StoreReport;
use nokv_transport::{PeerId, RegionId};

use super::rewrite::Rewrite;
use super::{LEAP, RecoveryError, report, require};
use crate::apply::{replay, resume};
use crate::records::{Liveness, RegionRecord};
use crate::{RegionExt as _, SafePoint, load_regions};

/// Reports the replicas of a stopped store. It writes nothing.
///
/// # Errors
/// The disk fails, or a record is invalid.
pub fn report_stopped(engine: &impl Engine, log: &dyn RaftLog) -> Result<StoreReport, RecoveryError> {
    Ok(report::read(engine, log)?)
}

/// Applies the whole log of `region`, and makes this store its only member, as `new_peer`. The epoch rises by [`LEAP`],
/// and the term to that much above `highest_term` and its own. Returns the new region. After a crash, call it again.
///
/// # Errors
/// The store has no replica of the region, or the disk fails.
pub fn recover_stopped(
    engine: &impl Engine,
    log: &dyn RaftLog,
    region: RegionId,
    new_peer: PeerId,
    highest_term: u64,
) -> Result<Region, RecoveryError> {
    let store = report::ident(engine)?.store;
    let record = load_regions(engine)?.remove(&region).map(|record| resume(engine, log, record)).transpose()?;
    require(record.is_some_and(|it| it.liveness == Liveness::Normal), region, "this store has no replica of it")?;
    let term = report::read(engine, log)?.replicas.iter().map(|replica| replica.term).fold(highest_term, u64::max);
    let view = engine.view();
    engine.write(&replay((&view, log), (store, SafePoint::load(&view)?), region, None, &|_, _| false)?.batch, true)?;
    let old = RegionRecord::load(&engine.view(), region)?.region;
    let epoch = RegionEpoch { version: old.epoch().version + LEAP, conf_ver: old.epoch().conf_ver + LEAP };
    let peers = vec![Peer { id: new_peer.0, store_id: store.0, ..Peer::default() }];
    let new = Region { region_epoch: Some(epoch), peers, ..old.clone() };
    let rewrite = Rewrite {
        old: Some(&old),
        regions: std::slice::from_ref(&new),
        term: term + LEAP,
        timestamp: None,
        standby: Default::default(),
        unfinished_restore: None,
    };
    rewrite.write(engine, log, WriteBatch::new())?;
    Ok(new)
}

/// Deletes the replica of `region`, if there is one, and leaves its tombstone. A peer with a higher id can be added.
///
/// # Errors
/// The disk fails.
pub fn remove_stopped(engine: &impl Engine, log: &dyn RaftLog, region: RegionId) -> Result<(), RecoveryError> {
    let Some(record) = load_regions(engine)?.remove(&region) else { return Ok(()) };
    let record = resume(engine, log, record)?;
    if matches!(record.liveness, Liveness::Normal | Liveness::Merging(_)) {
        let (record, mut batch) = (RegionRecord { liveness: Liveness::Removing, ..record }, WriteBatch::new());
        record.put(&mut batch);
        engine.write(&batch, true)?;
        resume(engine, log, record)?;
    }
    Ok(engine.write(&WriteBatch::new(), true)?)
}
