//! The two regions of a merge on one store: the source offers itself to its target, the target claims the source's
//! place, and what is merged goes. Each may belong to another raft loop, so they only leave each other messages.

use nokv_proto::raft_serverpb::{ExtraMessageType, RaftMessage};
use nokv_transport::RegionId;

use super::Store;
use crate::apply::ApplyTask;
use crate::merge::{Cause, Claim, FrozenPeer, MergeOutcome, MergeRequest, Successor};
use crate::message::StoreMessage;
use crate::peer::{Peer, TargetSeen};
use crate::read_delegate::ReadDelegate;
use crate::request::Waiter;
use crate::snapshot::ArrivedSnapshot;
use crate::{RegionExt, StoreError};

impl Store {
    /// Takes in a request for a merge, or a message between its regions.
    ///
    /// # Errors
    /// If this store must not go on.
    pub(super) fn merge_message(&mut self, message: StoreMessage) -> Result<(), StoreError> {
        match message {
            StoreMessage::Merge(request, waiter) => self.merge(&request, waiter),
            StoreMessage::CommitMerge(request) => {
                if let Some(peer) = self.wake(request.target) {
                    peer.propose_commit_merge(&request);
                }
            }
            StoreMessage::Claim(claim) => return self.claimed(*claim),
            StoreMessage::PeerFrozen { target, frozen, by_log } => self.source_frozen(target, *frozen, by_log),
            StoreMessage::UnfreezePeer(source) => {
                if let Some(peer) = self.wake(source) {
                    peer.end_snapshot_claim();
                }
            }
            StoreMessage::Merged(source, successor) => self.source_merged(source, successor),
            _ => {}
        }
        Ok(())
    }

    fn merge(&mut self, request: &MergeRequest, waiter: Waiter) {
        let target =
            self.context.delegates.get(request.target).map(|delegate| delegate.state().region.as_ref().clone());
        let target = target.map_err(|_| Peer::unknown_target(request.source));
        self.with_peer(request.source, waiter, |peer, waiter| peer.propose_merge(request, target, waiter));
    }

    /// Every prepared source looks where its target is, and every peer that learned that it was merged whether it may
    /// go.
    pub(super) fn tick_merges(&mut self) {
        let concerned = |peer: &&Peer| peer.is_merging() || peer.merge_outcome().is_some();
        let regions: Vec<_> = self.peers.values().filter(concerned).map(Peer::region_id).collect();
        for region in regions {
            self.step_merge(region);
        }
        let doubtful = self.peers.values().filter(|peer| peer.is_doubtful());
        self.outbox.extend(doubtful.flat_map(Peer::doubts));
    }

    /// Looks where the target of a prepared source is on this store.
    pub(super) fn step_merge(&mut self, source: RegionId) {
        self.end_if_orphaned(source, false);
        let delegates = self.context.delegates.clone();
        let Some(peer) = self.peers.get_mut(&source) else { return };
        let Some((target, wanted)) = peer.target() else { return };
        let seen = match delegates.get(target) {
            Ok(delegate) => seen(&delegate, wanted),
            // It was here, and was removed or merged into yet another.
            Err(_) if delegates.tombstone(target).is_some() => TargetSeen::Past,
            Err(_) => TargetSeen::Before,
        };
        let message = peer.saw_target(seen);
        let leads = |delegate: &ReadDelegate| delegate.state().check_leads().is_ok();
        if seen == TargetSeen::Before
            && delegates.get(target).is_ok_and(|delegate| leads(&delegate))
            && let Some(request) = peer.offer()
        {
            self.notify(target, StoreMessage::CommitMerge(Box::new(request)));
        }
        self.dirty.insert(source);
        self.outbox.extend(message);
    }

