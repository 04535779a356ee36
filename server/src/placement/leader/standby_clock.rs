//! The timestamps of a standby, which never exceed its durable resolved timestamp W.
//!
//! A caller that accepts a repeat gets W. TiKV's clients panic on a timestamp that repeats, so they get distinct ones
//! from a little room below W. Any timestamp up to W is a consistent snapshot, and nobody writes with them.

use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::Role;

/// Distinct timestamps below W: four milliseconds.
const ROOM: u64 = 4 << Timestamp::LOGICAL_BITS;
/// Distinct timestamps that are reserved by one write. A new leader skips what is left of them.
const RESERVED: u64 = 1 << 16;

/// What a leader of placement knows about its timestamps as a standby.
#[derive(Debug, Default)]
pub(super) struct StandbyClock {
    /// From the record as it is applied; `None` unless that makes the cluster a standby.
    durable: Option<Durable>,
    /// No distinct timestamp above it was allocated.
    last: u64,
}

#[derive(Clone, Copy, Debug)]
struct Durable {
    link_id: u64,
    resolved_ts: u64,
    readable_from_ts: u64,
    allocated_ts: u64,
}

/// What a caller asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// W, which may repeat.
    Resolved,
    /// Distinct timestamps just below W.
    Distinct,
    /// Those that it has just reserved. W may rise during every reservation, and must not leave them behind.
    Reserved,
}

/// The answer to a request for timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StandbyGrant {
    /// W, for every timestamp of the batch.
    Repeated(u64),
    /// The first of a batch.
    Distinct(u64),
    /// Reserve timestamps up to this one, and ask again.
    Reserve(u64),
    /// There are none now, for this reason.
    Unavailable(&'static str),
}

impl StandbyClock {
    pub(super) fn starting_at(record: &ReplicationRecord) -> Self {
        let mut clock = Self::default();
        clock.record_is_durable(record);
        clock
    }

    pub(super) fn record_is_durable(&mut self, record: &ReplicationRecord) {
        let ReplicationRecord { link_id, resolved_ts, readable_from_ts, allocated_ts, .. } = *record;
        if self.durable.is_none_or(|durable| durable.link_id != link_id) {
            self.last = allocated_ts;
        }
        let durable = Durable { link_id, resolved_ts, readable_from_ts, allocated_ts };
        self.durable = (record.role() == Role::Standby).then_some(durable);
    }

    /// Takes `count` timestamps, at least 1; `None` if the cluster is no standby. `decided` may not be durable yet.
    pub(super) fn allocate(&mut self, decided: &ReplicationRecord, count: u32, wanted: Wanted) -> Option<StandbyGrant> {
        let Durable { resolved_ts, readable_from_ts, allocated_ts, .. } = match (self.durable, decided.role()) {
            (Some(durable), Role::Standby) if durable.link_id == decided.link_id => durable,
            (None, Role::None | Role::Primary) => return None,
            _ => return Some(StandbyGrant::Unavailable("the cluster's role in replication is changing")),
        };
        if readable_from_ts == 0 || resolved_ts < readable_from_ts.max(allocated_ts) {
            return Some(StandbyGrant::Unavailable(
                "this standby has not caught up with its primary yet; see `nokv cluster status`",
            ));
        }
        let lowest = match wanted {
            Wanted::Resolved => return Some(StandbyGrant::Repeated(resolved_ts)),
            Wanted::Distinct => resolved_ts.saturating_sub(ROOM),
            Wanted::Reserved => resolved_ts.saturating_sub(ROOM).min(allocated_ts.saturating_sub(RESERVED)),
        };
        let mut first = Timestamp((self.last + 1).max(lowest).max(readable_from_ts));
        // A batch lies within one millisecond.
        if first.logical() + u64::from(count - 1) > Timestamp::LOGICAL_MAX {
            first = Timestamp::compose(first.physical_ms() + 1, 0);
        }
        let last = first.0 + u64::from(count - 1);
        if last > resolved_ts {
            return Some(StandbyGrant::Unavailable(
                "this standby has no new timestamp until replication continues; see `nokv cluster status`",
            ));
        }
        if last > allocated_ts {
            return Some(StandbyGrant::Reserve(last + RESERVED));
        }
        self.last = last;
        Some(StandbyGrant::Distinct(first.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W: u64 = 100 * ROOM + 5;

    fn standby() -> ReplicationRecord {
        ReplicationRecord { role: Role::Standby.into(), resolved_ts: W, readable_from_ts: 1, ..Default::default() }
    }

    #[test]
    fn nothing_is_allocated_before_the_copy_is_complete_or_while_the_role_changes() {
        let (none, ready) = (ReplicationRecord::default(), standby());
        let ask = |durable, decided| StandbyClock::starting_at(durable).allocate(decided, 1, Wanted::Resolved);
        assert_eq!((ask(&none, &none), ask(&ready, &ready)), (None, Some(StandbyGrant::Repeated(W))));
        let copying = ReplicationRecord { readable_from_ts: 0, ..standby() };
        let behind = ReplicationRecord { allocated_ts: W + 1, ..standby() };
        for (durable, decided) in [(&copying, &ready), (&behind, &behind), (&none, &ready), (&ready, &none)] {
            assert!(matches!(ask(durable, decided), Some(StandbyGrant::Unavailable(_))), "{durable:?}, {decided:?}");
        }
    }

    #[test]
    fn a_reservation_is_used_although_the_resolved_timestamp_has_risen_meanwhile() {
        let mut clock = StandbyClock::starting_at(&standby());
        let Some(StandbyGrant::Reserve(allocated_ts)) = clock.allocate(&standby(), 1, Wanted::Distinct) else {
            panic!()
        };
        let risen = ReplicationRecord { allocated_ts, resolved_ts: W + 2 * ROOM, ..standby() };
        clock.record_is_durable(&risen);
        assert_eq!(clock.allocate(&risen, 1, Wanted::Reserved), Some(StandbyGrant::Distinct(W - ROOM)));
        assert!(matches!(clock.allocate(&risen, 1, Wanted::Distinct), Some(StandbyGrant::Reserve(_))));
    }

    #[test]
    fn distinct_timestamps_ascend_across_leaders_until_the_room_is_used_up() {
        const COUNT: u32 = 9_999;
        let (mut record, mut given) = (standby(), Vec::new());
        let mut clock = StandbyClock::starting_at(&record);
        loop {
            match clock.allocate(&record, COUNT, Wanted::Distinct).unwrap() {
                StandbyGrant::Distinct(first) => {
                    given.push((Timestamp(first), Timestamp(first + u64::from(COUNT) - 1)));
                    if given.len() % 10 == 0 {
                        clock = StandbyClock::starting_at(&record);
                    }
                }
                StandbyGrant::Reserve(timestamp) => {
                    record.allocated_ts = timestamp.min(W);
                    clock.record_is_durable(&record);
                }
                _ => break,
            }
        }
        assert!(given.len() > 50 && given.is_sorted_by(|earlier, later| earlier.1 < later.0), "{given:?}");
        assert!(given.iter().all(|(first, last)| first.physical_ms() == last.physical_ms() && last.0 <= W));
        assert_eq!(clock.allocate(&record, COUNT, Wanted::Resolved), Some(StandbyGrant::Repeated(W)));
    }
}
