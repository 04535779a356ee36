//! A read delegate publishes a region's leader, term, epoch and lease to the threads that serve requests. The raft loop
//! writes the delegate, and request threads read it without blocking.
//!
//! Lease reads depend on the following order. A reader loads the state, loads the lease, takes its view, and checks
//! that the state has not changed. When a peer loses its lease, the raft loop publishes the loss *before* it sends the
//! messages of that iteration. A write is in the engine before it is acknowledged. A view taken under a valid lease
//! therefore contains every write that was acknowledged before the read began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use nokv_engine::failpoint::{self, SERVE_FROZEN_REGION};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_transport::{RegionId, StoreId};
use parking_lot::{Mutex, RwLock};

use crate::admission::Admissions;
use crate::apply::Observers;
use crate::catch_up::CatchUpBytes;
use crate::cluster_version::ClusterVersion;
use crate::digests::Digests;
use crate::leadership::Succession;
use crate::log_cache::CachedBytes;
use crate::low_disks::LowDisks;
use crate::marks::MarksTable;
use crate::new_leaders::NewLeaders;
use crate::recovery::Retirements;
use crate::region_load::{LoadTotals, RegionLoad};
use crate::region_size::{RegionSize, SizeGauge};
use crate::safe_point::SafePoint;
use crate::time::WallLead;
use crate::write_pressures::WritePressures;
use crate::{Clock, MonotonicTime, RegionError, RegionExt};

/// The maximum number of adjacent regions that are added to an `EpochNotMatch` error.
const NEIGHBOURS_MAX: usize = 16;

/// The role of a peer in its Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The peer is the leader.
    Leader,
    /// The peer follows a leader, or does not know one yet.
    Follower,
    /// The peer is campaigning.
    Candidate,
}

/// A peer's role and region metadata. The state changes rarely and is replaced as a whole.
#[derive(Clone, Debug)]
pub struct DelegateState {
    /// The region metadata that this peer has applied.
    pub region: Arc<Region>,
    /// This store's peer.
    pub peer: Peer,
    /// The peer's role.
    pub role: Role,
    /// The Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<Peer>,
}

/// The routing information and flags that a client sends with a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestContext {
    /// The requested region.
    pub region_id: RegionId,
    /// The region epoch known to the client. `None` skips the check.
    pub epoch: Option<RegionEpoch>,
    /// The peer that the client addresses. `None` skips the check.
    pub peer: Option<Peer>,
    /// The term known to the client. 0 skips the check.
    pub term: u64,
    /// A follower or learner may serve this read, at the leader's read index.
    pub replica_read: bool,
    /// Any replica may serve this read locally if the replica's resolved timestamp covers the read timestamp.
    /// `replica_read` is set too, so that the read otherwise falls back to a replica read.
    pub stale_read: bool,
    /// The client allows this request to add data even if disks are nearly full.
    pub allowed_on_full: bool,
}

/// The read delegate of one region.
#[derive(Debug)]
pub struct ReadDelegate {
    slot: usize,
    state: ArcSwap<DelegateState>,
    lease_until: AtomicU64,
    /// The offset between the wall clock and the monotonic clock, as the owning raft loop last observed it.
    wall_lead: Arc<WallLead>,
    /// The store-wide set in which `set_state` records this region whenever the new state is that of a leader.
    new_leaders: Arc<NewLeaders>,
    state_changes: Arc<AtomicU64>,
    renewal_asked: AtomicBool,
    /// The id of the target region while this region is being merged, or else 0.
    merging_into: AtomicU64,
    /// The epoch (`version`, `conf_ver`) at the replica's creation or last snapshot.
    known_since: (AtomicU64, AtomicU64),
    pipeline_full: AtomicBool,
    short_of_room: AtomicBool,
    size: SizeGauge,
    hibernated: AtomicBool,
    /// The replica has had no contact with its Raft group for a long time.
    stray: AtomicBool,
    /// A recovery from quorum loss has taken the replica out of service. The delegate only reserves the key range.
    retired: AtomicBool,
    applied: AtomicU64,
    written: AtomicU64,
    committed: AtomicU64,
    /// The commit index that all responsive followers have received, or 0 if this peer is not the leader.
    followers_committed: AtomicU64,
    last: AtomicU64,
    load: RegionLoad,
    pub(crate) succession: Succession,
}

