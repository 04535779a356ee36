//! [`Raftstore`] is the handle through which the rest of the node takes read views, proposes writes and reads the
//! status of regions. It is cheap to clone and can be used from any thread.

use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use futures_channel::oneshot;
use nokv_engine::{Engine, KeyRange, WritePressure};
use nokv_proto::metapb::{PeerRole, Region, RegionEpoch};
use nokv_transport::{Network, RegionId, StoreId};
use raft::ProgressState;

use crate::mailboxes::Mailboxes;
use crate::merge::MergeRequest;
use crate::message::{Mailbox, StoreMessage};
use crate::metrics::RaftMetrics;
use crate::read_delegate::{DelegateState, ReadDelegate, ReadDelegates, RegionStatus, RequestContext, Role};
use crate::request::{MembersRequest, PeerProgress, Proposal, ReadRequest, SplitRequest, Waiter};
use crate::{Clock, ClusterVersion, Config, Pipelined, RegionError, RegionExt, RegionLoad, RegionSize, WriteTimes};

/// The maximum number of attempts to take a view of a region whose state keeps changing.
const VIEW_ATTEMPTS_MAX: usize = 8;

/// The handle through which the node accesses the regions of its store.
#[derive(Debug)]
pub struct Raftstore<E: Engine> {
    shared: Arc<Shared<E>>,
}

#[derive(Debug)]
struct Shared<E> {
    config: Arc<Config>,
    engine: E,
    delegates: Arc<ReadDelegates>,
    mailboxes: Arc<Mailboxes>,
    clock: Arc<dyn Clock>,
    metrics: Arc<RaftMetrics>,
    /// Set when the store's threads start.
    network: OnceLock<Weak<dyn Network>>,
}

impl<E: Engine> Clone for Raftstore<E> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

/// A read view (an engine snapshot) of one region, with the region metadata and the term at the time it was taken.
#[derive(Debug)]
pub struct RegionView<V> {
    /// The region metadata at the time the view was taken.
    pub region: Arc<Region>,
    /// The leader's term. A write that is computed from this view may be proposed only in this term.
    pub term: u64,
    /// The engine's read view.
    pub view: V,
    pub(crate) delegate: Arc<ReadDelegate>,
    /// False if this store has never seen a restore mark, which closes a key range during a restore. Readers can then
    /// skip loading the region's marks from the view.
    pub(crate) may_be_marked: bool,
}

/// A region that this store leads. Requests that need no read view use this instead of a [`RegionView`].
#[derive(Clone, Debug)]
pub struct LeaderRegion {
    /// The current region metadata.
    pub region: Arc<Region>,
    /// The leader's term.
    pub term: u64,
    delegate: Arc<ReadDelegate>,
}

impl LeaderRegion {
    /// The region's load counters, which write requests update.
    pub fn load(&self) -> &RegionLoad {
        self.delegate.load()
    }
}

impl<V> RegionView<V> {
    /// The region's load counters, which readers of the view update.
    pub fn load(&self) -> &RegionLoad {
        self.delegate.load()
    }

    /// The region's range of encoded keys.
    pub fn range(&self) -> KeyRange<'_> {
        self.region.range()
    }

    /// The region's epoch.
    pub fn epoch(&self) -> RegionEpoch {
        self.region.epoch()
    }

    /// Checks that the key is in the region's range.
    ///
    /// # Errors
    /// [`RegionError::KeyNotInRegion`].
    pub fn check_key(&self, encoded_key: &[u8]) -> Result<(), RegionError> {
        self.region.check_key(encoded_key)
    }
}

impl<E: Engine> Raftstore<E> {
    pub(crate) fn new(
        config: Arc<Config>,
        engine: E,
        delegates: Arc<ReadDelegates>,
        mailboxes: Arc<Mailboxes>,
        clock: Arc<dyn Clock>,
        metrics: Arc<RaftMetrics>,
    ) -> Self {
        let network = OnceLock::new();
        Self { shared: Arc::new(Shared { config, engine, delegates, mailboxes, clock, metrics, network }) }
    }

    pub(crate) fn set_network(&self, network: &Arc<dyn Network>) {
        self.shared.network.get_or_init(|| Arc::downgrade(network));
    }

    /// Bytes of log entries that the store keeps in memory.
    #[doc(hidden)]
    pub fn log_cache_bytes(&self) -> usize {
        self.shared.delegates.cached_bytes().get()
    }

