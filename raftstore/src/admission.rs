//! Admission of replicas to a store: no two may own the same key, whichever raft loop they belong to, and none that was
//! removed comes back. Everything that adds or widens a replica asks here first, under one lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::KeyRange;
use nokv_engine::fail_point;
use nokv_proto::metapb::{Peer, Region};
use nokv_transport::{PeerId, RegionId, StoreId};

use crate::merge::{MergeOutcome, Successor};
use crate::read_delegate::{ReadDelegate, ReadDelegates};
use crate::{RegionError, RegionExt};

/// Regions beside those that live here: to come, removed, or merged.
#[derive(Debug, Default)]
pub(crate) struct Admissions {
    /// Ranges of replicas to come: they have no data yet, or less than they will have.
    coming: BTreeMap<RegionId, (Bytes, Bytes)>,
    /// Ranges of removed replicas, whose data is not cleared yet.
    removing: BTreeMap<RegionId, (Bytes, Bytes)>,
    /// Removed replicas: the peer, and the membership's version that it was removed with.
    tombstones: BTreeMap<RegionId, Tombstone>,
    /// Regions that had a peer here and were merged: what into, and their members.
    merged: BTreeMap<RegionId, (Successor, Vec<Peer>)>,
    /// Outcomes of merges whose source still has a peer here, which does not know by itself.
    merge_outcomes: BTreeMap<RegionId, MergeOutcome>,
    /// Peers up to this id belonged to an earlier directory of this store, of whatever region.
    floor: PeerId,
}

/// A peer of this store that must never come back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tombstone {
    /// Its id; ids below are as dead.
    pub peer: PeerId,
    /// The members' version by which it was known to be removed.
    pub conf_ver: u64,
    /// The other members then; empty if that is not known.
    pub members: Vec<PeerId>,
}

impl Tombstone {
    fn of(region: &Region, me: PeerId) -> Self {
        let others = region.peers.iter().map(|peer| PeerId(peer.id)).filter(|peer| *peer != me);
        Self { peer: me, conf_ver: region.epoch().conf_ver, members: others.collect() }
    }

    /// Whether a peer that shows this members' version was removed as well, as far as is surely known.
    pub(crate) fn outlives(&self, peer: PeerId, conf_ver: u64) -> bool {
        conf_ver < self.conf_ver && !self.members.is_empty() && !self.members.contains(&peer)
    }
}

impl ReadDelegates {
    /// Lets `region` come to own `start..end` on this store, unless another one here has a part of that, or will, or
    /// its data is still there, or it has a peer here already.
    pub(crate) fn admit(&self, region: RegionId, start: &Bytes, end: &Bytes) -> bool {
        self.reserve(region, (start, end), &[], true)
    }

    /// The same for the snapshot of a peer that exists, where the replicas of `frozen` will be removed by then. Their
    /// ranges and the peer's current range are reserved too, because ingesting the snapshot clears them.
    pub(crate) fn admit_over(&self, region: RegionId, start: &Bytes, end: &Bytes, frozen: &[RegionId]) -> bool {
        self.reserve(region, (start, end), frozen, false)
    }

    fn reserve(&self, region: RegionId, (start, end): (&Bytes, &Bytes), frozen: &[RegionId], is_new: bool) -> bool {
        let mut table = self.table().write();
        // A split in another raft loop may have created the peer since its message was routed. A second one with the
        // same id could vote a second time.
        if is_new && table.delegates.contains_key(&region) {
            return false;
        }
        let wanted = KeyRange::new(start, end);
        let lives = |(id, delegate): (&RegionId, &Arc<ReadDelegate>)| {
            *id != region && !frozen.contains(id) && overlap(delegate.state().region.range(), wanted)
        };
        let waits = |(id, range): (&RegionId, &(Bytes, Bytes))| *id != region && overlap(as_range(range), wanted);
        let leaves = |range: &(Bytes, Bytes)| overlap(as_range(range), wanted);
        let admissions = &table.admissions;
        if table.delegates.iter().any(lives)
            || admissions.coming.iter().any(waits)
            || admissions.removing.values().any(leaves)
            || admissions.removing.contains_key(&region)
        {
            return false;
        }
        let replaced = frozen.iter().chain([&region]).filter_map(|id| table.delegates.get(id));
        let reserved = replaced.fold((start.clone(), end.clone()), |range, it| span(range, &it.state().region));
        table.admissions.coming.insert(region, reserved);
        true
    }

