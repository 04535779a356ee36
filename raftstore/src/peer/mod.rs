//! A peer is one replica of one region: a raft-rs `RawNode` and the requests that wait on it. A peer neither writes to
//! disk nor sends messages. Each call receives its input and the current time, and `collect` and `persisted` return
//! what the caller must write, send and apply.
//!
//! State with its own invariants is kept in a separate type, such as `Proposals`, `Reads` or `WrittenState`.
//!
//! Each operation has its own file. A write passes through `propose`, `ready` and `applied`, a read without a lease
//! through `read`, and an incoming Raft message through `step`.
//!
//! # Rules for using raft-rs 0.7
//!
//! raft-rs trusts its caller, and panics or responds incorrectly if one of these rules is broken.
//!
//! - The leader creates a new ReadIndex context for each attempt. With a reused context, a late heartbeat response
//!   confirms a later read. Each waiter has a deadline, because a leader that has not committed in its term drops the
//!   request silently.
//! - Entries, hard state, snapshot metadata and region state are written in one synced batch. A partly written follower
//!   would panic at every start.
//! - Regions start with a term and an index above 0, because pre-vote panics at term 0.
//! - Persistence notifications are neither skipped nor reordered, because an election with unpersisted entries panics.
//! - The distance between the commit index and the applied index is bounded, because an election loads all unapplied
//!   entries into memory.
//! - An append whose entries do not follow the entry that it names is neither sent nor accepted. With `batch_append`,
//!   raft-rs can build such an append, and the follower would acknowledge entries that it lacks. Appends are also split
//!   to a maximum size (`parts.rs`).
//! - A membership change is written together with the commit index. Otherwise a restarted peer could campaign with a
//!   membership that is several changes old, whose majorities need not overlap the current majorities. The peer acts on
//!   the change only after its own disk has that commit index (`vouch.rs`).
//! - After a split, the parent's commit index is written before the log of a new region. Otherwise a crash could leave
//!   a log whose origin nothing explains. No message removes a replica that has committed entries to apply.
//! - A store sends a tombstone only to a peer that was not a member when the local peer was removed. Otherwise a
//!   lagging member would drop entries that it has acknowledged.
//! - A replica that receives no messages asks the members whether it was removed, because a learner never campaigns.
//! - The peer id, epoch and region of a message are checked first. A late response to a removed peer would corrupt the
//!   progress of its successor.
//! - A follower that has heard from its leader within the election timeout ignores responses of a later term. raft-rs
//!   would adopt the term and forget the leader, and the follower could then vote during the leader's lease.
//! - A peer that has the whole log is taken out of the probing state, which never ends in an idle region.
//! - A proposal that raft-rs drops becomes a retryable error, so that the caller does not wait for its deadline.

mod applied;
mod apply_progress;
mod catch_up;
mod commit_merge;
mod compact;
mod deferred;
mod delayed_apply;
mod destroy;
mod election_timer;
mod freeze;
mod heard;
mod hibernate;
mod incoming_snapshot;
mod members;
mod merge;
mod observe;
mod parts;
mod prepare_merge;
mod progress;
mod proposals;
mod propose;
mod read;
mod reads;
mod ready;
mod rollback_merge;
mod room;
mod round_trip;
mod safe_point;
mod senders;
mod snapshot;
mod split;
mod step;
mod stray;
mod tick;
mod transfer;
mod vouch;
mod window;
mod written_state;

use std::sync::Arc;

use nokv_proto::metapb;
use nokv_transport::RegionId;
use raft::{Config as RaftConfig, RawNode, ReadOnlyOption};

use crate::lease::Lease;
use crate::log_storage::LogStorage;
use crate::low_disks::LowDisks;
use crate::marks::MarksTable;
use crate::peer_context::PeerContext;
use crate::read_delegate::{DelegateState, ReadDelegate, Role};
use crate::records::ApplyRecord;
use crate::region::Logged;
use crate::write_pressures::WritePressures;
use crate::{ClusterVersion, Config, MonotonicTime, RegionError, RegionExt, SafePoint, StoreError};

use apply_progress::ApplyProgress;
use election_timer::ElectionTimer;
use incoming_snapshot::IncomingSnapshot;
use proposals::Proposals;
use reads::Reads;
use senders::Senders;
use written_state::WrittenState;

pub use deferred::JOIN_APPENDS_ACROSS_GAPS;
pub use members::tombstone_message;
pub use ready::is_first_contact;
pub use rollback_merge::TargetSeen;
pub use step::Addressed;
pub(crate) use stray::STRAY_TICKS;

