//! A follower's received snapshot on its way into the region: it waits until everything before it is applied, is given
//! to raft, and replaces the log with the next ready batch.

use crate::snapshot::ArrivedSnapshot;

/// The most ticks for which a snapshot waits until replicas that it overlaps are merged or split.
const WAIT_TICKS_MAX: usize = 50;

/// The snapshots that a peer has received and not applied yet.
///
/// Invariants: raft restores one at a time; every other one is returned to the caller, who discards its import.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshot {
    /// The newest one, which waits.
    arrived: Option<ArrivedSnapshot>,
    /// A learner's latest append response, which is sent when its snapshot is ingested.
    pub(super) response: Option<Box<raft::eraftpb::Message>>,
    /// Ticks that it has waited for other replicas to make room.
    wait_ticks: usize,
    /// The one that raft restores with its next ready.
    restoring: Option<ArrivedSnapshot>,
    /// Index of the one that is restored by the current ready batch.
    restored_to: Option<u64>,
}

impl IncomingSnapshot {
    /// Keeps a snapshot until it can be restored. Returns an earlier one, which is not needed.
    pub(super) fn keep(&mut self, snapshot: ArrivedSnapshot) -> Option<ArrivedSnapshot> {
        self.wait_ticks = 0;
        self.arrived.replace(snapshot)
    }

    /// Keeps a snapshot that waits for other replicas to make room. Returns it once it has waited too long.
    pub(super) fn hold(&mut self, snapshot: ArrivedSnapshot) -> Option<ArrivedSnapshot> {
        if self.wait_ticks > WAIT_TICKS_MAX {
            self.wait_ticks = 0;
            return Some(snapshot);
        }
        self.arrived = Some(snapshot);
        None
    }

    /// Counts a tick.
    pub(super) fn tick(&mut self) {
        self.wait_ticks += usize::from(self.arrived.is_some());
    }

    /// The snapshot that waits, to be restored or held again.
    pub(super) fn take_arrived(&mut self) -> Option<ArrivedSnapshot> {
        self.arrived.take()
    }

    /// Notes that raft has taken a snapshot in.
    pub(super) fn begin_restore(&mut self, snapshot: ArrivedSnapshot) {
        assert!(!self.is_restoring(), "raft restores one snapshot at a time");
        self.restoring = Some(snapshot);
    }

    /// The snapshot whose restoration, up to `index`, is written with this ready batch.
    pub(super) fn restore(&mut self, index: u64) -> ArrivedSnapshot {
        self.restored_to = Some(index);
        self.restoring.take().expect("raft gets snapshots from `step_snapshot` only, which notes them here")
    }

    /// The index of the snapshot that the ready batch has brought to disk, if there was one.
    pub(super) fn take_restored(&mut self) -> Option<u64> {
        self.restored_to.take()
    }

    /// Whether a snapshot is replacing the log.
    pub(super) fn is_restoring(&self) -> bool {
        self.restoring.is_some() || self.restored_to.is_some()
    }

    /// Whether there is a snapshot that is not on disk as the region's.
    pub(super) fn is_there(&self) -> bool {
        self.arrived.is_some() || self.restoring.is_some()
    }

    /// A snapshot that was not restored, when the peer is destroyed.
    pub(super) fn take_unused(&mut self) -> Option<ArrivedSnapshot> {
        self.arrived.take().or_else(|| self.restoring.take())
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Region;
    use nokv_proto::raft_serverpb::RaftMessage;

    use super::*;

    fn snapshot(import: &str) -> ArrivedSnapshot {
        let (message, region) = (RaftMessage::default(), Region::default());
        ArrivedSnapshot { message, region, import: import.to_owned(), safe_point: 0 }
    }

    fn import(snapshot: Option<ArrivedSnapshot>) -> Option<String> {
        snapshot.map(|snapshot| snapshot.import)
    }

    #[test]
    fn none_is_lost_from_arrival_to_disk() {
        let mut incoming = IncomingSnapshot::default();
        assert_eq!(import(incoming.keep(snapshot("a"))), None);
        assert_eq!(import(incoming.keep(snapshot("b"))), Some("a".to_owned()));
        let due = incoming.take_arrived().unwrap();
        incoming.begin_restore(due);
        assert!(incoming.is_restoring() && incoming.is_there());
        assert_eq!(incoming.restore(20).import, "b");
        assert!(incoming.is_restoring() && !incoming.is_there());
        assert_eq!(incoming.take_restored(), Some(20));
        assert!(!incoming.is_restoring());
        assert_eq!(import(incoming.take_unused()), None);
    }

    #[test]
    fn one_that_finds_no_room_waits_so_long_only() {
        let mut incoming = IncomingSnapshot::default();
        incoming.keep(snapshot("a"));
        for _ in 0..=WAIT_TICKS_MAX {
            let waiting = incoming.take_arrived().unwrap();
            assert_eq!(import(incoming.hold(waiting)), None);
            incoming.tick();
        }
        let waiting = incoming.take_arrived().unwrap();
        assert_eq!(import(incoming.hold(waiting)), Some("a".to_owned()));
    }
}