    /// The regions that live here and have a part of `start..end`, but for `region`.
    pub(crate) fn blockers(&self, region: RegionId, start: &Bytes, end: &Bytes) -> Vec<RegionId> {
        let table = self.table().read();
        let wanted = KeyRange::new(start, end);
        let blocks = |(id, delegate): &(&RegionId, &Arc<ReadDelegate>)| {
            **id != region && overlap(delegate.state().region.range(), wanted)
        };
        table.delegates.iter().filter(blocks).map(|(id, _)| *id).collect()
    }

    /// The replica is there, or will not come after all.
    pub(crate) fn end_coming(&self, region: RegionId) {
        self.table().write().admissions.coming.remove(&region);
    }

    /// Removes a replica's delegate at once and leaves a tombstone. Its range stays taken until
    /// [`ReadDelegates::cleared`].
    pub(crate) fn remove(&self, region: &Region, me: PeerId) {
        let mut table = self.table().write();
        let id = region.region_id();
        table.delegates.remove(&id);
        table.admissions.coming.remove(&id);
        table.admissions.removing.insert(id, (region.start_key.clone(), region.end_key.clone()));
        table.admissions.add_tombstone(id, Tombstone::of(region, me));
    }

    /// The data of a removed replica is gone.
    pub(crate) fn cleared(&self, region: RegionId) {
        self.table().write().admissions.removing.remove(&region);
    }

    /// Remembers a replica that was removed in an earlier life of this process, or that never had data.
    pub(crate) fn add_tombstone(&self, region: &Region, store: StoreId) {
        self.add_merged_tombstone(region, store, None);
    }

    /// The same; `merged` names the region that has the data now, if it was merged. Then the delegate is removed, too.
    pub(crate) fn add_merged_tombstone(&self, region: &Region, store: StoreId, merged: Option<Successor>) {
        let Some(me) = region.peer_on(store) else { return };
        let tombstone = Tombstone::of(region, PeerId(me.id));
        let mut table = self.table().write();
        let id = region.region_id();
        if let Some(successor) = merged {
            table.delegates.remove(&id);
            table.admissions.merged.insert(id, (successor, region.peers.clone()));
        }
        table.admissions.coming.remove(&id);
        table.admissions.add_tombstone(id, tombstone);
    }

    /// Another store said what became of a region that has a peer here.
    pub(crate) fn note_merge_outcome(&self, region: RegionId, outcome: &MergeOutcome) {
        self.table().write().admissions.merge_outcomes.insert(region, outcome.clone());
    }

    /// Each source that still has a peer here, paired with each region that it is known to have become.
    pub(crate) fn missed_merges(&self) -> Vec<(RegionId, RegionId)> {
        let (table, mut merges) = (self.table().read(), Vec::new());
        for (source, outcome) in &table.admissions.merge_outcomes {
            merges.extend(outcome.successors().map(|successor| (*source, successor.region)));
        }
        merges
    }

    /// Whether all that lives here in `start..end` is known to be merged into `region`, up to this version. If not, one
    /// of them may yet create it here by a split, and its log then needs those that were merged into it.
    pub(crate) fn only_merged_block(&self, region: RegionId, version: u64, start: &Bytes, end: &Bytes) -> bool {
        let blockers = self.blockers(region, start, end);
        let table = self.table().read();
        let merge_outcomes = &table.admissions.merge_outcomes;
        blockers
            .iter()
            .all(|blocker| merge_outcomes.get(blocker).is_some_and(|outcome| outcome.leads_to(region, version)))
    }

