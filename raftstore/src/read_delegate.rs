//! The read delegate of a region: what the threads that serve requests know of it. That is who leads, under which term
//! and epoch, and until when reads are safe. The raft loop writes it, everybody reads it, nobody waits.
//!
//! Lease reads are right because of the order of steps. A reader loads the state, then the lease, takes its view, and
//! checks that the state is still the same. The raft loop ends the lease *before* it sends any message of that ready
//! batch, and data is in the engine before its writer gets a response. So a view taken under a valid lease holds every
//! write that was acknowledged before the read began.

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
use crate::{Clock, MonotonicTime, RegionError, RegionExt};

/// Most neighbours returned at once to a client with an older region.
const NEIGHBOURS_MAX: usize = 16;

/// Part of a peer in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It leads.
    Leader,
    /// It follows, or looks for a leader.
    Follower,
    /// It campaigns.
    Candidate,
}

/// A peer's role and region, which change together and seldom.
#[derive(Clone, Debug)]
pub struct DelegateState {
    /// The region as applied here.
    pub region: Arc<Region>,
    /// This store's peer.
    pub peer: Peer,
    /// This peer's part.
    pub role: Role,
    /// raft's term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<Peer>,
}

/// Destination of a request, as its sender knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestContext {
    /// The region asked.
    pub region_id: RegionId,
    /// The region's epoch as the client knows it; `None` = it makes no claim.
    pub epoch: Option<RegionEpoch>,
    /// The peer that the client means; `None` = it makes no claim.
    pub peer: Option<Peer>,
    /// The term as the client knows it; 0 = it makes no claim.
    pub term: u64,
    /// The request reads, and a follower or learner may serve it, at the leader's read index.
    pub replica_read: bool,
    /// The request reads in the past, and any replica may serve it alone that knows its timestamp to be resolved.
    /// Comes with `replica_read`, for where none does.
    pub stale_read: bool,
    /// The request may add data although disks are nearly full: its client says that it helps.
    pub allowed_on_full: bool,
}

/// The read delegate of one region.
#[derive(Debug)]
pub struct ReadDelegate {
    slot: usize,
    state: ArcSwap<DelegateState>,
    lease_until: AtomicU64,
    /// Its raft loop's.
    wall_lead: Arc<WallLead>,
    /// Its store's.
    new_leaders: Arc<NewLeaders>,
    state_changes: Arc<AtomicU64>,
    renewal_asked: AtomicBool,
    /// The region into which this one is being merged; 0 = none.
    merging_into: AtomicU64,
    /// Version and membership version with which the replica was created, or of its last snapshot.
    known_since: (AtomicU64, AtomicU64),
    pipeline_full: AtomicBool,
    short_of_room: AtomicBool,
    size: SizeGauge,
    hibernated: AtomicBool,
    /// The replica has long been out of touch with its group.
    stray: AtomicBool,
    /// A recovery has retired the replica: it only keeps its range taken.
    retired: AtomicBool,
    applied: AtomicU64,
    written: AtomicU64,
    committed: AtomicU64,
    /// The commit index that all followers know, if this peer leads.
    followers_committed: AtomicU64,
    last: AtomicU64,
    load: RegionLoad,
    pub(crate) succession: Succession,
}

impl ReadDelegate {
    /// The delegate, without a lease yet, of a region that the loop `slot` owns.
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

    /// The same, whose lease also hangs on what its raft loop saw of the wall clock.
    #[must_use]
    pub fn with_wall_lead(self, wall_lead: Arc<WallLead>) -> Self {
        Self { wall_lead, ..self }
    }

    /// The raft loop that owns the region.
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

    /// The state now.
    pub fn state(&self) -> Guard<Arc<DelegateState>> {
        self.state.load()
    }

    /// Whether `seen` is still the state.
    pub fn is_still(&self, seen: &Arc<DelegateState>) -> bool {
        Arc::ptr_eq(&self.state.load(), seen)
    }

    /// End of the lease: until then reads need not ask the quorum.
    pub fn lease_until(&self) -> MonotonicTime {
        MonotonicTime(self.lease_until.load(Ordering::SeqCst))
    }

