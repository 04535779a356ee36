//! The requests that a region's leader is given: a write, a read, a split, a change of members; and who waits for them.
//! (That of a merge is in `merge`, beside what else travels between its two regions.)

use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use nokv_engine::WriteBatch;
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use nokv_transport::{PeerId, RegionId, StoreId};
use raft::ProgressState;

use crate::write_times::Stopwatch;
use crate::{MonotonicTime, Pipelined, RegionError};

/// A write to be replicated, as decided under `term` and `epoch` of the view that it was made from.
pub struct Proposal {
    /// The region.
    pub region_id: RegionId,
    /// Term of the view. Refused if it has moved.
    pub term: u64,
    /// Epoch of the view. Refused if its version has moved, now or when applied.
    pub epoch: RegionEpoch,
    /// The effects.
    pub batch: WriteBatch,
    /// Dropped as soon as the write's outcome is known and before the waiter is notified: in-memory locks, latches.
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

/// A region is to become several.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitRequest {
    /// The region.
    pub region_id: RegionId,
    /// Its epoch; refused if it has moved.
    pub epoch: RegionEpoch,
    /// The new regions, from left to right; the region itself keeps what is left of the first.
    pub new: Vec<NewRegion>,
}

/// A region to come.
#[derive(Clone, Debug, PartialEq)]
pub struct NewRegion {
    /// Its id, never used before.
    pub id: RegionId,
    /// Its first key, as region bounds are encoded.
    pub start_key: Bytes,
    /// The ids of its peers, never used before, in the order of the parent's members.
    pub peer_ids: Vec<PeerId>,
}

/// A region is to get other members.
#[derive(Clone, Debug, PartialEq)]
pub struct MembersRequest {
    /// The region.
    pub region_id: RegionId,
    /// Its epoch; refused if it has moved.
    pub epoch: RegionEpoch,
    /// One change is made at once; several are made together, by joint consensus.
    pub changes: Vec<MemberChange>,
    /// Do it even if that loses the quorum of those that are known to be up, or adds a voter that has nothing yet.
    pub forced: bool,
}

impl MembersRequest {
    /// The change that has to come first, if this one removes one of an even number of voters of `region`.
    ///
    /// A removed peer votes no more. Those who stay and have not learned of the commit still count it, and with one
    /// more failure, or none if there were two voters, cannot elect a leader. A learner still answers them.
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
    /// A new peer, with an id never used before, that gets everything and decides nothing.
    AddLearner {
        /// Its store, which has no peer of the region.
        store: StoreId,
        /// Its id.
        peer: PeerId,
    },
    /// A learner that has caught up becomes a voter. (With `forced`, also a peer that is no member yet.)
    AddVoter {
        /// Its store.
        store: StoreId,
        /// Its id.
        peer: PeerId,
    },
    /// A voter becomes a learner.
    Demote(PeerId),
    /// A member goes. Among several changes, only learners go.
    Remove(PeerId),
}

/// Progress of one peer of a region, as its leader knows.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerProgress {
    /// The peer.
    pub peer: Peer,
    /// The last entry that it is known to have.
    pub matched_index: u64,
    /// State of replication to it: by probes, the log, or a snapshot.
    pub state: ProgressState,
    /// It was heard of lately: it can be counted on.
    pub active: bool,
    /// Time since its last message, about; at most since its leader was elected.
    pub inactive_for: Duration,
}

/// Somebody who waits for a proposal's outcome.
pub struct Waiter {
    pub(crate) pipelined: Option<Box<dyn Pipelined>>,
    held: Box<dyn Send>,
    done: Done,
}

/// The outcome of a proposal that is timed.
type TimedOutcome = (Result<(), RegionError>, Stopwatch);

enum Done {
    Plain(oneshot::Sender<Result<(), RegionError>>),
    Timed(oneshot::Sender<TimedOutcome>, Stopwatch),
}

impl Waiter {
    /// A waiter, and what it waits on. `held` is dropped just before it is notified.
    pub fn new(held: Box<dyn Send>) -> (Self, oneshot::Receiver<Result<(), RegionError>>) {
        let (done, receiver) = oneshot::channel();
        (Self { held, pipelined: None, done: Done::Plain(done) }, receiver)
    }

    /// The same for a write that is proposed `now`, and whose stages are timed.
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

    /// Sends the result. That nobody listens any more is fine.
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

/// A read that needs the quorum's word.
#[derive(Debug)]
pub struct ReadRequest {
    /// The region.
    pub region_id: RegionId,
    /// Time after which it is not answered with success.
    pub deadline: MonotonicTime,
    /// Receives the term in which a view may now be taken.
    pub done: oneshot::Sender<Result<u64, RegionError>>,
}
