//! A region becomes several: the leader proposes the outcome, and every replica changes when it applies it.
//!
//! 1. Propose: `peer/split.rs::propose_split` checks epoch and keys, and puts what all regions will be into one entry.
//!    If the leader crashes, the next one commits the entry or drops it: all replicas split, or none.
//! 2. Commit: `peer/split.rs::suspend_lease_for_range_change` ends the lease until the entry is applied.
//! 3. Apply: `apply/change.rs::apply_split` puts the records of all regions into one batch with the applied index. A
//!    crash leaves all of it or nothing; then the entry is applied again.
//! 4. Each store: `store/changes.rs::split` creates the new regions' peers, which campaign at once where the parent
//!    led, and only then has the parent show its smaller range: no key is ever without a region. After a crash,
//!    `open.rs::open` loads them all from their records.
//! 5. Log: `peer/ready.rs::write_commit` has the parent's log say that the split is committed, in the write that begins
//!    the new regions' logs. After a crash that loses the batch of step 3, these logs lie there without data, and
//!    `store/arrivals.rs::message_to_nobody` creates no peer on them until the entry is applied again.
//!
//! A store that was away applies the entry when it gets it. If the log is compacted by then, it gets a snapshot of each
//! region, the new ones' after a first message (`store/arrivals.rs::create`).
//!
//! From the moment the entry is committed until it is applied here, the lease is no good: another store may have
//! applied it already and lead a new region, whose keys this delegate still shows as ours. So the lease ends before any
//! message leaves of the ready batch in which the commit is learned (the other stores learn it from these messages, or
//! from a later leader, whose election the lease excludes).

use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::fail_point;
use nokv_engine::failpoint::{self, REUSE_PARENTS_PEER_IDS};
use nokv_proto::metapb::{Peer as Member, Region, RegionEpoch};
use nokv_transport::PeerId;
use raft::eraftpb::Entry;

use super::Peer;
use crate::entry::{changes_range, split};
use crate::read_delegate::DelegateState;
use crate::request::{NewRegion, SplitRequest, Waiter};
use crate::{RegionError, RegionExt, StoreError};

impl Peer {
    /// Takes a split in, or returns an error to its waiter at once. It is done when it is applied here.
    pub fn propose_split(&mut self, request: &SplitRequest, waiter: Waiter) {
        let proposed = self.check_split(request).and_then(|regions| {
            let data = split(self.region.epoch(), &regions);
            self.append(data)
        });
        match proposed {
            Ok(()) => {
                let index = self.note_proposed(vec![waiter]);
                // The new regions' leader campaigns as soon as they are created here; their other peers should be, too.
                self.broadcast_commits_until(index);
            }
            Err(error) => waiter.notify(Err(error)),
        }
    }

    /// The regions that it would become.
    fn check_split(&mut self, request: &SplitRequest) -> Result<Vec<Region>, RegionError> {
        self.check_admin(request.epoch)?;
        let mut previous = &self.region.start_key;
        for new in &request.new {
            self.region.check_key(&new.start_key)?;
            if new.start_key <= *previous {
                return Err(RegionError::KeyNotInRegion {
                    key: new.start_key.clone(),
                    region: self.region_id(),
                    start_key: previous.clone(),
                    end_key: self.region.end_key.clone(),
                });
            }
            previous = &new.start_key;
        }
        self.regions_after(&request.new)
    }

    fn regions_after(&self, new: &[NewRegion]) -> Result<Vec<Region>, RegionError> {
        let epoch = self.region.epoch();
        let version = epoch.version + new.len() as u64;
        let ends: Vec<Bytes> =
            new.iter().map(|new| new.start_key.clone()).chain([self.region.end_key.clone()]).collect();
        let mut regions = vec![Region::clone(&self.region)];
        for new in new {
            if new.peer_ids.len() != self.region.peers.len() {
                let reason =
                    format!("a split of region {} requires {} peer ids", self.region.id, self.region.peers.len());
                return Err(RegionError::ServerIsBusy { reason, backoff_ms: 1_000 });
            }
            let members = self.region.peers.iter().zip(&new.peer_ids);
            let reuses = failpoint::is_on(REUSE_PARENTS_PEER_IDS);
            let peers = members.map(|(member, id)| Member { id: if reuses { member.id } else { id.0 }, ..*member });
            let peers = peers.collect();
            let start_key = new.start_key.clone();
            regions.push(Region { id: new.id.0, start_key, peers, ..Region::clone(&self.region) });
        }
        for (region, end) in regions.iter_mut().zip(ends) {
            region.end_key = end;
            region.region_epoch = Some(RegionEpoch { version, ..epoch });
        }
        Ok(regions)
    }

    /// Entries are committed: if one of them changes the range, there are no lease reads until it is applied.
    pub(super) fn suspend_lease_for_range_change(&mut self, entries: &[Entry]) {
        fail_point!(KEEP_LEASE_THROUGH_SPLIT, return);
        if let Some(entry) = entries.iter().rev().find(|entry| changes_range(&entry.data)) {
            self.apply.changes_range_at(entry.index);
            self.publish_lease();
        }
    }

    /// The region was changed by an applied entry.
    pub fn set_region(&mut self, region: Region) {
        if self.region.range() != region.range() {
            self.delegate.load().forget_keys();
        }
        self.region = Arc::new(region);
        if let Some(me) = self.region.peer(PeerId(self.me.id)) {
            self.me = *me;
        }
        let region = self.region.clone();
        self.senders.forget_members(&region);
        let seen = self.delegate.state();
        let state = DelegateState { region, peer: self.me, ..DelegateState::clone(&seen) };
        drop(seen);
        self.delegate.set_state(state);
        self.publish_lease();
    }

    /// A split of this region was applied. The store collects from parent and children in the same loop iteration.
    pub fn note_split(&mut self) {
        self.written.note_split();
    }

    /// Campaigns without waiting for the timeout, as the new region's peer on the store that led its parent.
    ///
    /// # Errors
    /// If raft cannot.
    pub fn campaign(&mut self) -> Result<(), StoreError> {
        self.raw.campaign().map_err(|error| StoreError::Raft { region: self.region_id(), reason: error.to_string() })
    }
}
