//! What to do about one key, given its state in both clusters at one moment. Pure.
//!
//! A step writes to one cluster, and commits only if the key has not changed there. Any number of replicators may take
//! steps at once, and the source of a step may change before it commits. So wherever two decisions could undo each
//! other, both write to the same cluster, and one of them fails.
//!
//! A cluster is *ahead* if its last write of the key is later than the last write that the other cluster has seen from
//! it. Both timestamps come from one clock, so skew does not matter. An entry is *dead* if it is a tombstone or has
//! expired by both clocks. It is *void* if it is missing, or is dead and includes no write of its own cluster.
//!
//! | state | step |
//! | --- | --- |
//! | one is void, the other is live | copy the live entry |
//! | one is ahead | copy that entry; the copy of a dead entry is a void tombstone |
//! | both are ahead, at least one is live | conflict: copy the later write, or write the merge to the first cluster |
//! | both are ahead and dead | copy as in a conflict, without counting a conflict |
//! | neither is ahead, both are dead | remove one whose counterpart is void, or else copy to the first cluster |
//! | neither is ahead, and they are equal | nothing |
//!
//! After a cluster has lost data, the other cluster's state replaces each entry that its receipt covers, even if that
//! state is no entry. A tombstone is removed only when both receipts cover it, so every deletion stays known. Without a
//! usable receipt, an old entry that the other cluster lacks is in doubt, and waits for the user.

use bytes::Bytes;
use nokv_client::Versioned;
use nokv_percolator::{Timestamp, failpoint};
use nokv_spaces::Value;
use nokv_spaces::two_way::{Receipt, Side, Stamp, tombstone};

use super::failpoints::{ECHO, IGNORE_VECTORS, REMOVE_UNSEEN_TOMBSTONES, REVIVE_DELETED_KEYS};

/// One key in one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Replica {
    /// The stored entry, which may be a tombstone.
    pub(super) stored: Option<Bytes>,
    /// False if it is missing, a tombstone, or has expired in both clusters.
    pub(super) is_live: bool,
    /// Its version vector, including a local write since the replicator's last one.
    pub(super) stamp: Stamp,
    /// The commit timestamps of the entry and of its stored stamp; zero for what is missing.
    pub(super) version: Timestamp,
    stamped: Timestamp,
}

/// The next write for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Replace the key in this cluster by the other's.
    CopyTo(Side),
    /// The same, where this cluster has lost a conflict.
    Overrule(Side),
    /// Write the result of the merge function to the first cluster.
    Merge,
    /// Remove the tombstone or expired entry, and its stamp, from this cluster.
    Remove(Side),
    /// Nothing yet: it can be removed once the receipts cover it.
    AwaitReceipts,
    /// Nothing: only this cluster has the entry, and the other may have deleted or lost it.
    InDoubt(Side),
}

/// True for a tombstone, and for an entry that has expired at `now`.
pub(super) fn is_dead(stored: &Bytes, now: Timestamp) -> bool {
    Value::decode_entry(stored).is_ok_and(|value| value.has_expired(now))
}

impl Replica {
    /// The state of a key from its entry, and from its stamp with the stamp's version. The replicator writes both in
    /// one transaction, so an entry of another version is a local write.
    pub(super) fn new(entry: Option<Versioned>, stamp: Option<(Stamp, Timestamp)>, now: Timestamp) -> Self {
        let Some(Versioned { value, version }) = entry else { return Self::default() };
        let (mut stamp, stamped) = stamp.unwrap_or_default();
        if stamped != version || failpoint::is_on(ECHO) {
            // The stamp may be ahead of the clock after a restore.
            stamp = Stamp { own: version.max(stamp.own.next()), seen: stamp.seen, written: version };
        }
        Self { is_live: !is_dead(&value, now), stored: Some(value), stamp, version, stamped }
    }

    /// The entry and the stamp of its copy in the other cluster.
    pub(super) fn copy(&self) -> (Bytes, Stamp) {
        let Stamp { own, seen, written } = self.stamp;
        match &self.stored {
            Some(stored) if self.is_live => (stored.clone(), Stamp { own: seen, seen: own, written }),
            // It claims no write of its own, so it conflicts with nothing after the original has been removed.
            _ => (tombstone(), Stamp { own: Timestamp::ZERO, seen: own, written }),
        }
    }

    /// True if it includes a write of its cluster that `other` does not.
    fn is_ahead_of(&self, other: &Self) -> bool {
        self.stamp.own > other.stamp.seen
    }

    /// True if it is dead and claims no write: anything may replace it.
    pub(super) fn is_void(&self) -> bool {
        !self.is_live && self.stamp.own.is_zero()
    }
}

