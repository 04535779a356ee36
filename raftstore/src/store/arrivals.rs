//! Dispatches messages from other stores by their `RaftMessage` envelope. The recipient is an existing peer, a peer
//! that was removed from this store, or a peer that does not exist yet and that the message may create.

use nokv_proto::metapb::{Peer as Member, RegionEpoch};
use nokv_proto::raft_serverpb::{ExtraMessageType, RaftMessage};
use nokv_transport::{PeerId, RegionId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::Message;

use super::{Store, is_store_message};
use crate::peer::{Addressed, Peer, is_first_contact, tombstone_message};
use crate::{MonotonicTime, StoreError};

impl Store {
    pub(super) fn raft_message(&mut self, message: RaftMessage, now: MonotonicTime) -> Result<(), StoreError> {
        self.context.delegates.disks().heard(&message);
        if let Some(from) = message.from_peer {
            let percent = u8::try_from(message.nokv_write_pressure).unwrap_or(u8::MAX);
            self.context.delegates.pressures.set(StoreId(from.store_id), percent);
        }
        if is_store_message(&message) {
            self.store_spoke(&message);
            return Ok(());
        }
        if self.is_for_barred(&message) {
            return Ok(());
        }
        let kind = message.extra_msg.as_ref().map(|word| word.r#type());
        if let Some(kind @ (ExtraMessageType::MsgHibernateRequest | ExtraMessageType::MsgHibernateResponse)) = kind {
            self.whisper(&message, kind == ExtraMessageType::MsgHibernateRequest);
            return Ok(());
        }
        let region = RegionId(message.region_id);
        if self.extra(&message) {
            return Ok(());
        }
        let Some(peer) = self.peers.get_mut(&region) else {
            return self.message_to_nobody(region, message, now);
        };
        self.dirty.insert(region);
        if message.is_tombstone {
            if peer.believes_tombstone(&message) {
                peer.begin_removal(peer.region_as_of(&message), false);
            }
            return Ok(());
        }
        match peer.addressed(&message) {
            Addressed::Me => peer.step(&message, now)?,
            Addressed::MySuccessor => peer.begin_removal(peer.region_as_of(&message), false),
            Addressed::FromTheDead => {
                let tombstone = message.from_peer.map(|from| peer.tombstone_message(from));
                self.outbox.extend(tombstone);
            }
            Addressed::Nobody => {}
        }
        Ok(())
    }

    /// Handles a message for a region that has no peer in this loop. If the recipient was removed, the sender may get a
    /// tombstone message. Otherwise, the message creates the peer, or is saved in case a split creates the peer.
    fn message_to_nobody(
        &mut self,
        region: RegionId,
        message: RaftMessage,
        now: MonotonicTime,
    ) -> Result<(), StoreError> {
        let Some(to) = message.to_peer.filter(|to| to.store_id == self.context.delegates.store().0) else {
            return Ok(());
        };
        if message.is_tombstone {
            return Ok(());
        }
        if let Some(tombstone) = self.context.delegates.tombstone(region)
            && to.id <= tombstone.peer.0
        {
            let shown = message.region_epoch.unwrap_or_default();
            if let Some(from) = message.from_peer
                && let Some(outcome) = self.context.delegates.merge_outcome(region, StoreId(from.store_id))
            {
                let (store, mut answer) = tombstone_message(region.0, to, from, shown);
                outcome.put(&mut answer);
                self.outbox.push((store, answer));
                return Ok(());
            }
            // The sender may have been removed too, without learning of it. Respond only if the local tombstone proves
            // that removal: a tombstone message must never reach a member that merely lags behind.
            if let Some(from) = message.from_peer.filter(|from| tombstone.outlives(PeerId(from.id), shown.conf_ver)) {
                let epoch = RegionEpoch { conf_ver: tombstone.conf_ver, ..shown };
                self.outbox.push(tombstone_message(region.0, to, from, epoch));
            }
            return Ok(());
        }
        if message.message.is_empty() {
            // An envelope without a Raft message is only a membership query, and must not create a peer.
            return Ok(());
        }
        let contact = Message::parse_from_carllerche_bytes(&message.message).is_ok_and(|raft| is_first_contact(&raft));
        if !contact || !self.context.delegates.admit(region, &message.start_key, &message.end_key) {
            if contact {
                self.claim_for_contact(region, &message);
            }
            self.keep_early(region, message);
            return Ok(());
        }
        if self.context.log.bounds(region.0)?.is_some() {
            // The region has a log but no data: a crash lost the applied split that created the peer, and the split
            // will be applied again. A peer created now would adopt the log without having the data that precedes it.
            self.keep_early(region, message);
            return Ok(());
        }
        let peer = self.create(region, to, now)?;
        if peer.addressed(&message) == Addressed::Me { peer.step(&message, now) } else { Ok(()) }
    }

    /// Creates an uninitialized peer, which has no data until it receives a snapshot. The caller must have reserved the
    /// region's key range with `ReadDelegates::admit`.
    pub(super) fn create(&mut self, region: RegionId, me: Member, now: MonotonicTime) -> Result<&mut Peer, StoreError> {
        let peer = Peer::create(&self.context, region, me, now)?;
        self.context.mailboxes.take_early(region);
        self.dirty.insert(region);
        Ok(self.peers.entry(region).or_insert(peer))
    }

    /// Drops uninitialized peers that have received no message for a long time, and releases the key ranges that they
    /// reserved, so that other replicas can be created there.
    pub(super) fn drop_forgotten(&mut self) {
        let forgotten: Vec<_> = self.peers.values().filter(|peer| peer.is_forgotten()).map(Peer::region_id).collect();
        for region in forgotten {
            self.release_frozen(region, None);
            self.peers.remove(&region);
            self.context.delegates.end_coming(region);
        }
    }

    /// Makes the peer of `region` ask `stores` whether it is still a member of the region. A hibernated peer is not
    /// woken.
    pub(crate) fn ask_stores(&mut self, region: RegionId, stores: &[StoreId]) {
        if let Some(peer) = self.peers.get(&region) {
            self.outbox.extend(peer.doubts_to(stores));
        }
    }

    /// Whether `peer`, or a later peer of `region`, was removed from this store. Such a peer must not be created again.
    pub(super) fn has_tombstone(&self, region: RegionId, peer: PeerId) -> bool {
        self.context.delegates.tombstone(region).is_some_and(|tombstone| peer <= tombstone.peer)
    }

    fn keep_early(&self, region: RegionId, message: RaftMessage) {
        self.context.mailboxes.keep_early(region, message, self.context.slot);
    }
}