    /// A target wants the place of a source on this store.
    ///
    /// # Errors
    /// If the target's log needs a source that is not here.
    fn claimed(&mut self, claim: Claim) -> Result<(), StoreError> {
        let Claim { source, target, cause } = claim;
        if !matches!(cause, Cause::Commit(_)) {
            self.give_way(source);
        }
        let Some(peer) = self.wake(source) else {
            let reason = "it is not on this store";
            let lost = StoreError::SourceLost { region: source, into: target, reason };
            return if matches!(cause, Cause::Commit(_)) { Err(lost) } else { Ok(()) };
        };
        let gives_way = match cause {
            Cause::Commit(carried) => return peer.claim_by_log(target, &carried),
            Cause::Snapshot(version) => peer.claim_by_snapshot(target, version),
            Cause::Contact { version, alone } => {
                let gives_way = peer.merge_outcome().is_some_and(|outcome| outcome.leads_to(target, version));
                if gives_way && alone {
                    self.end_if_orphaned(source, true);
                }
                gives_way
            }
        };
        if !gives_way && let Some(peer) = self.peers.get(&source) {
            self.outbox.extend(peer.doubts());
        }
        Ok(())
    }

    /// A claimed peer is frozen, and its target is notified, as soon as nothing of it is under way.
    pub(super) fn freeze_if_due(&mut self, source: RegionId) {
        let Some(peer) = self.peers.get_mut(&source) else { return };
        if let Some((target, frozen, by_log)) = peer.freeze_if_due() {
            self.notify(target, StoreMessage::PeerFrozen { target, frozen: Box::new(frozen), by_log });
        }
    }

    /// To a target: a source is out of its way.
    fn source_frozen(&mut self, target: RegionId, frozen: FrozenPeer, by_log: bool) {
        let source = frozen.region.region_id();
        if by_log {
            self.tasks.push(ApplyTask::PeerFrozen { target, source });
        } else if let Some(peer) = self.wake(target) {
            peer.add_frozen(frozen);
        } else {
            // The target has gone since its claim.
            self.notify(source, StoreMessage::UnfreezePeer(source));
        }
    }

    /// To a source: its record says that it is merged, and its target has its data.
    fn source_merged(&mut self, source: RegionId, successor: Successor) {
        if let Some(peer) = self.wake(source) {
            peer.merged(successor);
            // Requests must find the successor now, although destroying the peer may be postponed.
            let (region, delegates) = (peer.merged_region(), &self.context.delegates);
            delegates.add_merged_tombstone(&region, delegates.store(), Some(successor));
        }
    }

    /// Keeps a snapshot until the replicas that it overlaps, which are asked to give way, are gone. Returns it if it
    /// must not wait longer.
    pub(super) fn claim_for_snapshot(
        &mut self,
        snapshot: ArrivedSnapshot,
        frozen: &[RegionId],
    ) -> Option<ArrivedSnapshot> {
        let target = snapshot.region.region_id();
        let blockers = self.context.delegates.blockers(target, &snapshot.region.start_key, &snapshot.region.end_key);
        let version = snapshot.region.epoch().version;
        for source in blockers.iter().filter(|source| !frozen.contains(source)) {
            self.claim(*source, target, Cause::Snapshot(version));
        }
        if blockers.is_empty() {
            return Some(snapshot);
        }
        match self.peers.get_mut(&target) {
            Some(peer) => peer.hold_snapshot(snapshot),
            None => Some(snapshot),
        }
    }

    /// The snapshot of `target` is restored, or is not needed: the replicas that gave way to it are destroyed, or come
    /// back.
    pub(super) fn release_frozen(&mut self, target: RegionId, restored: Option<Successor>) {
        let Some(frozen) = self.peers.get_mut(&target).map(Peer::take_frozen) else { return };
        for source in frozen {
            let region = source.region.region_id();
            match restored {
                Some(successor) => {
                    // The tombstone removes the delegate, which is the only record of the source's loop.
                    let (mailbox, delegates) = (self.context.mailboxes.of(region), &self.context.delegates);
                    delegates.add_merged_tombstone(&source.region, delegates.store(), Some(successor));
                    // If that loop has exited, the node is stopping.
                    let _ = mailbox.push(StoreMessage::Merged(region, successor));
                }
                None => self.notify(region, StoreMessage::UnfreezePeer(region)),
            }
        }
    }