    /// Time left of the lease, by both clocks; `None` if it has ended.
    pub fn lease_left(&self, clock: &dyn Clock) -> Option<Duration> {
        // In this order: a loop that sees the wall clock step ends the leases before it takes the step for granted.
        let is_still = self.wall_lead.is_still(clock.wall_lead());
        let left = self.lease_until().since(clock.now());
        (is_still && !left.is_zero()).then_some(left)
    }

    /// Ends the lease, then replaces the state. For the raft loop only.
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

    /// Extends the lease until `until`; a time that has passed ends it. For the raft loop only.
    pub fn set_lease(&self, until: MonotonicTime) {
        self.lease_until.store(until.0, Ordering::SeqCst);
        self.renewal_asked.store(false, Ordering::Relaxed);
    }

    /// The region's size, about.
    pub fn size(&self) -> &SizeGauge {
        &self.size
    }

    /// The region's load on this store.
    pub fn load(&self) -> &RegionLoad {
        &self.load
    }

    /// The region into which this one is being merged, if it is: it serves nobody meanwhile.
    pub fn merging_into(&self) -> Option<RegionId> {
        Some(RegionId(self.merging_into.load(Ordering::SeqCst))).filter(|into| into.0 != 0)
    }

    /// Says into which region this one is being merged. For the raft loop only, before it changes the state.
    pub fn set_merging_into(&self, into: Option<RegionId>) {
        self.merging_into.store(into.map_or(0, |into| into.0), Ordering::SeqCst);
    }

    /// The epoch from which on all changes of this replica came by its log. For the raft loops only.
    pub(crate) fn known_since(&self) -> RegionEpoch {
        let (version, conf_ver) = &self.known_since;
        RegionEpoch { version: version.load(Ordering::SeqCst), conf_ver: conf_ver.load(Ordering::SeqCst) }
    }

    /// The replica begins anew with this epoch, after a snapshot.
    pub(crate) fn begin_anew(&self, epoch: RegionEpoch) {
        self.known_since.0.store(epoch.version, Ordering::SeqCst);
        self.known_since.1.store(epoch.conf_ver, Ordering::SeqCst);
    }

    /// Whether the caller is the first since the last renewal to ask for another.
    pub fn ask_renewal(&self) -> bool {
        !self.renewal_asked.swap(true, Ordering::Relaxed)
    }

    /// Says whether the pipeline is full, so that proposals wait until entries are committed. For the raft loop only.
    pub fn set_pipeline_full(&self, is_full: bool) {
        self.pipeline_full.store(is_full, Ordering::SeqCst);
    }

    /// Whether the pipeline is full, so that proposals wait until entries are committed.
    pub fn is_pipeline_full(&self) -> bool {
        self.pipeline_full.load(Ordering::SeqCst)
    }

    /// Publishes whether too few members have room on their disks.
    pub(crate) fn set_short_of_room(&self, is_short: bool) {
        self.short_of_room.store(is_short, Ordering::Relaxed);
    }

    /// Whether too few members have room on their disks, as its leader found.
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.short_of_room.load(Ordering::Relaxed)
    }

    /// Publishes how far the log has come, for status pages.
    pub fn set_progress(&self, applied: u64, committed: u64, last: u64) {
        self.applied.store(applied, Ordering::Relaxed);
        self.committed.store(committed, Ordering::Relaxed);
        self.last.store(last, Ordering::Relaxed);
    }

    /// Publishes up to where all followers that answer know of commits, as far as this leader knows.
    pub fn set_followers_committed(&self, index: u64) {
        self.followers_committed.store(index, Ordering::Relaxed);
    }

    /// Up to where all followers that answer know of commits. It may lag behind, and then the index is sent once more.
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

    /// Publishes which entry wrote data last, as far as is known; 0 adds nothing.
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

