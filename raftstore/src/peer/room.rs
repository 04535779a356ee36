//! A follower whose disk is nearly full gets no entries and no snapshot as long as the others make a majority: it would
//! be written to until it ends, and could not even start again. It catches up once it has room, or as far
//! as its reserve allows once it is needed. It also takes a snapshot that is smaller than its replica (`shrinking.rs`).

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_proto::metapb::{Peer as Member, PeerRole};
use nokv_transport::{PeerId, StoreId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType, Snapshot};

use super::Peer;
use crate::RegionExt as _;
use crate::shrinking::SHRINKS;

/// Ticks from the end of one offer to the next: a store that is busy with other snapshots refuses it.
const OFFER_PAUSE_TICKS: usize = 50;

/// A leader's offers of snapshots that free space.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// By member: the estimate below which it welcomes one.
    welcome_below: BTreeMap<u64, u64>,
    pause_ticks: usize,
}

impl Offers {
    /// Takes in what [`Peer::welcome`] has put into a response to a heartbeat.
    pub(super) fn note_welcome(&mut self, member: u64, context: &[u8]) {
        match context.try_into() {
            Ok(bytes) => self.welcome_below.insert(member, u64::from_le_bytes(bytes)),
            Err(_) => self.welcome_below.remove(&member),
        };
    }
}

impl Peer {
    /// Whether `message` brings entries to a store that has no room for them, and can do without.
    pub(super) fn spares_disk(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty() && self.is_spared(message.to)
    }

    /// Whether `message` brings entries that were committed without this replica, and that its disk has no room for.
    pub(super) fn overfills_disk(&self, message: &Message) -> bool {
        /// An entry is written to the Raft log, to the engine's log and to a table.
        const COPIES: u64 = 3;
        let bytes = || message.entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>() * COPIES;
        self.disks.any()
            && message.commit > message.index
            && !self.disks.admits_backlog(StoreId(self.me.store_id), bytes())
    }

    /// Whether the store of `member` has no room, and the region can do without it.
    pub(super) fn is_spared(&self, member: u64) -> bool {
        self.disks.any()
            && self.region.peer(PeerId(member)).is_some_and(|to| self.disks.is_low(StoreId(to.store_id)))
            && self.has_majority_with_room()
    }

    /// What a follower on a full disk tells its leader: the estimate below which it welcomes a snapshot.
    pub(super) fn welcome(&self) -> Option<Bytes> {
        if !self.disks.is_low(StoreId(self.me.store_id)) || self.incoming.is_there() {
            return None;
        }
        Some(Bytes::copy_from_slice(&self.disks.shrinking.welcome_below(self.region_id())?.to_le_bytes()))
    }

    /// The spared members that would free space by a snapshot, and may be offered one now.
    pub(super) fn shrinkable(&self) -> impl Iterator<Item = u64> {
        let is_due = move |(member, below): &(&u64, &u64)| {
            let lags = self.raw.raft.prs().get(**member).is_some_and(|it| {
                it.state != ProgressState::Snapshot && it.matched < self.apply.index() && self.is_heard(**member, it)
            });
            let is_smaller = || self.disks.shrinking.bytes(self.region_id()).is_some_and(|bytes| bytes < **below);
            self.offers.pause_ticks == 0 && self.leads() && lags && self.is_spared(**member) && is_smaller()
        };
        self.offers.welcome_below.iter().filter(is_due).map(|(member, _)| *member)
    }

    /// Sends them the snapshot, if one could be made. raft would not while its log has the entries that they lack, but
    /// a follower may be sent committed state at any time.
    pub(super) fn offer_smaller(&mut self, snapshot: Option<&Snapshot>) {
        for to in self.shrinkable().collect::<Vec<_>>() {
            self.offers.pause_ticks = OFFER_PAUSE_TICKS;
            let (from, term) = (self.me.id, self.term());
            let (Some(snapshot), Some(progress)) = (snapshot, self.raw.raft.mut_prs().get_mut(to)) else { continue };
            progress.become_snapshot(snapshot.get_metadata().index);
            let mut message = Message { from, to, term, context: Bytes::from_static(SHRINKS), ..Message::default() };
            message.set_msg_type(MessageType::MsgSnapshot);
            message.set_snapshot(snapshot.clone());
            self.raw.raft.msgs.push(message);
        }
    }

    /// Counts a tick of the pause between offers.
    pub(super) fn tick_offers(&mut self) {
        if self.offers.pause_ticks > 0 && !self.is_sending_snapshot() {
            self.offers.pause_ticks -= 1;
        }
    }

    /// Publishes whether data can be added to the region: a member that is not heard of does not count.
    pub(super) fn publish_room(&self) {
        self.delegate.set_short_of_room(self.disks.any() && self.leads() && !self.has_majority_with_room());
    }

    fn has_majority_with_room(&self) -> bool {
        let has_room = |member: &&Member| {
            let is_heard = || self.raw.raft.prs().get(member.id).is_some_and(|it| self.is_heard(member.id, it));
            !self.disks.is_low(StoreId(member.store_id)) && (member.id == self.me.id || is_heard())
        };
        let voters = self.region.peers.iter().filter(|member| member.role() != PeerRole::Learner);
        voters.clone().filter(has_room).count() * 2 > voters.count()
    }
}
