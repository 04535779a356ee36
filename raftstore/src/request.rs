//! The requests to a region's leader (writes, reads, splits and membership changes), and the waiters for their results.
//! The merge request is defined in `merge`, with the other messages between the two regions of a merge.

use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use nokv_engine::WriteBatch;
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use nokv_transport::{PeerId, RegionId, StoreId};
use raft::ProgressState;

use crate::write_times::Stopwatch;
use crate::{MonotonicTime, Pipelined, RegionError};

/// A write to replicate, with the term and the epoch of the read view from which it was computed.
pub struct Proposal {
    /// The region.
    pub region_id: RegionId,
    /// The term of the view. The proposal is rejected if the term has changed.
    pub term: u64,
    /// The epoch of the view. The proposal is rejected if `version` has changed when it is proposed or applied.
    pub epoch: RegionEpoch,
    /// The mutations to apply.
    pub batch: WriteBatch,
    /// Guards such as latches and in-memory locks. The guards are dropped once the write's result is known, and before
    /// the caller receives that result.
    pub held: Box<dyn Send>,
}

impl std::fmt::Debug for Proposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proposal")
            .field("region_id", &self.region_id)
            .field("term", &self.term)
            .field("epoch", &self.epoch)
            .field("bytes", &self.batch.encoded_bytes())
            .finish_non_exhaustive()
    }
}

/// A request to split a region.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitRequest {
    /// The region.
    pub region_id: RegionId,
    /// The expected epoch. The request is rejected if the epoch has changed.
    pub epoch: RegionEpoch,
    /// The new regions, in key order. The original region keeps the range before the first new region.
    pub new: Vec<NewRegion>,
}

/// A region that a split creates.
#[derive(Clone, Debug, PartialEq)]
pub struct NewRegion {
    /// The region id, which must not have been used before.
    pub id: RegionId,
    /// The start key, in the encoding of region boundaries.
    pub start_key: Bytes,
    /// The peer ids, in the order of the parent's peers. They must not have been used before.
    pub peer_ids: Vec<PeerId>,
}

/// A request to change a region's membership.
#[derive(Clone, Debug, PartialEq)]
pub struct MembersRequest {
    /// The region.
    pub region_id: RegionId,
    /// The expected epoch. The request is rejected if the epoch has changed.
    pub epoch: RegionEpoch,
    /// The changes. A single change is made directly. Several changes are made atomically, by joint consensus.
    pub changes: Vec<MemberChange>,
    /// Makes the change even if the live peers would no longer form a quorum, or if a new voter has no data yet.
    pub forced: bool,
}

impl MembersRequest {
    /// Returns the demotion that must precede this request, if the request removes a voter from a region with an even
    /// number of voters.
    ///
    /// A removed peer no longer responds to vote requests, but peers that do not know that the removal is committed
    /// still count it as a voter. Those peers cannot elect a leader after one more failure, or at all if there were two
    /// voters. A demoted peer still responds to their vote requests, so demoting first avoids this.
    #[doc(hidden)]
    pub fn demotion_before(&self, region: &Region) -> Option<Self> {
        let [MemberChange::Remove(peer)] = self.changes[..] else { return None };
        let mut voters = region.peers.iter().filter(|member| member.role() == PeerRole::Voter);
        let is_needed = voters.clone().count().is_multiple_of(2) && voters.any(|member| member.id == peer.0);
        is_needed.then(|| Self { changes: vec![MemberChange::Demote(peer)], ..self.clone() })
    }
}

/// A change of one member.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberChange {
    /// Adds a learner, which receives the log but does not vote. The peer id must not have been used before.
    AddLearner {
        /// The store of the new peer. It must not have a peer of the region.
        store: StoreId,
        /// The id of the new peer.
        peer: PeerId,
    },
    /// Promotes a learner that has caught up. With `forced`, it can also add a new peer as a voter.
    AddVoter {
        /// The peer's store.
        store: StoreId,
        /// The peer's id.
        peer: PeerId,
    },
    /// A voter becomes a learner.
    Demote(PeerId),
    /// Removes a member. In a request with several changes, only learners can be removed.
    Remove(PeerId),
}

/// The replication progress of one peer, as known to the leader.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerProgress {
    /// The peer.
    pub peer: Peer,
    /// The last index that is known to be replicated to the peer.
    pub matched_index: u64,
    /// The replication state: probe, replicate or snapshot.
    pub state: ProgressState,
    /// Whether the leader has recently received a message from the peer.
    pub active: bool,
    /// The approximate time since the peer's last message, or since the leader's election if that is shorter.
    /// A learner that waits for a snapshot also counts as inactive while snapshots cannot connect to its store.
    pub inactive_for: Duration,
}

/// The callback that delivers a proposal's result to the caller.
pub struct Waiter {
    pub(crate) pipelined: Option<Box<dyn Pipelined>>,
    held: Box<dyn Send>,
    done: Done,
}

/// The result of a proposal, and the stopwatch that has timed its stages.
type TimedOutcome = (Result<(), RegionError>, Stopwatch);

enum Done {
    Plain(oneshot::Sender<Result<(), RegionError>>),
    Timed(oneshot::Sender<TimedOutcome>, Stopwatch),
}

impl Waiter {
    /// Creates a waiter and the receiver for its result. `held` is dropped just before the result is sent.
    pub fn new(held: Box<dyn Send>) -> (Self, oneshot::Receiver<Result<(), RegionError>>) {
        let (done, receiver) = oneshot::channel();
        (Self { held, pipelined: None, done: Done::Plain(done) }, receiver)
    }

    /// Like [`Waiter::new`], but also times the stages of a write that is proposed at `now`.
    pub(crate) fn timed(held: Box<dyn Send>, now: MonotonicTime) -> (Self, oneshot::Receiver<TimedOutcome>) {
        let (done, receiver) = oneshot::channel();
        (Self { held, pipelined: None, done: Done::Timed(done, Stopwatch::start(now)) }, receiver)
    }

    pub(crate) fn stopwatch(&mut self) -> Option<&mut Stopwatch> {
        match &mut self.done {
            Done::Plain(_) => None,
            Done::Timed(_, stopwatch) => Some(stopwatch),
        }
    }

    /// See [`Pipelined::may_append`].
    pub(crate) fn may_append(&self) -> bool {
        self.pipelined.as_ref().is_none_or(|pipelined| pipelined.may_append())
    }

    /// Sends the result. The result is discarded if the receiver was dropped.
    pub fn notify(mut self, result: Result<(), RegionError>) {
        if let (Some(pipelined), Ok(())) = (&mut self.pipelined, &result) {
            pipelined.applied();
        }
        drop((self.pipelined, self.held));
        match self.done {
            Done::Plain(done) => drop(done.send(result)),
            Done::Timed(done, stopwatch) => drop(done.send((result, stopwatch))),
        }
    }
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiter").finish_non_exhaustive()
    }
}

/// A read that needs a quorum to confirm the leadership (ReadIndex).
#[derive(Debug)]
pub struct ReadRequest {
    /// The region.
    pub region_id: RegionId,
    /// The time after which the read fails instead of being retried.
    pub deadline: MonotonicTime,
    /// Receives the term in which a view may now be taken.
    pub done: oneshot::Sender<Result<u64, RegionError>>,
}