/// A region as its store sees it, for people and tools.
#[derive(Clone, Debug)]
pub struct RegionStatus {
    /// Role, term, leader, range and members.
    pub state: Arc<DelegateState>,
    /// Last entry applied.
    pub applied_index: u64,
    /// The last entry among these that wrote data, since this process began; 0 = none.
    pub written_index: u64,
    /// Last entry known to be committed.
    pub committed_index: u64,
    /// Last entry of the log.
    pub last_index: u64,
    /// Whether it is hibernated here: nobody has used it for long.
    pub is_hibernated: bool,
    /// Milliseconds of lease left; 0 if none is held.
    pub lease_ms: u64,
    /// Its size, about, if anybody looked.
    pub size: Option<RegionSize>,
    /// Its load here, since this process came to have it.
    pub load: LoadTotals,
    /// The region into which it is being merged.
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

/// Regions and admissions under one lock, so that a replica is admitted or not at one moment.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) delegates: BTreeMap<RegionId, Arc<ReadDelegate>>,
    pub(crate) admissions: Admissions,
}

impl ReadDelegates {
    /// No region yet.
    pub fn new(store: StoreId) -> Self {
        Self::with_safe_point(store, SafePoint::default())
    }

    /// No region yet, on a store that has heard of a safe point.
    pub fn with_safe_point(store: StoreId, safe_point: SafePoint) -> Self {
        Self {
            store,
            safe_point,
            marks: MarksTable::default(),
            cluster_version: ClusterVersion::default(),
            digests: Digests::default(),
            disks: Arc::default(),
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

    /// Bytes of all logs together, if it is less than the settings allow.
    pub(crate) fn log_limit(&self) -> &AtomicU64 {
        &self.log_limit
    }

    /// Held while the store's own record of the safe point is written, so that it never falls.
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

    /// Every delegate, by region id.
    pub fn all(&self) -> Vec<Arc<ReadDelegate>> {
        self.table.read().delegates.values().filter(|it| !it.is_retired()).cloned().collect()
    }

    /// The region whose range holds `key` (encoded as region bounds are), if one here does.
    pub fn holding(&self, key: &[u8]) -> Option<Arc<ReadDelegate>> {
        let holds = |delegate: &&Arc<ReadDelegate>| delegate.state().region.range().contains(key);
        self.table.read().delegates.values().find(holds).filter(|it| !it.is_retired()).cloned()
    }

    /// Adds, for a client whose region is an older one, the regions that lie behind the one that is here now: most
    /// likely they were split off from it since.
    fn with_neighbours(&self, error: RegionError, known: RegionEpoch) -> RegionError {
        let RegionError::EpochNotMatch { mut current } = error else { return error };
        let Some(last) = current.last().filter(|last| last.epoch().version > known.version) else {
            return RegionError::EpochNotMatch { current };
        };
        let splits = usize::try_from(last.epoch().version - known.version).unwrap_or(usize::MAX);
        let mut wanted = last.end_key.clone();
        let behind: BTreeMap<_, _> =
            self.all().iter().map(|delegate| delegate.state().region.clone()).map(by_start).collect();
        for _ in 0..splits.min(NEIGHBOURS_MAX) {
            let Some(next) = behind.get(&wanted).filter(|_| !wanted.is_empty()) else { break };
            current.push(Region::clone(next));
            wanted = next.end_key.clone();
        }
        RegionError::EpochNotMatch { current }
    }

    /// Finds the delegate of a replica, leader or not, and checks that this store is meant.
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

    /// Finds the delegate that `context` means and checks all that it claims but the keys, in the wire's order.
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
    /// Refuses unless this peer leads.
    pub fn check_leads(&self) -> Result<(), RegionError> {
        match self.role {
            Role::Leader => Ok(()),
            Role::Follower | Role::Candidate => {
                Err(RegionError::NotLeader { region: self.region.region_id(), leader: self.leader })
            }
        }
    }

    /// Refuses an epoch of another range. Members may have changed: data commands do not depend on them.
    pub fn check_epoch(&self, epoch: RegionEpoch) -> Result<(), RegionError> {
        if epoch.version == self.region.epoch().version {
            return Ok(());
        }
        Err(RegionError::EpochNotMatch { current: vec![Region::clone(&self.region)] })
    }
}