impl ReadDelegate {
    /// Creates a delegate without a lease, for a region that the raft loop `slot` owns.
    pub fn new(slot: usize, state: DelegateState) -> Self {
        let epoch = state.region.epoch();
        Self {
            slot,
            state: ArcSwap::from_pointee(state),
            lease_until: AtomicU64::new(0),
            wall_lead: Arc::default(),
            new_leaders: Arc::default(),
            state_changes: Arc::default(),
            renewal_asked: AtomicBool::new(false),
            merging_into: AtomicU64::new(0),
            known_since: (AtomicU64::new(epoch.version), AtomicU64::new(epoch.conf_ver)),
            pipeline_full: AtomicBool::new(false),
            short_of_room: AtomicBool::new(false),
            size: SizeGauge::default(),
            hibernated: AtomicBool::new(false),
            stray: AtomicBool::new(false),
            retired: AtomicBool::new(false),
            applied: AtomicU64::new(0),
            written: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            followers_committed: AtomicU64::new(0),
            last: AtomicU64::new(0),
            load: RegionLoad::default(),
            succession: Succession::default(),
        }
    }

    /// Makes the lease valid only while the wall clock keeps the offset `wall_lead` from the monotonic clock. A changed
    /// offset may mean that the machine was paused, so that the lease has expired unnoticed.
    #[must_use]
    pub fn with_wall_lead(self, wall_lead: Arc<WallLead>) -> Self {
        Self { wall_lead, ..self }
    }

    /// The index of the raft loop that owns the region.
    pub fn slot(&self) -> usize {
        self.slot
    }

