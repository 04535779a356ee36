//! What a node knows of the cluster while it leads placement, all of it read or begun under one term.
//! It is thrown away when the term ends, or when something that it decided could not be applied.

use std::sync::Arc;

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, BEGIN_AT_NEW_LEADERS_CLOCK};
use nokv_placement::changes::Changes;
use nokv_placement::clock::Allocator;
use nokv_placement::schedule::Scheduler;
use nokv_placement::state::State;
use nokv_proto::metapb::Store;
use nokv_proto::nokvpb::ConfirmationResponse;
use nokv_proto::version::Version;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;

use super::confirmation::terms_of;
use super::events::EventWatch;
use super::peer_ids::PeerIdPool;
use crate::placement::Placement;
use crate::placement::problems::census::Census;

/// The placement leader's view of the cluster, valid for one term.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) state: State,
    pub(crate) scheduler: Scheduler,
    /// Shared with the clock.
    pub(crate) allocator: Arc<Mutex<Allocator>>,
    pub(crate) census: Option<Census>,
    /// Of the stores' addresses, as of the last look at their health.
    pub(crate) stores_digest: u64,
    pub(crate) peer_ids: PeerIdPool,
    pub(super) events: EventWatch,
    /// True once it has begun or continued a history.
    pub(super) has_history: bool,
    /// The term since which this process has followed placement.
    pub(super) follows_since: Option<u64>,
    /// When the cluster is looked at next, in milliseconds.
    pub(crate) next_tick_ms: u64,
    /// The cluster version that has been applied. The state's own may still be lost with its batch.
    pub(crate) durable_version: Version,
    /// What the applied replication record says about commits.
    pub(super) durable_terms: ConfirmationResponse,
}

/// A store without a heartbeat for so long, in milliseconds, is replaced by a new one that comes from its address.
const REPLACED_AFTER_MS: u64 = 10_000;

impl LeaderState {
    /// The stores that a new one replaces: those that were at its address, if all of them are disconnected.
    pub(crate) fn replaced_by(&self, store: &Store, now_ms: u64) -> Vec<StoreId> {
        if self.state.store(StoreId(store.id)).is_some() {
            return Vec::new();
        }
        let there: Vec<StoreId> = self.state.stores_at(&store.address).collect();
        let are_disconnected = there.iter().all(|it| self.scheduler.heartbeat_age_ms(*it, now_ms) >= REPLACED_AFTER_MS);
        if are_disconnected { there } else { Vec::new() }
    }

    pub(crate) fn begin<E: Engine>(term: u64, state: State, placement: &Placement<E>) -> Self {
        let now_ms = placement.now_ms();
        let bound_ms = if failpoint::is_on(BEGIN_AT_NEW_LEADERS_CLOCK) { 0 } else { state.timestamp_bound_ms() };
        let bound_ms = bound_ms.max(placement.inner.options.timestamps_from_ms);
        let allocator = Arc::new(Mutex::new(Allocator::starting_at(bound_ms, placement.reading())));
        let scheduler = Scheduler::new(now_ms, (placement.inner.machine.draw)());
        let durable_version = state.cluster_version();
        let durable_terms = terms_of(state.replication());
        let events = EventWatch::new(Changes::since(&state, placement.raftstore().store_id(), term));
        Self {
            term,
            events,
            has_history: false,
            follows_since: None,
            census: None,
            stores_digest: 0,
            state,
            scheduler,
            allocator,
            peer_ids: PeerIdPool::default(),
            next_tick_ms: now_ms,
            durable_version,
            durable_terms,
        }
    }
}
