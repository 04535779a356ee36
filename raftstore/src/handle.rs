//! The store's handle for the rest of the node: read views and status out, proposals in. Cheap to clone; every call is
//! safe from any thread.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_channel::oneshot;
use nokv_engine::{Engine, KeyRange};
use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_transport::{RegionId, StoreId};

use crate::mailboxes::Mailboxes;
use crate::merge::MergeRequest;
use crate::message::{Mailbox, StoreMessage};
use crate::metrics::RaftMetrics;
use crate::read_delegate::{DelegateState, ReadDelegate, ReadDelegates, RegionStatus, RequestContext, Role};
use crate::request::{MembersRequest, PeerProgress, Proposal, ReadRequest, SplitRequest, Waiter};
use crate::{Clock, ClusterVersion, Config, Pipelined, RegionError, RegionExt, RegionLoad, RegionSize, WriteTimes};

/// Attempts to take a view while the region changes.
const VIEW_ATTEMPTS_MAX: usize = 8;

/// The node's handle on its regions.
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
}

impl<E: Engine> Clone for Raftstore<E> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

/// A read view of one region, and under what it was taken.
#[derive(Debug)]
pub struct RegionView<V> {
    /// The region as of the view.
    pub region: Arc<Region>,
    /// The leader's term: what is decided from this view may only be proposed in it.
    pub term: u64,
    /// The data.
    pub view: V,
    pub(crate) delegate: Arc<ReadDelegate>,
    /// False if the view cannot contain a restore mark.
    pub(crate) may_be_marked: bool,
}

/// A region that this peer leads, for what needs no view.
#[derive(Clone, Debug)]
pub struct LeaderRegion {
    /// The region now.
    pub region: Arc<Region>,
    /// Its leader's term.
    pub term: u64,
    delegate: Arc<ReadDelegate>,
}

impl LeaderRegion {
    /// Counters of the region's load, for requests to write.
    pub fn load(&self) -> &RegionLoad {
        self.delegate.load()
    }
}

impl<V> RegionView<V> {
    /// Counters of the region's load, for whoever reads from the view.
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