    /// A first word of a region, of this version, that has no room here: who has its range may be merged into it.
    pub(super) fn claim_for_contact(&mut self, region: RegionId, message: &RaftMessage) {
        let version = message.region_epoch.unwrap_or_default().version;
        let (start, end) = (&message.start_key, &message.end_key);
        let alone = self.context.delegates.only_merged_block(region, version, start, end);
        for source in self.context.delegates.blockers(region, start, end) {
            self.claim(source, region, Cause::Contact { version, alone });
        }
    }

    /// Handles what peers exchange beside raft. True if the message was of that kind.
    pub(super) fn extra(&mut self, message: &RaftMessage) -> bool {
        let region = RegionId(message.region_id);
        if let Some(outcome) = MergeOutcome::of(message) {
            if let Some(peer) = self.wake(region).filter(|peer| message.to_peer.is_some_and(|to| to.id == peer.id().0))
            {
                peer.learn_merge_outcome(outcome.clone());
                self.context.delegates.note_merge_outcome(region, &outcome);
                self.end_if_orphaned(region, false);
            }
            return true;
        }
        let kind = message.extra_msg.as_ref().map(|extra| extra.r#type());
        if kind == Some(ExtraMessageType::MsgWantRollbackMerge) {
            if let Some(peer) = self.wake(region) {
                peer.want_rollback(message);
            }
            return true;
        }
        false
    }

    /// A peer whose region was merged elsewhere goes with its data, if nothing on this store can ask for its log any
    /// more: it was no member in the end; or its target is here and beyond that, or was here and is gone; or its target
    /// never was here, and a later one is, or comes with all of the range (`contact`), or has no peer here.
    fn end_if_orphaned(&mut self, source: RegionId, contact: bool) {
        let delegates = &self.context.delegates;
        let Some((peer, outcome)) = self.peers.get(&source).and_then(|peer| Some((peer, peer.merge_outcome()?))) else {
            return;
        };
        if !peer.has_applied_all() {
            return;
        }
        let lives = |successor: &Successor| delegates.get(successor.region).is_ok();
        let is_past = |successor: &Successor| match delegates.get(successor.region) {
            Ok(delegate) => delegate.state().region.epoch().version >= successor.version,
            Err(_) => delegates.tombstone(successor.region).is_some(),
        };
        let removed = outcome.members.iter().all(|member| member.id != peer.id().0);
        let nobody = !outcome.successors().any(lives) && (contact || outcome.absent);
        if !removed
            && !is_past(&outcome.first)
            && (lives(&outcome.first) || !(outcome.later.iter().any(is_past) || nobody))
        {
            return;
        }
        let (region, outcome) = (peer.region().as_ref().clone(), outcome.clone());
        delegates.remember(source, &outcome);
        if let Some(peer) = self.wake(source) {
            peer.begin_removal(region, false);
        }
    }

    fn claim(&self, source: RegionId, target: RegionId, cause: Cause) {
        self.notify(source, StoreMessage::Claim(Box::new(Claim { source, target, cause })));
    }

    /// Leaves a message for the raft loop that owns `region`. What is under way in the loops bounds these.
    pub(crate) fn notify(&self, region: RegionId, message: StoreMessage) {
        // A loop that has ended stops the node; then nobody waits.
        let _ = self.context.mailboxes.of(region).push(message);
    }
}

fn seen(delegate: &ReadDelegate, wanted: nokv_proto::metapb::RegionEpoch) -> TargetSeen {
    let since = delegate.known_since();
    TargetSeen::of(wanted, delegate.state().region.epoch(), since)
}