    /// Lowers the limit for the logs of all regions together, for a small disk or for a test with few regions.
    #[doc(hidden)]
    pub fn limit_logs(&self, bytes: u64) {
        self.shared.delegates.log_limit().store(bytes, Ordering::Relaxed);
    }

    /// The id of this store.
    pub fn store_id(&self) -> StoreId {
        self.shared.delegates.store()
    }

    /// Returns a view that contains every write acknowledged before this call. If the leader lease is valid, the view
    /// is taken immediately. Otherwise, the call waits until a quorum confirms the leadership (ReadIndex), or until the
    /// read times out.
    ///
    /// # Errors
    /// The first mismatch between `context` and the region, in the order of the [`RegionError`] variants.
    /// [`RegionError::ServerIsBusy`] if no quorum responds.
    pub async fn view(&self, context: &RequestContext) -> Result<RegionView<E::View>, RegionError> {
        for _ in 0..VIEW_ATTEMPTS_MAX {
            let (delegate, state) = self.shared.delegates.enter(context)?;
            if let Some(view) = self.leased_view(&delegate, &state) {
                return Ok(self.region_view(state.region.clone(), state.term, view, delegate));
            }
            if delegate.lease_left(self.shared.clock.as_ref()).is_some() {
                continue;
            }
            let term = self.request_read_index(context.region_id).await?;
            let view = self.shared.engine.view();
            if term == state.term && delegate.is_still(&state) {
                self.shared.metrics.quorum_reads.inc();
                return Ok(self.region_view(state.region.clone(), term, view, delegate));
            }
        }
        let reason = format!("region {} changed repeatedly during the read", context.region_id);
        Err(RegionError::ServerIsBusy { reason, backoff_ms: 20 })
    }

    pub(crate) fn region_view(
        &self,
        region: Arc<Region>,
        term: u64,
        view: E::View,
        delegate: Arc<ReadDelegate>,
    ) -> RegionView<E::View> {
        RegionView { region, term, view, delegate, may_be_marked: self.shared.delegates.marks().has_seen_restore() }
    }

    /// Checks that this peer is the leader and that `context` matches the region, and returns the region and the term.
    /// The lease is not checked. Use this to reject a request early, or for a write that reads nothing: the term and
    /// the epoch are checked again when the write is proposed.
    ///
    /// # Errors
    /// The first mismatch between `context` and the region, in the order of the [`RegionError`] variants.
    pub fn enter(&self, context: &RequestContext) -> Result<LeaderRegion, RegionError> {
        let (delegate, state) = self.shared.delegates.enter(context)?;
        Ok(LeaderRegion { region: state.region.clone(), term: state.term, delegate })
    }

    /// Checks that there is enough disk space to add data to a region that this store leads. The check is skipped if
    /// `context.allowed_on_full` is set.
    ///
    /// # Errors
    /// [`RegionError::DiskFull`].
    pub fn check_room(&self, region: &Region, context: &RequestContext) -> Result<(), RegionError> {
        if context.allowed_on_full {
            return Ok(());
        }
        let disks = self.shared.delegates.disks();
        let is_short =
            || self.shared.delegates.get(region.region_id()).is_ok_and(|delegate| delegate.is_short_of_room());
        disks.check_room(region, self.store_id(), disks.any() && is_short())
    }

    /// Records the write pressure of this store's engine. Outgoing Raft messages report it to the other stores.
    pub fn note_write_pressure(&self, pressure: WritePressure) {
        self.shared.delegates.pressures.set_own(self.store_id(), pressure);
    }

    /// The last value that [`Raftstore::note_write_pressure`] has recorded.
    pub fn write_pressure(&self) -> WritePressure {
        self.shared.delegates.pressures.own()
    }

    /// The store whose write pressure limits a region that this store leads, and that pressure in percent. `None` if
    /// this store and a majority of the voters keep up.
    pub fn write_bottleneck(&self, region: &Region) -> Option<(StoreId, u8)> {
        self.shared.delegates.pressures.bottleneck(region, self.store_id())
    }

    /// Sets whether the store is isolated. An isolated store drops incoming Raft messages and rejects snapshots, so its
    /// peers neither vote nor acknowledge entries.
    #[doc(hidden)]
    pub fn set_isolated(&self, is_isolated: bool) {
        self.shared.mailboxes.is_isolated.store(is_isolated, Ordering::Relaxed);
        self.shared.mailboxes.refuses_snapshots.store(is_isolated, Ordering::Relaxed);
    }