    /// Refuses a key outside of the region.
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
        Self { shared: Arc::new(Shared { config, engine, delegates, mailboxes, clock, metrics }) }
    }

    /// Bytes of log entries that the store keeps in memory.
    #[doc(hidden)]
    pub fn log_cache_bytes(&self) -> usize {
        self.shared.delegates.cached_bytes().get()
    }

    /// Lowers the limit for the logs of all regions together, so that a test with few regions reaches it.
    #[doc(hidden)]
    pub fn limit_logs(&self, bytes: u64) {
        self.shared.delegates.log_limit().store(bytes, Ordering::Relaxed);
    }

    /// This store.
    pub fn store_id(&self) -> StoreId {
        self.shared.delegates.store()
    }

    /// A view that holds every write acknowledged before this call: at once under the lease, else after the quorum
    /// confirmed that this peer leads. It gives up by itself.
    ///
    /// # Errors
    /// Whatever `context` claims wrongly, in the wire's order; [`RegionError::ServerIsBusy`] if no quorum answers.
    pub async fn view(&self, context: &RequestContext) -> Result<RegionView<E::View>, RegionError> {
        for _ in 0..VIEW_ATTEMPTS_MAX {
            let (delegate, state) = self.shared.delegates.enter(context)?;
            if let Some(view) = self.leased_view(&delegate, &state) {
                return Ok(self.region_view(state.region.clone(), state.term, view, delegate));
            }
            if delegate.lease_left(self.shared.clock.as_ref()).is_some() {
                continue;
            }
            let term = self.ask_quorum(context.region_id).await?;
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

    /// The region and its leader's term, if this peer leads and all that `context` claims holds; the lease is not
    /// looked at. For refusing early, and for writes that read nothing: proposing with this term and epoch checks both
    /// again.
    ///
    /// # Errors
    /// Whatever `context` claims wrongly, in the wire's order.
    pub fn enter(&self, context: &RequestContext) -> Result<LeaderRegion, RegionError> {
        let (delegate, state) = self.shared.delegates.enter(context)?;
        Ok(LeaderRegion { region: state.region.clone(), term: state.term, delegate })
    }

    /// Refuses to add data to a region that this store leads, if disks are nearly full and `context` does not insist.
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

    /// While it is isolated, the store neither votes nor acknowledges entries.
    #[doc(hidden)]
    pub fn set_isolated(&self, is_isolated: bool) {
        self.shared.mailboxes.is_isolated.store(is_isolated, Ordering::Relaxed);
        self.shared.mailboxes.refuses_snapshots.store(is_isolated, Ordering::Relaxed);
    }

    /// Refuses snapshots until [`Raftstore::set_isolated`] decides.
    #[doc(hidden)]
    pub fn defer_snapshots(&self) {
        self.shared.mailboxes.refuses_snapshots.store(true, Ordering::Relaxed);
    }

    /// Whether this store's disk is nearly full.
    pub fn is_disk_low(&self) -> bool {
        self.shared.delegates.disks().is_low(self.store_id())
    }

    /// Notes whether this store's disk is nearly full; the others hear of it.
    pub fn note_disk(&self, is_low: bool) {
        self.shared.delegates.disks().note(self.store_id(), is_low);
    }

    /// Notes how many bytes of a nearly full disk may be used for snapshots that replace larger replicas. They use it
    /// up, so the node repeats this whenever it looks at the disk.
    #[doc(hidden)]
    pub fn note_room(&self, bytes: u64) {
        self.shared.delegates.disks().shrinking.set_room(bytes);
    }

    /// Estimates the replicas by which a full store, this or another, may free space. The node calls it every few
    /// seconds, on a thread that may wait.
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

    /// A view under the lease; `None` if there is no lease, or if the region changed meanwhile.
    fn leased_view(&self, delegate: &ReadDelegate, state: &Arc<DelegateState>) -> Option<E::View> {
        let left = delegate.lease_left(self.shared.clock.as_ref())?;
        let view = self.shared.engine.view();
        if !delegate.is_still(state) {
            return None;
        }
        if left < self.shared.config.lease() / 3 && delegate.ask_renewal() {
            let region = state.region.region_id();
            // If it is refused, the read after the lease's end asks the quorum.
            let _ = self.mailbox(region).offer(StoreMessage::RenewLease(region));
        }
        self.shared.metrics.lease_reads.inc();
        Some(view)
    }

    async fn ask_quorum(&self, region_id: RegionId) -> Result<u64, RegionError> {
        let (done, result) = oneshot::channel();
        let deadline = self.shared.clock.now() + self.shared.config.read_wait_max();
        let request = ReadRequest { region_id, deadline, done };
        self.mailbox(region_id).offer(StoreMessage::Read(request))?;
        result.await.unwrap_or_else(|_| Err(RegionError::stopping()))
    }

    /// Replicates a proposal's batch. Resolves when it is applied on this store, or its outcome is out of this store's
    /// hands. Dropping the future changes nothing: the proposal goes on, and keeps what it holds.
    ///
    /// # Errors
    /// [`RegionError::StaleCommand`] = it may or may not take effect; every other = it did not.
    pub fn propose(
        &self,
        mut proposal: Proposal,
    ) -> impl Future<Output = Result<(), RegionError>> + Send + use<E> + 'static {
        let held = std::mem::replace(&mut proposal.held, Box::new(()));
        let (waiter, result) = Waiter::new(held);
        let region = proposal.region_id;
        let taken = self.shared.mailboxes.offer_proposal(region, StoreMessage::Propose(proposal, waiter)).map(drop);
        async move {
            taken?;
            result.await.unwrap_or(Err(RegionError::StaleCommand))
        }
    }

    /// As [`Raftstore::propose`], and says where the time went. The proposal has its place in the order when this
    /// returns, but the raft loop is woken only when the future is polled or dropped: what is proposed before that can
    /// share its entry.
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
        let taken = self.shared.mailboxes.offer_proposal(proposal.region_id, StoreMessage::Propose(proposal, waiter));
        async move {
            drop(taken?);
            let (result, stopwatch) = result.await.map_err(|_| RegionError::StaleCommand)?;
            result.map(|()| stopwatch.stop(self.shared.clock.now()))
        }
    }

    /// Begins to give the leadership of `region` to `to`, or to the follower that is furthest.
    ///
    /// # Errors
    /// If this peer does not lead, nobody can take over, or the replica on `to` failed the consistency check.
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

    /// Splits a region. Resolves when this store has split it; the new regions' first leaders are on this store.
    ///
    /// # Errors
    /// [`RegionError::KeyNotInRegion`] for a key that is not strictly inside or not above the one before;
    /// [`RegionError::StaleCommand`] = it may or may not happen; every other = it did not.
    pub async fn split(&self, request: SplitRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.region_id).offer(StoreMessage::Split(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Changes a region's members. Resolves when this store has applied it; a joint change is left by itself
    /// afterwards.
    ///
    /// # Errors
    /// [`RegionError::MembersRefused`] with a reason; [`RegionError::StaleCommand`] = it may or may not happen; every
    /// other = it did not.
    pub async fn change_members(&self, request: MembersRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.region_id).offer(StoreMessage::ChangeMembers(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Progress of the peers of a region that this store leads.
    ///
    /// # Errors
    /// [`RegionError::NotLeader`], [`RegionError::RegionNotFound`], or the loop is too busy.
    pub async fn progress(&self, region: RegionId) -> Result<Vec<PeerProgress>, RegionError> {
        let (done, result) = oneshot::channel();
        self.mailbox(region).offer(StoreMessage::Progress { region, done })?;
        result.await.unwrap_or_else(|_| Err(RegionError::stopping()))
    }

    /// One region of this store.
    pub fn region(&self, region: RegionId) -> Option<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.get(region).ok().map(|delegate| delegate.status(now))
    }

    /// The region of this store whose range holds `key`, encoded as region bounds are.
    pub fn region_at(&self, key: &[u8]) -> Option<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.holding(key).map(|delegate| delegate.status(now))
    }

    /// Merges a region into its neighbour; this store leads the source and has a replica of the target. Resolves when
    /// both are one on this store. Until then, and while that is undecided, the source serves nobody.
    ///
    /// # Errors
    /// [`RegionError::MergeRefused`] with a reason, also if it was rolled back; [`RegionError::StaleCommand`] = it may
    /// or may not happen; every other = it did not.
    pub async fn merge(&self, request: MergeRequest) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(request.source).offer(StoreMessage::Merge(request, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// Corrects what is believed of a region's size, by somebody who has looked while it had `epoch`.
    pub fn correct_size(&self, region: RegionId, epoch: RegionEpoch, size: RegionSize) {
        if let Ok(delegate) = self.shared.delegates.get(region)
            && delegate.state().region.epoch().version == epoch.version
        {
            delegate.size().set(size);
        }
    }

    /// A region's load on this store, and the keys that it falls on, for whoever decides where to split it.
    pub fn with_load<T>(&self, region: RegionId, look: impl FnOnce(&RegionLoad) -> T) -> Option<T> {
        self.shared.delegates.get(region).ok().map(|delegate| look(delegate.load()))
    }

    /// Raises the safe point in the log of a region. Resolves when this store has applied it: then a quorum of the
    /// region's replicas has it on disk, and no later leader of the region is without it.
    ///
    /// # Errors
    /// [`RegionError::StaleCommand`] = it may or may not happen; every other = it did not.
    pub async fn raise_safe_point(&self, region: RegionId, number: u64) -> Result<(), RegionError> {
        let (waiter, result) = Waiter::new(Box::new(()));
        self.mailbox(region).offer(StoreMessage::RaiseSafePoint(region, number, waiter))?;
        result.await.unwrap_or(Err(RegionError::StaleCommand))
    }

    /// The store's safe point. To be looked at after a view was taken: what is missing from the view lies below it.
    pub fn safe_point(&self) -> u64 {
        self.shared.delegates.safe_point().get()
    }

    /// The cluster version as this store knows it, which says what may be written and sent.
    pub fn cluster_version(&self) -> &ClusterVersion {
        self.shared.delegates.cluster_version()
    }

    /// All regions of this store, by id.
    pub fn regions(&self) -> Vec<RegionStatus> {
        let now = self.shared.clock.now();
        self.shared.delegates.all().iter().map(|delegate| delegate.status(now)).collect()
    }

    /// Rises after a replica was added, or has changed its role, leader, range or members.
    #[doc(hidden)]
    pub fn state_changes(&self) -> u64 {
        self.shared.delegates.state_changes()
    }

    /// The regions that this store leads.
    pub fn leader_regions(&self) -> Vec<RegionId> {
        let leads = |status: &RegionStatus| status.state.role == Role::Leader;
        self.regions().iter().filter(|status| leads(status)).map(|status| status.state.region.region_id()).collect()
    }

    /// Settings.
    pub(crate) fn config(&self) -> &Config {
        &self.shared.config
    }

    /// The engine under the regions.
    pub fn engine(&self) -> &E {
        &self.shared.engine
    }

    /// Replication's metrics.
    pub fn metrics(&self) -> &Arc<RaftMetrics> {
        &self.shared.metrics
    }

    /// Stops every raft loop. What waits is answered `ServerIsBusy` or `StaleCommand`.
    pub fn stop(&self) {
        for mailbox in self.shared.mailboxes.all() {
            // A loop that has ended already needs no message.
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