/// The stamp of a merge that a transaction with `start_ts` writes to the first cluster. It succeeds both writes.
pub(super) fn merged_stamp([first, second]: &[Replica; 2], start_ts: Timestamp) -> Stamp {
    let written = first.stamp.written.max(second.stamp.written);
    Stamp { own: start_ts.max(first.stamp.own.max(second.stamp.seen).next()), seen: second.stamp.own, written }
}

/// True if each cluster's receipt covers the other's version, or there are no receipts.
pub(super) fn are_received(versions: [Timestamp; 2], receipts: &[Option<Receipt>; 2]) -> bool {
    let is_received =
        |side: Side| side.other().of(receipts).as_ref().is_none_or(|it| *side.of(&versions) <= it.received());
    Side::BOTH.into_iter().all(is_received)
}

/// The next step; `None` if the clusters agree and have nothing to remove.
pub(super) fn next_step(replicas: &[Replica; 2], receipts: &[Option<Receipt>; 2], has_merge: bool) -> Option<Step> {
    if failpoint::is_on(REMOVE_UNSEEN_TOMBSTONES)
        && let Some(side) =
            Side::BOTH.into_iter().find(|it| it.of(replicas).stored.is_some() && !it.of(replicas).is_live)
    {
        return Some(Step::Remove(side));
    }
    let (mut judged, mut outdated) = (replicas.clone(), Vec::new());
    for side in Side::BOTH {
        let Some(receipt @ &Receipt { rewind: Some((began, noticed)), .. }) = side.other().of(receipts).as_ref() else {
            continue;
        };
        // This cluster has gone back.
        let (this, other) = (side.of(replicas), side.other().of(replicas));
        let Some(stored) = &this.stored else { continue };
        if this.version < began {
            // The other has had this entry, so whatever it has now is later, also if that is nothing.
            let was_received = this.version <= receipt.received() && !failpoint::is_on(REVIVE_DELETED_KEYS);
            let differs = (this.is_live || other.is_live) && other.copy() != (stored.clone(), this.stamp);
            // A void tombstone may stand for a later write of the other cluster, which has expired.
            let has_ended = other.stored.is_some() && other.is_void() && other.stamp.seen == this.stamp.own;
            outdated
                .extend((differs && (was_received || has_ended || other.stamp.seen > this.stamp.own)).then_some(side));
        } else if this.version != this.stamped && other.stamped < noticed {
            // The other's stamp is about the history that has ended, whose clock may have been ahead.
            side.other().of_mut(&mut judged).stamp.seen = Timestamp::ZERO;
        }
    }
    if let [side] = outdated[..] {
        return Some(Step::CopyTo(side));
    }
    let is_in_doubt = |side: &Side| {
        let (this, other) = (side.of(replicas), side.other().of(replicas));
        this.is_live
            && other.is_void()
            && side.other().of(receipts).as_ref().is_some_and(|it| this.version <= it.doubted)
    };
    if let Some(side) = Side::BOTH.into_iter().find(is_in_doubt) {
        return Some(Step::InDoubt(side));
    }
    match step_by_vectors(&judged, has_merge)? {
        // Without the tombstones, only the receipts show that an older entry was deleted.
        Step::Remove(_) if !are_received(replicas.each_ref().map(|it| it.version), receipts) => {
            Some(Step::AwaitReceipts)
        }
        step => Some(step),
    }
}

fn step_by_vectors(replicas: &[Replica; 2], has_merge: bool) -> Option<Step> {
    let [first, second] = replicas;
    let older = if first.stamp.written < second.stamp.written { Side::First } else { Side::Second };
    let find = |test: &dyn Fn(&Replica, &Replica) -> bool| {
        Side::BOTH.into_iter().find(|side| test(side.of(replicas), side.other().of(replicas)))
    };
    if let Some(side) = find(&|this, other| this.is_void() && other.is_live) {
        return Some(Step::CopyTo(side));
    }
    let are_dead = !first.is_live && !second.is_live;
    match (first.is_ahead_of(second), second.is_ahead_of(first)) {
        (true, false) | (false, true) if !are_dead && failpoint::is_on(IGNORE_VECTORS) => Some(Step::CopyTo(older)),
        (true, false) => Some(Step::CopyTo(Side::Second)),
        (false, true) => Some(Step::CopyTo(Side::First)),
        // Two deletions are no conflict, but go where a step for an earlier conflict would.
        (true, true) if are_dead => Some(Step::CopyTo(if has_merge { Side::First } else { older })),
        // The original goes first, and only once its copy is void.
        (false, false) if are_dead => match find(&|this, other| this.stored.is_some() && other.is_void()) {
            Some(side) => Some(Step::Remove(side)),
            None => (!first.is_void()).then_some(Step::CopyTo(Side::First)),
        },
        (false, false) if first.stored == second.stored => None,
        // Equal vectors with different values come from a restore.
        (true, true) | (false, false) => Some(if has_merge { Step::Merge } else { Step::Overrule(older) }),
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;