    /// Whether a recovery has retired the replica.
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::SeqCst)
    }

    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::SeqCst);
    }

    /// The current state.
    pub fn state(&self) -> Guard<Arc<DelegateState>> {
        self.state.load()
    }

    /// Whether `seen` is still the current state.
    pub fn is_still(&self, seen: &Arc<DelegateState>) -> bool {
        Arc::ptr_eq(&self.state.load(), seen)
    }

    /// The expiry time of the lease. Until then, reads need no ReadIndex.
    pub fn lease_until(&self) -> MonotonicTime {
        MonotonicTime(self.lease_until.load(Ordering::SeqCst))
    }

    /// The remaining time of the lease. `None` if the lease has expired or the wall clock has jumped.
    pub fn lease_left(&self, clock: &dyn Clock) -> Option<Duration> {
        // Load the offset before the lease. After a clock jump, the raft loop expires the leases and then stores the
        // new offset, so a reader that sees the new offset also sees the expired lease.
        let is_still = self.wall_lead.is_still(clock.wall_lead());
        let left = self.lease_until().since(clock.now());
        (is_still && !left.is_zero()).then_some(left)
    }

    /// Expires the lease, then replaces the state. Only the raft loop may call this.
    pub fn set_state(&self, state: DelegateState) {
        self.lease_until.store(0, Ordering::SeqCst);
        let led = (state.role == Role::Leader).then(|| state.region.region_id());
        self.state.store(Arc::new(state));
        self.state_changes.fetch_add(1, Ordering::SeqCst);
        led.into_iter().for_each(|region| self.new_leaders.note(region));
    }

    pub(crate) fn reporting_to(self, store: &ReadDelegates) -> Self {
        Self { new_leaders: store.new_leaders.clone(), state_changes: store.state_changes.clone(), ..self }
    }

    /// Sets the expiry time of the lease. A past time expires the lease. Only the raft loop may call this.
    pub fn set_lease(&self, until: MonotonicTime) {
        self.lease_until.store(until.0, Ordering::SeqCst);
        self.renewal_asked.store(false, Ordering::Relaxed);
    }

    /// The region's approximate size.
    pub fn size(&self) -> &SizeGauge {
        &self.size
    }

    /// The region's load on this store.
    pub fn load(&self) -> &RegionLoad {
        &self.load
    }

    /// The target region, if this region is being merged. The region rejects requests during the merge.
    pub fn merging_into(&self) -> Option<RegionId> {
        Some(RegionId(self.merging_into.load(Ordering::SeqCst))).filter(|into| into.0 != 0)
    }

    /// Sets the target region of a merge. Only the raft loop may call this, before the matching `set_state`.
    pub fn set_merging_into(&self, into: Option<RegionId>) {
        self.merging_into.store(into.map_or(0, |into| into.0), Ordering::SeqCst);
    }

    /// The epoch at the replica's creation or last snapshot. The replica has passed through every later epoch by
    /// applying its log, whereas a snapshot can skip epochs. Only raft loops may call this.
    pub(crate) fn known_since(&self) -> RegionEpoch {
        let (version, conf_ver) = &self.known_since;
        RegionEpoch { version: version.load(Ordering::SeqCst), conf_ver: conf_ver.load(Ordering::SeqCst) }
    }

    /// Sets `known_since` to the epoch of the replica's last snapshot.
    pub(crate) fn set_known_since(&self, epoch: RegionEpoch) {
        self.known_since.0.store(epoch.version, Ordering::SeqCst);
        self.known_since.1.store(epoch.conf_ver, Ordering::SeqCst);
    }

    /// Requests a lease renewal. Returns true for the first caller since the last renewal.
    pub fn ask_renewal(&self) -> bool {
        !self.renewal_asked.swap(true, Ordering::Relaxed)
    }

    /// Sets the flag that [`ReadDelegate::is_pipeline_full`] returns. Only the raft loop may call this.
    pub fn set_pipeline_full(&self, is_full: bool) {
        self.pipeline_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the number of uncommitted entries is at its limit, so that new proposals wait for a commit.
    pub fn is_pipeline_full(&self) -> bool {
        self.pipeline_full.load(Ordering::Relaxed)
    }

    /// Publishes whether too few members have free disk space.
    pub(crate) fn set_short_of_room(&self, is_short: bool) {
        self.short_of_room.store(is_short, Ordering::Relaxed);
    }

    /// Whether the leader has found that too few members have free disk space.
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.short_of_room.load(Ordering::Relaxed)
    }

    /// Publishes the applied, committed and last index, for status pages.
    pub fn set_progress(&self, applied: u64, committed: u64, last: u64) {
        self.applied.store(applied, Ordering::Relaxed);
        self.committed.store(committed, Ordering::Relaxed);
        self.last.store(last, Ordering::Relaxed);
    }

    /// Publishes the commit index that all responsive followers are known to have received.
    pub fn set_followers_committed(&self, index: u64) {
        self.followers_committed.store(index, Ordering::Relaxed);
    }

    /// The commit index that all responsive followers have received. The value may be too low, which only causes a
    /// redundant broadcast of the commit index.
    pub fn followers_committed(&self) -> u64 {
        self.followers_committed.load(Ordering::Relaxed)
    }

    /// Publishes whether the region is hibernated here, for status pages.
    pub fn set_hibernated(&self, hibernated: bool) {
        self.hibernated.store(hibernated, Ordering::Relaxed);
    }

    pub(crate) fn set_stray(&self, is_stray: bool) {
        self.stray.store(is_stray, Ordering::Relaxed);
    }

    pub(crate) fn is_stray(&self) -> bool {
        self.stray.load(Ordering::Relaxed)
    }

    /// Publishes the index of the last entry that wrote data. The published index never decreases.
    pub fn set_written(&self, index: u64) {
        self.written.fetch_max(index, Ordering::Relaxed);
    }

    /// The region's status, for status pages.
    pub fn status(&self, now: MonotonicTime) -> RegionStatus {
        let state = self.state.load_full();
        RegionStatus {
            applied_index: self.applied.load(Ordering::Relaxed),
            written_index: self.written.load(Ordering::Relaxed),
            committed_index: self.committed.load(Ordering::Relaxed),
            last_index: self.last.load(Ordering::Relaxed),
            size: self.size.get(),
            load: self.load.totals(),
            merging_into: self.merging_into(),
            is_hibernated: self.hibernated.load(Ordering::Relaxed),
            lease_ms: u64::try_from(self.lease_until().since(now).as_millis()).unwrap_or(0),
            state,
        }
    }
}

/// The status of a region on one store, for operators and tools.
#[derive(Clone, Debug)]
pub struct RegionStatus {
    /// Role, term, leader, range and members.
    pub state: Arc<DelegateState>,
    /// Last entry applied.
    pub applied_index: u64,
    /// The index of the last applied entry that wrote data since the process started, or 0.
    pub written_index: u64,
    /// Last entry known to be committed.
    pub committed_index: u64,
    /// Last entry of the log.
    pub last_index: u64,
    /// Whether the replica is hibernated because the region has been idle.
    pub is_hibernated: bool,
    /// Milliseconds of lease left; 0 if none is held.
    pub lease_ms: u64,
    /// The approximate size, if it has been measured.
    pub size: Option<RegionSize>,
    /// The load on this replica since the process loaded or created it.
    pub load: LoadTotals,
    /// The target region, if this region is being merged.
    pub merging_into: Option<RegionId>,
}

