//! A follower whose disk is nearly full gets no entries and no snapshot as long as the others make a majority: it would
//! be written to until it ends, and could not even start again. It catches up once it has room.

use nokv_proto::metapb::{Peer as Member, PeerRole};
use nokv_transport::{PeerId, StoreId};
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use crate::RegionExt as _;

impl Peer {
    /// Whether `message` brings entries to a store that has no room for them, and can do without.
    pub(super) fn spares_disk(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty() && self.is_spared(message.to)
    }

    /// Whether the store of `member` has no room, and the region can do without it.
    pub(super) fn is_spared(&self, member: u64) -> bool {
        self.disks.any()
            && self.region.peer(PeerId(member)).is_some_and(|to| self.disks.is_low(StoreId(to.store_id)))
            && self.has_majority_with_room()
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
