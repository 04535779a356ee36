//! A peer that has long been out of touch with its group is stray: the group may have left all stores that it knows.
//! It asks other stores, which the node finds through placement. Only their answers can end it.

use nokv_proto::metapb::Peer as Member;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::StoreId;

use super::Peer;
use crate::RegionExt;

/// Ticks out of touch after which a peer is stray. It has asked the members that it knows by then.
pub(crate) const STRAY_TICKS: usize = 200;

impl Peer {
    /// A tick of an active peer. Both signs are needed: a learner never forgets its leader, and removed voters can keep
    /// asking each other for votes.
    pub(super) fn tick_stray(&mut self) {
        self.leaderless_ticks = if self.raw.raft.leader_id == 0 { self.leaderless_ticks + 1 } else { 0 };
        let ticks = self.leaderless_ticks.max(self.senders.quiet_ticks());
        self.delegate.set_stray(ticks >= STRAY_TICKS && !self.leads());
    }

    /// [`Peer::doubts`] to any stores.
    ///
    /// Where it knows no member, it writes to its own id. Ids only rise, so the peers that joined after it answer, and
    /// so do their tombstones. Tombstones of earlier peers do not: they may be from before a recovery that has brought
    /// the region back. A member that it knows must get its true id, or it would take the message for its successor's.
    pub(crate) fn doubts_to(&self, stores: &[StoreId]) -> Vec<(StoreId, RaftMessage)> {
        if !self.has_data() || self.removing.is_some() {
            return Vec::new();
        }
        let question = |store: StoreId| {
            let unknown = Member { id: self.me.id, store_id: store.0, ..Member::default() };
            (store, self.envelope(self.region.peer_on(store).copied().unwrap_or(unknown)))
        };
        stores.iter().copied().filter(|store| store.0 != self.me.store_id).map(question).collect()
    }
}