/// The read delegates of all regions of a store.
#[derive(Debug)]
pub struct ReadDelegates {
    store: StoreId,
    safe_point: SafePoint,
    marks: MarksTable,
    cluster_version: ClusterVersion,
    digests: Digests,
    disks: Arc<LowDisks>,
    pub(crate) pressures: Arc<WritePressures>,
    cached_bytes: CachedBytes,
    catch_up_bytes: CatchUpBytes,
    log_limit: AtomicU64,
    storing_safe_point: Mutex<()>,
    observers: Observers,
    retirements: Retirements,
    new_leaders: Arc<NewLeaders>,
    state_changes: Arc<AtomicU64>,
    table: RwLock<Table>,
}

/// The replicas of a store. `admissions` holds the key ranges of replicas that are being created or removed, and the
/// tombstones of removed peers. One lock covers both fields, so that checking a range for overlaps with either field
/// and reserving the range are one atomic step. Otherwise, two raft loops could create overlapping replicas.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) delegates: BTreeMap<RegionId, Arc<ReadDelegate>>,
    pub(crate) admissions: Admissions,
}

impl ReadDelegates {
    /// Creates an empty set of delegates.
    pub fn new(store: StoreId) -> Self {
        Self::with_safe_point(store, SafePoint::default())
    }

    /// Creates an empty set of delegates with the given GC safe point.
    pub fn with_safe_point(store: StoreId, safe_point: SafePoint) -> Self {
        Self {
            store,
            safe_point,
            marks: MarksTable::default(),
            cluster_version: ClusterVersion::default(),
            digests: Digests::default(),
            disks: Arc::default(),
            pressures: Arc::default(),
            cached_bytes: CachedBytes::default(),
            catch_up_bytes: CatchUpBytes::default(),
            log_limit: AtomicU64::new(u64::MAX),
            storing_safe_point: Mutex::default(),
            observers: Observers::default(),
            new_leaders: Arc::default(),
            state_changes: Arc::default(),
            retirements: Retirements::default(),
            table: RwLock::default(),
        }
    }

    /// The store's cluster version.
    pub fn cluster_version(&self) -> &ClusterVersion {
        &self.cluster_version
    }

    pub(crate) fn marks(&self) -> &MarksTable {
        &self.marks
    }

    pub(crate) fn retirements(&self) -> &Retirements {
        &self.retirements
    }

    pub(crate) fn digests(&self) -> &Digests {
        &self.digests
    }

    /// The store's safe point.
    pub fn safe_point(&self) -> &SafePoint {
        &self.safe_point
    }

    /// Stores that are short of disk space.
    pub fn disks(&self) -> &Arc<LowDisks> {
        &self.disks
    }

    /// The size of all log caches.
    pub(crate) fn cached_bytes(&self) -> &CachedBytes {
        &self.cached_bytes
    }

    pub(crate) fn catch_up_bytes(&self) -> &CatchUpBytes {
        &self.catch_up_bytes
    }

    /// A limit that tests set on the total size of all Raft logs. The lower of this and the configured limit applies.
    pub(crate) fn log_limit(&self) -> &AtomicU64 {
        &self.log_limit
    }

    /// The lock held while the store's safe point record is written, so that the stored value never decreases.
    pub(crate) fn storing_safe_point(&self) -> &Mutex<()> {
        &self.storing_safe_point
    }

    /// The observers of applied writes.
    pub(crate) fn observers(&self) -> &Observers {
        &self.observers
    }

    /// The store that these regions are on.
    pub fn store(&self) -> StoreId {
        self.store
    }

    pub(crate) fn table(&self) -> &RwLock<Table> {
        &self.table
    }