/// A replica.
///
/// Invariant: the delegate has a lease only while this peer is the leader and has applied an entry of its own term. The
/// types of the fields state and assert their own invariants.
pub struct Peer {
    config: Arc<Config>,
    region: Arc<metapb::Region>,
    me: metapb::Peer,
    raw: RawNode<LogStorage>,
    delegate: Arc<ReadDelegate>,
    lease: Lease,
    proposals: Proposals,
    round_trip: round_trip::RoundTrip,
    reads: Reads,
    apply: ApplyProgress,
    delayed: delayed_apply::DelayedApply,
    written: WrittenState,
    election: ElectionTimer,
    handover: transfer::Handover,
    senders: Senders,
    /// The number of ticks since this peer last knew a leader.
    leaderless_ticks: usize,
    /// The last log index at the previous tick.
    last_index_at_tick: u64,
    incoming: IncomingSnapshot,
    shelf: snapshot::Shelf,
    offers: room::Offers,
    inactivity: heard::Inactivity,
    deferred: deferred::Deferred,
    windows: window::Windows,
    catch_up: catch_up::CatchUp,
    hibernation: hibernate::Hibernation,
    merging: merge::Merging,
    removing: Option<destroy::Removing>,
    /// A removal that began while the peer was frozen. It takes effect if the peer is unfrozen.
    removal_after_freeze: Option<destroy::Removing>,
    /// The time of the current loop iteration.
    now: MonotonicTime,
    /// The store's safe point: a snapshot may raise it.
    safe_point: SafePoint,
    marks: MarksTable,
    cluster_version: ClusterVersion,
    disks: Arc<LowDisks>,
    pressures: Arc<WritePressures>,
    logger: slog::Logger,
}

impl Peer {
    /// Loads a replica from its state on disk.
    ///
    /// # Errors
    /// If the stored records are inconsistent.
    pub fn load(
        context: &PeerContext,
        region: metapb::Region,
        apply: &ApplyRecord,
        now: MonotonicTime,
    ) -> Result<Self, StoreError> {
        let id = region.region_id();
        let me = *region
            .peer_on(context.delegates.store())
            .ok_or(StoreError::Unreadable { region: id, what: "its member list (this store is not in it)" })?;
        let mut peer = Self::build(context, region, me, apply, now)?;
        context.delegates.insert(id, peer.delegate.clone());
        if context.delegates.retirements().bars(id, me.id) {
            peer.retire();
        }
        Ok(peer)
    }

    /// Creates an uninitialized replica, which knows only its own id and waits for its first snapshot. The replica is
    /// not visible to request threads.
    ///
    /// # Errors
    /// If the Raft state that was stored earlier for the region cannot be read.
    pub fn create(
        context: &PeerContext,
        region: RegionId,
        me: metapb::Peer,
        now: MonotonicTime,
    ) -> Result<Self, StoreError> {
        let region = metapb::Region { id: region.0, ..metapb::Region::default() };
        Self::build(context, region, me, &ApplyRecord::default(), now)
    }

    fn build(
        context: &PeerContext,
        region: metapb::Region,
        me: metapb::Peer,
        apply: &ApplyRecord,
        now: MonotonicTime,
    ) -> Result<Self, StoreError> {
        let (config, id) = (context.config.clone(), region.region_id());
        let storage = LogStorage::load(context.log.clone(), &region, apply)?;
        let mut storage = storage.cached_within(context.delegates.cached_bytes().clone());
        storage.allow_reads(0);
        let fault = |error: raft::Error| StoreError::Raft { region: id, reason: error.to_string() };
        let logger = context.logger.new(slog::o!("region" => Logged(id), "peer" => me.id));
        let raw = RawNode::new(&raft_config(&config, me.id, apply.applied_index), storage, &logger).map_err(fault)?;
        let hard_state = raw.raft.hard_state();
        let region = Arc::new(region);
        let term = hard_state.term;
        let state = DelegateState { region: region.clone(), peer: me, role: Role::Follower, term, leader: None };
        let delegate = ReadDelegate::new(context.slot, state).with_wall_lead(context.wall_lead.clone());
        let delegate = Arc::new(delegate.reporting_to(&context.delegates));
        delegate.set_progress(apply.applied_index, hard_state.commit, raw.raft.raft_log.last_index());
        Ok(Self {
            apply: ApplyProgress::new(apply),
            written: WrittenState::new(&hard_state, raw.raft.raft_log.last_index()),
            election: ElectionTimer::new(&config, me.id, term, now),
            config,
            region,
            me,
            raw,
            delegate,
            lease: Lease::default(),
            proposals: Proposals::default(),
            round_trip: round_trip::RoundTrip::default(),
            reads: Reads::default(),
            delayed: delayed_apply::DelayedApply::default(),
            handover: transfer::Handover::default(),
            senders: Senders::default(),
            leaderless_ticks: 0,
            last_index_at_tick: 0,
            incoming: IncomingSnapshot::default(),
            shelf: snapshot::Shelf::default(),
            offers: room::Offers::default(),
            inactivity: heard::Inactivity::default(),
            deferred: deferred::Deferred::default(),
            windows: window::Windows::default(),
            catch_up: catch_up::CatchUp::new(context.delegates.catch_up_bytes().clone()),
            hibernation: hibernate::Hibernation::default(),
            merging: merge::Merging::default(),
            removing: None,
            removal_after_freeze: None,
            now,
            safe_point: context.delegates.safe_point().clone(),
            marks: context.delegates.marks().clone(),
            cluster_version: context.delegates.cluster_version().clone(),
            disks: context.delegates.disks().clone(),
            pressures: context.delegates.pressures.clone(),
            logger,
        })
    }