    /// The replica goes because its region was merged elsewhere: from now on this store knows the outcome.
    pub(crate) fn remember(&self, region: RegionId, outcome: &MergeOutcome) {
        self.table().write().admissions.merged.insert(region, (outcome.first, outcome.members.clone()));
    }

    /// Outcome of a region's merge, for a peer on the store `asks`.
    pub(crate) fn merge_outcome(&self, region: RegionId, asks: StoreId) -> Option<MergeOutcome> {
        let table = self.table().read();
        let merged = &table.admissions.merged;
        let (first, members) = merged.get(&region)?.clone();
        let mut outcome = MergeOutcome { members, first, later: Vec::new(), absent: false };
        let mut last = first;
        // Versions only rise along the way, so that it ends.
        while let Some((next, _)) = merged.get(&last.region).filter(|(next, _)| next.version > last.version) {
            outcome.later.push(*next);
            last = *next;
        }
        let lives = table.delegates.get(&last.region).map(|delegate| delegate.state().region.clone());
        outcome.absent = lives.is_some_and(|region| region.peer_on(asks).is_none());
        Some(outcome)
    }

    /// Answer to a request for a region that was merged into one that is here.
    pub(crate) fn successor(&self, region: RegionId) -> Option<RegionError> {
        let outcome = self.merge_outcome(region, self.store())?;
        let table = self.table().read();
        let delegate = outcome.successors().find_map(|successor| table.delegates.get(&successor.region));
        let delegate = delegate.filter(|delegate| !delegate.is_retired())?;
        Some(RegionError::EpochNotMatch { current: vec![Region::clone(&delegate.state().region)] })
    }

    /// The version that `target` has at least, as far as is known from regions that were merged into it and are gone
    /// from here.
    pub(crate) fn version_at_least(&self, target: RegionId) -> u64 {
        let table = self.table().read();
        let into = table.admissions.merged.values().filter(|(into, _)| into.region == target);
        into.map(|(into, _)| into.version).max().unwrap_or(0)
    }

    /// The peer of `region` that was removed from here last.
    pub fn tombstone(&self, region: RegionId) -> Option<Tombstone> {
        fail_point!(FORGET_REMOVED_PEERS, return None);
        let table = self.table().read();
        let Admissions { tombstones, floor, .. } = &table.admissions;
        match tombstones.get(&region) {
            Some(tombstone) => Some(Tombstone { peer: tombstone.peer.max(*floor), ..tombstone.clone() }),
            // When it was removed, if it was, nobody here knows: the others find out by themselves.
            None => (*floor > PeerId(0)).then(|| Tombstone { peer: *floor, ..Tombstone::default() }),
        }
    }

    /// No peer up to this id, of any region, ever lives here.
    pub(crate) fn set_tombstone_floor(&self, floor: PeerId) {
        self.table().write().admissions.floor = floor;
    }
}

impl Admissions {
    fn add_tombstone(&mut self, region: RegionId, tombstone: Tombstone) {
        let known = self.tombstones.entry(region).or_insert_with(|| tombstone.clone());
        known.peer = known.peer.max(tombstone.peer);
        self.merge_outcomes.remove(&region);
        if known.conf_ver < tombstone.conf_ver {
            (known.conf_ver, known.members) = (tombstone.conf_ver, tombstone.members);
        }
    }
}

fn as_range(range: &(Bytes, Bytes)) -> KeyRange<'_> {
    KeyRange::new(&range.0, &range.1)
}

/// The smallest range that contains both `start..end` and `region`.
fn span((start, end): (Bytes, Bytes), region: &Region) -> (Bytes, Bytes) {
    let is_open = end.is_empty() || region.end_key.is_empty();
    (start.min(region.start_key.clone()), if is_open { Bytes::new() } else { end.max(region.end_key.clone()) })
}