    /// Adds a region.
    pub fn insert(&self, region: RegionId, delegate: Arc<ReadDelegate>) {
        self.table.write().delegates.insert(region, delegate);
        self.state_changes.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn state_changes(&self) -> u64 {
        self.state_changes.load(Ordering::SeqCst)
    }

    pub(crate) fn new_leaders(&self) -> &Arc<NewLeaders> {
        &self.new_leaders
    }

    /// The delegate of `region`.
    ///
    /// # Errors
    /// [`RegionError::RegionNotFound`].
    pub fn get(&self, region: RegionId) -> Result<Arc<ReadDelegate>, RegionError> {
        let table = self.table.read();
        table
            .delegates
            .get(&region)
            .filter(|it| !it.is_retired())
            .cloned()
            .ok_or(RegionError::RegionNotFound { region })
    }

    /// The delegates of all replicas that are not retired, ordered by region id.
    pub fn all(&self) -> Vec<Arc<ReadDelegate>> {
        self.table.read().delegates.values().filter(|it| !it.is_retired()).cloned().collect()
    }

    /// The delegate of the local region that contains `key`. The key uses the encoding of region boundaries.
    pub fn holding(&self, key: &[u8]) -> Option<Arc<ReadDelegate>> {
        let holds = |delegate: &&Arc<ReadDelegate>| delegate.state().region.range().contains(key);
        self.table.read().delegates.values().find(holds).filter(|it| !it.is_retired()).cloned()
    }

    /// If the client's epoch (`known`) is stale, adds the next regions in key order to an `EpochNotMatch` error. Those
    /// regions were most likely split off from the requested region, so the client needs them for its retry.
    fn with_neighbours(&self, error: RegionError, known: RegionEpoch) -> RegionError {
        let RegionError::EpochNotMatch { mut current } = error else { return error };
        let Some(last) = current.last().filter(|last| last.epoch().version > known.version) else {
            return RegionError::EpochNotMatch { current };
        };
        let splits = usize::try_from(last.epoch().version - known.version).unwrap_or(usize::MAX);
        let mut next_start = last.end_key.clone();
        let regions_by_start: BTreeMap<_, _> =
            self.all().iter().map(|delegate| delegate.state().region.clone()).map(by_start).collect();
        for _ in 0..splits.min(NEIGHBOURS_MAX) {
            let Some(next) = regions_by_start.get(&next_start).filter(|_| !next_start.is_empty()) else { break };
            current.push(Region::clone(next));
            next_start = next.end_key.clone();
        }
        RegionError::EpochNotMatch { current }
    }

    /// Checks that the request is addressed to this store, and returns the replica's delegate regardless of its role.
    ///
    /// # Errors
    /// [`RegionError::StoreNotMatch`], [`RegionError::RegionNotFound`].
    pub fn replica(&self, context: &RequestContext) -> Result<Arc<ReadDelegate>, RegionError> {
        self.check_store(context)?;
        self.get(context.region_id).map_err(|error| self.successor(context.region_id).unwrap_or(error))
    }

    fn check_store(&self, context: &RequestContext) -> Result<(), RegionError> {
        match context.peer.filter(|peer| peer.store_id != self.store.0) {
            Some(peer) => {
                let request_store = StoreId(peer.store_id);
                Err(RegionError::StoreNotMatch { request_store, actual_store: self.store })
            }
            None => Ok(()),
        }
    }

    /// Returns the delegate and state of the requested region after checking the store, the leadership, any merge, the
    /// epoch and the term, in this order. Keys are not checked.
    pub fn enter(&self, context: &RequestContext) -> Result<(Arc<ReadDelegate>, Arc<DelegateState>), RegionError> {
        self.check_store(context)?;
        let delegate =
            self.get(context.region_id).map_err(|error| self.successor(context.region_id).unwrap_or(error))?;
        let state = delegate.state.load_full();
        state.check_leads()?;
        if let Some(into) = delegate.merging_into().filter(|_| !failpoint::is_on(SERVE_FROZEN_REGION)) {
            return Err(RegionError::Merging { region: context.region_id, into });
        }
        if let Some(epoch) = context.epoch {
            state.check_epoch(epoch).map_err(|error| self.with_neighbours(error, epoch))?;
        }
        if context.term != 0 && context.term != state.term {
            return Err(RegionError::TermMoved);
        }
        Ok((delegate, state))
    }
}

fn by_start(region: Arc<Region>) -> (bytes::Bytes, Arc<Region>) {
    (region.start_key.clone(), region)
}

impl DelegateState {
    /// Returns `NotLeader` unless this peer is the leader.
    pub fn check_leads(&self) -> Result<(), RegionError> {
        match self.role {
            Role::Leader => Ok(()),
            Role::Follower | Role::Candidate => {
                Err(RegionError::NotLeader { region: self.region.region_id(), leader: self.leader })
            }
        }
    }

    /// Returns `EpochNotMatch` if the epoch's `version` differs. `conf_ver` is ignored, because reads and writes do not
    /// depend on the membership.
    pub fn check_epoch(&self, epoch: RegionEpoch) -> Result<(), RegionError> {
        if epoch.version == self.region.epoch().version {
            return Ok(());
        }
        Err(RegionError::EpochNotMatch { current: vec![Region::clone(&self.region)] })
    }
}