    /// The region's id.
    pub fn region_id(&self) -> RegionId {
        self.region.region_id()
    }

    /// The region metadata that this peer has applied.
    pub fn region(&self) -> &Arc<metapb::Region> {
        &self.region
    }

    /// This store's peer.
    pub fn me(&self) -> &metapb::Peer {
        &self.me
    }

    /// The delegate that request threads use.
    pub fn delegate(&self) -> &Arc<ReadDelegate> {
        &self.delegate
    }

    /// Whether this peer is the Raft leader and is not being removed.
    pub fn leads(&self) -> bool {
        self.raw.raft.state == raft::StateRole::Leader && self.removing.is_none()
    }

    /// The newest epoch that this peer has applied or, while it waits for its first snapshot, received in a message.
    fn newest_epoch(&self) -> metapb::RegionEpoch {
        if self.has_data() { self.region.epoch() } else { self.senders.epoch() }
    }

    /// The Raft term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Whether this peer is the leader, has applied an entry of its term, and is not frozen by a merge.
    pub(crate) fn is_serving(&self) -> bool {
        self.leads() && self.caught_up_with_term() && self.merging_into().is_none()
    }

    /// Whether the replica is being removed, merged, or replaced by a snapshot.
    pub(crate) fn is_changing(&self) -> bool {
        self.removing.is_some() || self.is_merging() || self.incoming.is_there()
    }

    /// Whether this peer has applied an entry of the current term, and therefore all entries of earlier terms.
    fn caught_up_with_term(&self) -> bool {
        self.apply.term() == self.term()
    }

    /// The leader known to Raft, if any.
    fn leader(&self) -> Option<metapb::Peer> {
        self.region.peer(nokv_transport::PeerId(self.raw.raft.leader_id)).copied()
    }

    fn not_leader(&self) -> RegionError {
        let leader = self.leader().filter(|leader| leader.id != self.me.id);
        RegionError::NotLeader { region: self.region_id(), leader }
    }

    fn epoch_not_match(&self) -> RegionError {
        RegionError::EpochNotMatch { current: vec![self.region.as_ref().clone()] }
    }

    /// Checks the preconditions of an admin command: this peer is the leader, the region is not being merged, and
    /// `epoch` is the current epoch.
    fn check_admin(&mut self, epoch: metapb::RegionEpoch) -> Result<(), RegionError> {
        self.observe();
        if !self.leads() {
            return Err(self.not_leader());
        }
        self.check_not_merging()?;
        if epoch == self.region.epoch() { Ok(()) } else { Err(self.epoch_not_match()) }
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer")
            .field("region", &self.region.id)
            .field("peer", &self.me.id)
            .field("term", &self.term())
            .field("applied", &self.apply.index())
            .finish_non_exhaustive()
    }
}

fn raft_config(config: &Config, id: u64, applied: u64) -> RaftConfig {
    RaftConfig {
        id,
        applied,
        election_tick: config.election_ticks_min,
        min_election_tick: config.election_ticks_min,
        max_election_tick: config.election_ticks_max,
        heartbeat_tick: config.heartbeat_ticks,
        pre_vote: true,
        check_quorum: true,
        batch_append: true,
        // Followers learn of a commit with the next append or heart-beat; see `Peer::broadcast_commits_until`.
        skip_bcast_commit: true,
        read_only_option: ReadOnlyOption::Safe,
        max_size_per_msg: config.message_bytes_max,
        max_inflight_msgs: config.inflight_messages_max,
        max_uncommitted_size: config.uncommitted_bytes_max,
        max_committed_size_per_ready: config.committed_bytes_max,
        priority: 0,
    }
}