    /// Rejects incoming snapshots until [`Raftstore::set_isolated`] is called with `false`.
    #[doc(hidden)]
    pub fn defer_snapshots(&self) {
        self.shared.mailboxes.refuses_snapshots.store(true, Ordering::Relaxed);
    }

    /// Whether this store's disk is nearly full.
    pub fn is_disk_low(&self) -> bool {
        self.shared.delegates.disks().is_low(self.store_id())
    }

    /// Whether the disk of this store, or of a store that it exchanges Raft messages with, is nearly full.
    #[doc(hidden)]
    pub fn is_any_disk_low(&self) -> bool {
        self.shared.delegates.disks().any()
    }

    /// Records whether this store's disk is nearly full. Outgoing Raft messages report this to the other stores.
    pub fn note_disk(&self, is_low: bool) {
        self.shared.delegates.disks().note(self.store_id(), is_low);
    }

    /// A nearly full store frees space by replacing replicas with smaller snapshots (see `shrinking.rs`). Sets the
    /// budget for receiving those snapshots. Each snapshot uses some of the budget, so the node resets it after every
    /// disk check.
    #[doc(hidden)]
    pub fn note_room(&self, bytes: u64) {
        self.shared.delegates.disks().shrinking.set_room(bytes);
    }

    /// Estimates replica sizes while some store's disk is nearly full. That store receives no log entries, so it frees
    /// space by replacing replicas with smaller snapshots, and the estimates show which replicas qualify. The node
    /// calls this every few seconds, on a thread that may block.
    ///
    /// # Errors
    /// If the engine fails.
    #[doc(hidden)]
    pub fn measure_replicas(&self) -> Result<(), crate::StoreError> {
        let disks = self.shared.delegates.disks();
        let mut regions = if disks.any() { self.regions() } else { Vec::new() };
        regions.retain(|RegionStatus { state, is_hibernated, .. }| {
            let has_full_member = || state.region.peers.iter().any(|peer| disks.is_low(StoreId(peer.store_id)));
            !is_hibernated && (self.is_disk_low() || state.role == Role::Leader && has_full_member())
        });
        disks.shrinking.measure(&self.shared.engine, &regions)?;
        disks.shrinking.count_merged(&self.shared.delegates.missed_merges());
        Ok(())
    }

    /// Takes a view under the leader lease. Returns `None` if there is no valid lease, or if the region's state changed
    /// concurrently.
    fn leased_view(&self, delegate: &ReadDelegate, state: &Arc<DelegateState>) -> Option<E::View> {
        let left = delegate.lease_left(self.shared.clock.as_ref())?;
        let view = self.shared.engine.view();
        if !delegate.is_still(state) {
            return None;
        }
        if left < self.shared.config.lease() / 3 && delegate.ask_renewal() {
            let region = state.region.region_id();
            // Renewal is best effort: if the mailbox is full, the lease expires and the next read uses ReadIndex.
            let _ = self.mailbox(region).offer(StoreMessage::RenewLease(region));
        }
        self.shared.metrics.lease_reads.inc();
        Some(view)
    }

    async fn request_read_index(&self, region_id: RegionId) -> Result<u64, RegionError> {
        let (done, result) = oneshot::channel();
        let deadline = self.shared.clock.now() + self.shared.config.read_wait_max();
        let request = ReadRequest { region_id, deadline, done };
        self.mailbox(region_id).offer(StoreMessage::Read(request))?;
        result.await.unwrap_or_else(|_| Err(RegionError::stopping()))
    }