/// Whether some key can lie in both.
fn overlap(one: KeyRange<'_>, other: KeyRange<'_>) -> bool {
    let before = |end: &[u8], start: &[u8]| !end.is_empty() && end <= start;
    !before(one.end, other.start) && !before(other.end, one.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(delegates: &ReadDelegates, region: u64, start: &str, end: &str) -> bool {
        let key = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        delegates.admit(RegionId(region), &key(start), &key(end))
    }

    #[test]
    fn peers_of_an_earlier_directory_are_as_dead_as_removed_ones() {
        let delegates = ReadDelegates::new(StoreId(1));
        assert_eq!(delegates.tombstone(RegionId(1)), None);
        delegates.set_tombstone_floor(PeerId(50));
        let peer = |region| delegates.tombstone(RegionId(region)).map(|tombstone| tombstone.peer);
        assert_eq!(peer(1), Some(PeerId(50)));
        let member = nokv_proto::metapb::Peer { id: 60, store_id: 1, ..Default::default() };
        delegates.add_tombstone(&Region { id: 2, peers: vec![member], ..Region::default() }, StoreId(1));
        assert_eq!((peer(1), peer(2)), (Some(PeerId(50)), Some(PeerId(60))));
    }

    #[test]
    fn a_region_that_another_loop_has_created_gets_no_second_peer() {
        use crate::read_delegate::{DelegateState, Role};

        let delegates = ReadDelegates::new(StoreId(1));
        let region = Arc::new(Region { id: 2, start_key: Bytes::from_static(b"m"), ..Region::default() });
        let state = DelegateState { region, peer: Default::default(), role: Role::Follower, term: 5, leader: None };
        delegates.insert(RegionId(2), Arc::new(ReadDelegate::new(1, state)));
        assert!(!admits(&delegates, 2, "m", ""));
        assert!(delegates.admit_over(RegionId(2), &Bytes::from_static(b"m"), &Bytes::new(), &[]), "its own snapshot");
    }

    #[test]
    fn new_replicas_and_states_count_as_changes_and_progress_does_not() {
        use crate::read_delegate::{DelegateState, Role};

        let (delegates, region) = (ReadDelegates::new(StoreId(1)), Arc::default());
        let state = DelegateState { region, peer: Default::default(), role: Role::Follower, term: 5, leader: None };
        let delegate = Arc::new(ReadDelegate::new(1, state.clone()).reporting_to(&delegates));
        delegates.insert(RegionId(2), delegate.clone());
        delegate.set_progress(7, 7, 7);
        assert_eq!(delegates.state_changes(), 1);
        delegate.set_state(state);
        assert_eq!(delegates.state_changes(), 2);
    }

    #[test]
    fn what_comes_and_what_leaves_keeps_its_range_to_itself() {
        let delegates = ReadDelegates::new(StoreId(1));
        assert!(admits(&delegates, 1, "b", "d"));
        assert!(admits(&delegates, 1, "b", "e"), "the same region may change its mind");
        assert!(!admits(&delegates, 2, "d", ""));
        assert!(admits(&delegates, 2, "e", ""));
        assert!(!admits(&delegates, 3, "x", "y"));
        assert!(admits(&delegates, 3, "", "b"));
        let region = Region {
            id: 1,
            start_key: Bytes::from_static(b"b"),
            end_key: Bytes::from_static(b"e"),
            ..Region::default()
        };
        delegates.remove(&region, PeerId(11));
        assert!(!admits(&delegates, 1, "b", "c"), "its own old data is still there");
        assert!(!admits(&delegates, 4, "c", "d"));
        delegates.cleared(RegionId(1));
        assert!(admits(&delegates, 4, "c", "d"));
        assert_eq!(
            delegates.tombstone(RegionId(1)),
            Some(Tombstone { peer: PeerId(11), conf_ver: 0, members: Vec::new() })
        );
    }
}
