//! Replication's part of the consistency check: every replica takes a read view exactly at a `Digest` entry, and stores
//! the result that the leader replicates afterwards. The server hashes the views and compares the hashes.
//!
//! After a crash, a replica's data may be ahead of its applied index, and so may the snapshots that it sends. Applying
//! a `Digest` entry therefore writes a record, which takes the applied index to disk with it: data is never ahead of a
//! `Digest` entry that is still to be applied. In addition, a replica skips the entries that its log had at its start.
//!
//! `format.rs` has the entry and the record; `propose.rs` the calls of the store's handle.

mod format;
mod propose;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use nokv_engine::{Cf, Cursor as _, ReadView, WriteBatch, raft_keys};
use nokv_proto::metapb::Region;
use nokv_transport::RegionId;
use parking_lot::Mutex;
use raft::eraftpb::Entry;

pub use format::{CheckResult, DigestEntry};
pub(crate) use propose::proposed_entry;

use crate::{RegionExt as _, StoreError};

/// Maximum number of views that wait to be hashed. Further entries are skipped, since views pin files.
const VIEWS_MAX: usize = 16;

/// Identifies a `Digest` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestId {
    /// Its region.
    pub region: RegionId,
    /// Its term.
    pub term: u64,
    /// The number that the leader of that term gave it.
    pub number: u64,
}

/// An applied `Digest` entry.
#[derive(Clone, Debug)]
pub struct DigestPoint {
    /// The entry.
    pub id: DigestId,
    /// Its index.
    pub index: u64,
    /// The region at that index.
    pub region: Arc<Region>,
    /// Also verify that every commit record has its value.
    pub verifies_values: bool,
}

/// A position in an apply batch at which a view has to be taken.
#[derive(Debug)]
pub struct DueDigest {
    pub(crate) batch_bytes: usize,
    point: DigestPoint,
    digests: Digests,
}

/// A store's waiting views, and the last result of each region. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Digests(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The first is being hashed. Each is a view of the store's engine.
    views: VecDeque<(DigestPoint, Arc<dyn Any + Send + Sync>)>,
    hasher: Option<Waker>,
    results: BTreeMap<RegionId, CheckResult>,
    missing_values: BTreeSet<RegionId>,
    /// The last index of each region's log when the store started.
    logged_at_start: BTreeMap<RegionId, u64>,
}

impl Digests {
    /// The last result of `region`, if this store has applied one.
    pub fn result(&self, region: RegionId) -> Option<CheckResult> {
        self.0.lock().results.get(&region).cloned()
    }

    /// The regions whose replicas differed in their last check.
    pub fn failed_regions(&self) -> Vec<RegionId> {
        self.0.lock().results.iter().filter(|(_, result)| result.has_failed()).map(|(region, _)| *region).collect()
    }

    /// Notes whether this store's replica of `region` has records without their values.
    #[doc(hidden)]
    pub fn set_missing_values(&self, region: RegionId, are_missing: bool) {
        let regions = &mut self.0.lock().missing_values;
        if are_missing {
            regions.insert(region);
        } else {
            regions.remove(&region);
        }
    }

    /// The regions for which that was noted.
    #[doc(hidden)]
    pub fn regions_missing_values(&self) -> BTreeSet<RegionId> {
        self.0.lock().missing_values.clone()
    }

    /// True if the view of the entry `id` is waiting or being hashed.
    pub fn is_pending(&self, id: DigestId) -> bool {
        self.0.lock().views.iter().any(|(point, _)| point.id == id)
    }

    /// Releases the view that [`Raftstore::next_digest`](crate::Raftstore::next_digest) returned.
    pub fn finish(&self) {
        let finished = self.0.lock().views.pop_front();
        drop(finished);
    }

    fn poll_first(&self, context: &Context<'_>) -> Poll<(DigestPoint, Arc<dyn Any + Send + Sync>)> {
        let mut state = self.0.lock();
        state.hasher = state.views.is_empty().then(|| context.waker().clone());
        state.views.front().cloned().map_or(Poll::Pending, Poll::Ready)
    }

    /// Reads the stored results.
    pub(crate) fn load(&self, view: &impl ReadView) -> Result<(), StoreError> {
        let mut cursor = view.cursor(Cf::Raft, raft_keys::check_result_range())?;
        cursor.seek_to_first()?;
        while let Some((key, record)) = cursor.item() {
            if let Some(region) = raft_keys::region_of_check_result_key(key).map(RegionId) {
                let unreadable = StoreError::Unreadable { region, what: "the result of its consistency check" };
                self.0.lock().results.insert(region, CheckResult::decode(record).ok_or(unreadable)?);
            }
            cursor.next()?;
        }
        Ok(())
    }

    /// Deletes the result of a replica that is removed, so that it does not apply to a later replica on this store.
    pub(crate) fn remove_result(&self, region: RegionId, batch: &mut WriteBatch) {
        if self.0.lock().results.remove(&region).is_some() {
            batch.delete(Cf::Raft, &raft_keys::check_result_key(region.0));
        }
    }

    pub(crate) fn skip_up_to(&self, region: RegionId, index: u64) {
        self.0.lock().logged_at_start.insert(region, index);
    }

    /// Adds the effects of `entry` to `batch`, which must already have the entry's applied index.
    pub(crate) fn apply(
        &self,
        (entry, decoded): (&Entry, DigestEntry),
        region: &Arc<Region>,
        batch: &mut WriteBatch,
    ) -> Option<DueDigest> {
        let (mut state, region_id) = (self.0.lock(), region.region_id());
        match decoded {
            DigestEntry::Result(result) => {
                batch.put(Cf::Raft, &raft_keys::check_result_key(region.id), &result.encode());
                state.results.insert(region_id, result);
                None
            }
            DigestEntry::Digest { number, verifies_values } => {
                batch.put(Cf::Raft, &raft_keys::digest_barrier_key(), &[]);
                let id = DigestId { region: region_id, term: entry.term, number };
                let point = DigestPoint { id, index: entry.index, region: region.clone(), verifies_values };
                let is_new = state.logged_at_start.get(&region_id).is_none_or(|last| entry.index > *last);
                is_new.then(|| DueDigest { batch_bytes: batch.encoded_bytes(), point, digests: self.clone() })
            }
        }
    }
}

impl DueDigest {
    /// Queues `view`, which has the batch up to this position and nothing after it.
    pub(crate) fn queue(self, view: impl ReadView) {
        let mut state = self.digests.0.lock();
        if state.views.len() < VIEWS_MAX {
            state.views.push_back((self.point, Arc::new(view)));
            state.hasher.take().into_iter().for_each(Waker::wake);
        }
    }
}