    /// Replicates the proposal's write batch. The future resolves when the write is applied on this store, is rejected,
    /// or its result can no longer be determined here. Dropping the future does not cancel the proposal or release
    /// [`Proposal::held`].
    ///
    /// # Errors
    /// After [`RegionError::StaleCommand`], the result is undetermined. After any other error, the write did not take
    /// effect.
    pub fn propose(
        &self,
        mut proposal: Proposal,
    ) -> impl Future<Output = Result<(), RegionError>> + Send + use<E> + 'static {
        let held = std::mem::replace(&mut proposal.held, Box::new(()));
        let (waiter, result) = Waiter::new(held);
        let region = proposal.region_id;
        let queued = self.shared.mailboxes.offer_proposal(region, StoreMessage::Propose(proposal, waiter)).map(drop);
        async move {
            queued?;
            result.await.unwrap_or(Err(RegionError::StaleCommand))
        }
    }

    /// Like [`Raftstore::propose`], but also returns the duration of each stage of the write. The proposal is queued
    /// when this function returns, but the raft loop is woken only when the future is polled or dropped. A caller can
    /// therefore queue several proposals before the wake-up, so that they can share a log entry.
    ///
    /// # Errors
    /// As [`Raftstore::propose`].
    pub fn propose_timed(
        &self,
        mut proposal: Proposal,
        pipelined: Option<Box<dyn Pipelined>>,
    ) -> impl Future<Output = Result<WriteTimes, RegionError>> + Send + use<'_, E> {
        let held = std::mem::replace(&mut proposal.held, Box::new(()));
        let (mut waiter, result) = Waiter::timed(held, self.shared.clock.now());
        waiter.pipelined = pipelined;
        let queued = self.shared.mailboxes.offer_proposal(proposal.region_id, StoreMessage::Propose(proposal, waiter));
        async move {
            drop(queued?);
            let (result, stopwatch) = result.await.map_err(|_| RegionError::StaleCommand)?;
            result.map(|()| stopwatch.stop(self.shared.clock.now()))
        }
    }

    /// Starts to transfer the leadership of `region` to the store `to`, or by default to the most up-to-date follower.
    ///
    /// # Errors
    /// If this peer is not the leader, no follower can take over, or the replica on `to` failed the consistency check.
    pub async fn transfer_leader(&self, region: RegionId, to: Option<StoreId>) -> Result<(), RegionError> {
        if let Some(store) = to.filter(|store| self.minority_stores(region).contains(store)) {
            let reason = format!("the replica of region {region} on store {store} failed the consistency check");
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 1_000 });
        }
        let to = if to.is_some() { to } else { self.consistent_transferee(region).await? };
        let (done, result) = oneshot::channel();
        self.mailbox(region).offer(StoreMessage::TransferLeader { region, to, done })?;
        result.await.unwrap_or_else(|_| Err(RegionError::stopping()))
    }

    /// Splits a region. Resolves when this store has applied the split. The first leaders of the new regions are on
    /// this store.
    ///
    /// # Errors
    /// [`RegionError::KeyNotInRegion`] if a split key is not strictly inside the region, or the keys are not ascending.
    /// After [`RegionError::StaleCommand`], the result is undetermined. After any other error, the region was not
    /// split.
    pub async fn split(&self, request: SplitRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.region_id).offer(StoreMessage::Split(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Changes a region's membership. Resolves when this store has applied the change. After a joint change, the leader
    /// leaves the joint configuration automatically.
    ///
    /// # Errors
    /// [`RegionError::MembersRefused`] with the reason. After [`RegionError::StaleCommand`], the result is
    /// undetermined. After any other error, the membership did not change.
    pub async fn change_members(&self, request: MembersRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.region_id).offer(StoreMessage::ChangeMembers(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Returns the replication progress of each peer of a region that this store leads.
    ///
    /// # Errors
    /// [`RegionError::NotLeader`], [`RegionError::RegionNotFound`], or the loop is too busy.
    pub async fn progress(&self, region: RegionId) -> Result<Vec<PeerProgress>, RegionError> {
        let (done, result) = oneshot::channel();
        self.mailbox(region).offer(StoreMessage::Progress { region, done })?;
        let mut peers = result.await.unwrap_or_else(|_| Err(RegionError::stopping()))?;
        if let Some(network) = self.shared.network.get().and_then(Weak::upgrade) {
            let is_joining =
                |it: &&mut PeerProgress| it.peer.role() == PeerRole::Learner && it.state != ProgressState::Replicate;
            for learner in peers.iter_mut().filter(is_joining) {
                learner.inactive_for =
                    network.snapshot_outage(StoreId(learner.peer.store_id)).max(learner.inactive_for);
            }
        }
        Ok(peers)
    }

    /// Returns the status of a region, if this store has a replica of it.
    pub fn region(&self, region: RegionId) -> Option<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.get(region).ok().map(|delegate| delegate.status(now))
    }

    /// Returns the status of the local region that contains `key`. The key uses the encoding of region boundaries.
    pub fn region_at(&self, key: &[u8]) -> Option<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.holding(key).map(|delegate| delegate.status(now))
    }

    /// Merges the source region into an adjacent target region. This store must lead the source and have a replica of
    /// the target. Resolves when this store has applied the merge. The source rejects requests until the merge is
    /// committed or rolled back.
    ///
    /// # Errors
    /// [`RegionError::MergeRefused`] with the reason, also after a rollback. After [`RegionError::StaleCommand`], the
    /// result is undetermined. After any other error, the regions were not merged.
    pub async fn merge(&self, request: MergeRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.source).offer(StoreMessage::Merge(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Replaces a region's approximate size with a size that was measured at `epoch`. Does nothing if the region's
    /// range has changed since.
    pub fn correct_size(&self, region: RegionId, epoch: RegionEpoch, size: RegionSize) {
        if let Ok(delegate) = self.shared.delegates.get(region)
            && delegate.state().region.epoch().version == epoch.version
        {
            delegate.size().set(size);
        }
    }

    /// Returns true once after a split, a merge, a snapshot or a range deletion has made the region's size inexact.
    #[doc(hidden)]
    pub fn take_size_needs_count(&self, region: RegionId) -> bool {
        self.shared.delegates.get(region).is_ok_and(|delegate| delegate.size().take_needs_count())
    }

    /// Calls `look` with the region's load statistics and sampled keys, which are used to choose split keys.
    pub fn with_load<T>(&self, region: RegionId, look: impl FnOnce(&RegionLoad) -> T) -> Option<T> {
        self.shared.delegates.get(region).ok().map(|delegate| look(delegate.load()))
    }

    /// Raises the GC safe point through the region's log. Resolves when this store has applied the entry. A quorum of
    /// replicas then has the safe point on disk, so every later leader of the region has it too.
    ///
    /// # Errors
    /// After [`RegionError::StaleCommand`], the result is undetermined. After any other error, the safe point was not
    /// raised.
    pub async fn raise_safe_point(&self, region: RegionId, number: u64) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(region).offer(StoreMessage::RaiseSafePoint(region, number, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// The store's GC safe point. Call this after taking a view, not before: every version that GC has removed from the
    /// view is then below the returned value.
    pub fn safe_point(&self) -> u64 {
        self.shared.delegates.safe_point().get()
    }

    /// The cluster version known to this store. It determines which formats may be written and sent.
    pub fn cluster_version(&self) -> &ClusterVersion {
        self.shared.delegates.cluster_version()
    }

    /// The status of every region on this store, ordered by id.
    pub fn regions(&self) -> Vec<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.all().iter().map(|delegate| delegate.status(now)).collect()
    }

    /// A counter that increases when a replica is added, or when a replica's role, leader, range or membership changes.
    #[doc(hidden)]
    pub fn state_changes(&self) -> u64 {
        self.shared.delegates.state_changes()
    }

    /// The regions that this store leads.
    pub fn leader_regions(&self) -> Vec<RegionId> {
        let leads = |status: &RegionStatus| status.state.role == Role::Leader;
        self.regions().iter().filter(|status| leads(status)).map(|status| status.state.region.region_id()).collect()
    }

    /// The store's configuration.
    pub(crate) fn config(&self) -> &Config {
        &self.shared.config
    }

    /// The engine that stores the regions' data.
    pub fn engine(&self) -> &E {
        &self.shared.engine
    }

    /// The Raft metrics.
    pub fn metrics(&self) -> &Arc<RaftMetrics> {
        &self.shared.metrics
    }

    /// Stops every raft loop. Pending requests fail with `ServerIsBusy` or `StaleCommand`.
    pub fn stop(&self) {
        for mailbox in self.shared.mailboxes.all() {
            // The push fails only if the loop has already exited.
            let _ = mailbox.push(StoreMessage::Stop);
        }
    }

    pub(crate) fn delegates(&self) -> &ReadDelegates {
        &self.shared.delegates
    }

    pub(crate) fn mailboxes(&self) -> &[Mailbox] {
        self.shared.mailboxes.all()
    }

    pub(crate) fn router(&self) -> &Mailboxes {
        &self.shared.mailboxes
    }

    pub(crate) fn mailbox(&self, region: RegionId) -> &Mailbox {
        self.shared.mailboxes.of(region)
    }
}
