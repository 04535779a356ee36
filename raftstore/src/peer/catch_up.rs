//! A leader reads entries from disk for a follower only when that follower responds, and within the store's limit.
//! A follower for which there is no room is tried again with its next response to a heartbeat.

use nokv_engine::failpoint;
use nokv_transport::{PeerId, StoreId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use crate::catch_up::{CatchUpBytes, Charge};
use crate::{RegionExt as _, StoreError};

/// A planted bug: every region sends as much as raft allows.
const WITHOUT_LIMIT: &str = "catch up without a limit";
/// Raft repeats a probe with every heartbeat. Above this part of the limit, the first one is probably just queued.
const REPEATS_DIVISOR: usize = 16;

/// The appends of one leader that count towards the store's limit.
#[derive(Debug)]
pub(super) struct CatchUp {
    all: CatchUpBytes,
    sent: Vec<Sent>,
}

#[derive(Debug)]
struct Sent {
    to: u64,
    last_index: u64,
    /// Until it counts as lost.
    ticks_left: usize,
    _charge: Charge,
}

impl CatchUp {
    pub(super) fn new(all: CatchUpBytes) -> Self {
        Self { all, sent: Vec::new() }
    }

    pub(super) fn tick(&mut self) {
        self.sent.retain_mut(|sent| {
            sent.ticks_left = sent.ticks_left.saturating_sub(1);
            sent.ticks_left > 0
        });
    }
}

impl Peer {
    /// Takes in a follower's response to an append or a heartbeat.
    pub(super) fn step_response(&mut self, message: Message) -> Result<(), StoreError> {
        let to = message.from;
        if message.get_msg_type() == MessageType::MsgAppendResponse {
            self.catch_up.sent.retain(|sent| sent.to != to || (!message.reject && sent.last_index > message.index));
        }
        let Some((store, room)) = self.room_to_catch_up(to) else { return self.step_raft(message) };
        self.raw.mut_store().allow_reads(if failpoint::is_on(WITHOUT_LIMIT) { usize::MAX } else { room });
        let stepped = self.step_raft(message);
        let ticks_left = self.config.election_ticks_max;
        for (last_index, bytes) in self.raw.mut_store().end_reads() {
            let charge = self.catch_up.all.charge(store, bytes);
            self.catch_up.sent.push(Sent { to, last_index, ticks_left, _charge: charge });
        }
        stepped
    }

    /// The store of a follower that may lack entries from disk, and the bytes that it may be sent.
    fn room_to_catch_up(&self, follower: u64) -> Option<(StoreId, usize)> {
        let progress = self.raw.raft.prs().get(follower)?;
        if progress.matched + 1 >= self.raw.store().first_cached() {
            return None;
        }
        let store = StoreId(self.region.peer(PeerId(follower))?.store_id);
        let repeats = progress.state == ProgressState::Probe && self.catch_up.sent.iter().any(|it| it.to == follower);
        let bytes_max = self.config.catch_up_bytes_max() / if repeats { REPEATS_DIVISOR } else { 1 };
        Some((store, self.catch_up.all.room(store, bytes_max)))
    }
}
