//! A leader's report is taken in, or refused because something newer is known.
//!
//! The newest epoch wins, as PD has it: a report is old if the same region is known with a higher version, membership
//! version or term, or if a region that overlaps it is known with a higher version. Regions that a newer one overlaps
//! are forgotten: they were split or merged away. What they were is reported again by who has it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use nokv_proto::metapb::{Peer, Region};
use nokv_raftstore::{PeerId, RegionExt as _, RegionId};

use super::{DownPeer, Flow, RegionInfo, RegionMap};

/// Report of a region's leader. The default but for `region` and `leader` stands for an idle, healthy region.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The region as its leader has applied it: range, epoch and members.
    pub region: Arc<Region>,
    /// The reporting leader; `None` for a region that is added to the map without one.
    pub leader: Option<Peer>,
    /// The leader's term; 0 = not reported.
    pub term: u64,
    /// Members that have not caught up.
    pub pending: Vec<PeerId>,
    /// Members that do not answer the leader.
    pub down: Vec<DownPeer>,
    /// Its data, in bytes.
    pub size_bytes: u64,
    /// Its keys, about.
    pub keys: u64,
    /// Its load.
    pub flow: Flow,
}

/// Rejection of a report: this region is in the map already, and newer.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "stale region report: region {} is already at version {}.{}",
    known.id, known.epoch().version, known.epoch().conf_ver
)]
pub struct StaleReport {
    /// The newer region.
    pub known: Arc<Region>,
}

/// Changes of the map by a report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakenIn {
    /// The description changed: it has to be persisted.
    pub description: bool,
    /// The leader changed.
    pub leader: bool,
    /// Regions that no longer exist.
    pub removed: Vec<RegionId>,
}

impl RegionMap {
    /// Applies a report to the map.
    ///
    /// # Errors
    /// [`StaleReport`]; nothing is changed then.
    pub fn take_in(&mut self, mut report: Report, now_ms: u64) -> Result<TakenIn, StaleReport> {
        let id = report.region.region_id();
        if let Some(unchanged) = self.by_id.get_mut(&id).filter(|known| known.report == report) {
            unchanged.heard_ms = now_ms;
            self.doubted.remove(&id);
            return Ok(TakenIn::default());
        }
        let known = self.by_id.get(&id);
        if let Some(known) = known.filter(|known| is_older(&report, known) && !self.doubted.contains(&id)) {
            return Err(StaleReport { known: known.region.clone() });
        }
        let same_range = known.is_some_and(|known| known.region.range() == report.region.range());
        let overlapping = (!same_range).then(|| self.overlapping(&report.region));
        let mut removed = Vec::new();
        // A stale report may span the whole map, so it is refused at the first newer region.
        for other in overlapping.into_iter().flatten().filter_map(|other| self.by_id.get(&other)) {
            if other.region.epoch().version > report.region.epoch().version && !self.doubted.contains(&other.id()) {
                return Err(StaleReport { known: other.region.clone() });
            }
            removed.extend(Some(other.id()).filter(|other| *other != id));
        }
        let range_ms = known.filter(|_| same_range).map_or(now_ms, |known| known.range_ms);
        let description = known.is_none_or(|known| known.region != report.region);
        let leader = known.is_none_or(|known| known.leader != report.leader);
        // A description that did not change is shared with whoever holds it, not copied.
        if let Some(known) = known.filter(|_| !description) {
            report.region = known.region.clone();
        }
        removed.iter().for_each(|other| {
            self.remove(*other);
        });
        self.remove(id);
        self.insert(id, RegionInfo { report, heard_ms: now_ms, range_ms });
        self.check(id);
        Ok(TakenIn { description, leader, removed })
    }

    /// Stops the node if a region that was taken in shares keys with a neighbour: clients would be sent to either.
    fn check(&self, id: RegionId) {
        let Some(region) = self.by_id.get(&id).map(|info| &info.region) else { return };
        let at = &region.start_key[..];
        let before = self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(at))).next_back();
        let after = self.by_start.range::<[u8], _>((Bound::Excluded(at), Bound::Unbounded)).next();
        let ends_at = |id: &RegionId| self.by_id.get(id).map(|info| &info.region.end_key);
        let shares_none = before.and_then(|(_, id)| ends_at(id)).is_none_or(|end| !ends_after(end, &region.start_key))
            && after.is_none_or(|(start, _)| !ends_after(&region.end_key, start));
        assert!(shares_none && self.by_start.get(at) == Some(&id), "region {id} shares keys with a neighbour");
    }

    /// The known regions that share a key with `region`, it itself included.
    fn overlapping(&self, region: &Region) -> impl Iterator<Item = RegionId> + use<'_> {
        let before = self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&region.start_key[..])));
        let reaches = |id: &&RegionId| {
            let end = self.by_id.get(*id).map(|info| &info.region.end_key);
            end.is_some_and(|end| end.is_empty() || *end > region.start_key)
        };
        let first = before.last().map(|(_, id)| id).filter(reaches).copied();
        let end = if region.end_key.is_empty() { Bound::Unbounded } else { Bound::Excluded(&region.end_key[..]) };
        let inside = ends_after(&region.end_key, &region.start_key)
            .then(|| self.by_start.range::<[u8], _>((Bound::Included(&region.start_key[..]), end)));
        first.into_iter().chain(inside.into_iter().flatten().map(|(_, id)| *id))
    }
}

fn ends_after(end: &Bytes, start: &Bytes) -> bool {
    end.is_empty() || end > start
}

fn is_older(report: &Report, known: &RegionInfo) -> bool {
    let (epoch, known_epoch) = (report.region.epoch(), known.region.epoch());
    let older_epoch = epoch.version < known_epoch.version || epoch.conf_ver < known_epoch.conf_ver;
    older_epoch || (report.term != 0 && report.term < known.term)
}
