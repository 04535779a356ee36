//! Which connection gives way at the limit: one of the source that has the most, from the newer half of them. So a
//! client that leaks connections loses its own, and a pool on the same machine keeps those that it had before.
//!
//! Pooled connections give way only while they are idle. So that those in use cannot shut the other ports, each port
//! is guaranteed a share, above the limit if need be. What the ports have beyond their shares stays within the limit.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

/// A connection is idle once nothing was read or written for so long, in milliseconds.
const IDLE_MS: u64 = 250;
/// Connections that are considered for one eviction.
const CANDIDATES_MAX: usize = 256;
/// A source that has this part of the limit is taken for the cause. Each port is guaranteed as much.
const LARGE_SHARE_DIVISOR: usize = 8;
/// Evicted connections that their owners have not closed yet.
const CLOSING_MAX: usize = 16;
/// The bit of `Entry::requests` that marks a closed connection.
const CLOSED: u64 = 1 << 63;

/// A client address at a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) gate: u64,
    pub(super) port: &'static str,
    pub(super) is_pooled: bool,
    pub(super) address: IpAddr,
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) source: Source,
    id: u64,
    admitted_ms: u64,
    used_ms: AtomicU64,
    /// Something was read since the last write, or a write waits.
    owes_response: AtomicBool,
    has_spoken: AtomicBool,
    /// The number of requests in progress, and [`CLOSED`].
    requests: AtomicU64,
    owner: AtomicWaker,
}

impl Entry {
    pub(super) fn note_use(&self, now_ms: u64, owes_response: bool) {
        self.used_ms.store(now_ms, Relaxed);
        self.owes_response.store(owes_response, Relaxed);
        self.has_spoken.store(true, Relaxed);
    }

    /// False if it is closed.
    pub(super) fn begin_request(&self) -> bool {
        self.requests.fetch_add(1, SeqCst) < CLOSED
    }

    pub(super) fn end_request(&self, now_ms: u64) {
        self.used_ms.store(now_ms, Relaxed);
        self.requests.fetch_sub(1, SeqCst);
    }

    fn has_requests(&self) -> bool {
        (1..CLOSED).contains(&self.requests.load(SeqCst))
    }

    /// Lets no more requests begin; false if one is in progress.
    fn try_evict(&self) -> bool {
        matches!(self.requests.compare_exchange(0, CLOSED, SeqCst, SeqCst), Ok(_) | Err(CLOSED..))
    }

    pub(super) fn close(&self) {
        self.requests.fetch_or(CLOSED, SeqCst);
        self.owner.wake();
    }

    pub(super) fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        self.owner.register(cx.waker());
        if self.requests.load(SeqCst) >= CLOSED { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// What happens to a new connection.
#[derive(Debug)]
pub(super) enum Decision {
    Admit {
        entry: Arc<Entry>,
        evicted: Option<Arc<Entry>>,
    },
    /// There may be room in a moment.
    Wait,
    Refuse,
}

/// The open connections.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) max: usize,
    /// Oldest first, without those that were evicted.
    by_source: BTreeMap<Source, BTreeMap<u64, Arc<Entry>>>,
    by_gate: BTreeMap<u64, usize>,
    closing: usize,
    last_id: u64,
}

impl Table {
    pub(super) fn new(max: usize) -> Self {
        Self { max, ..Self::default() }
    }

    pub(super) fn open(&self) -> usize {
        self.by_gate.values().sum()
    }

    fn at_gate(&self, gate: u64) -> usize {
        self.by_gate.get(&gate).copied().unwrap_or(0)
    }

    /// Decides about a new connection at a listener that may have `gate_max`.
    pub(super) fn admit(&mut self, source: Source, gate_max: usize, now_ms: u64) -> Decision {
        let is_gate_full = self.at_gate(source.gate) >= gate_max;
        let mut evicted = None;
        if is_gate_full || self.open() >= self.max {
            let is_guaranteed = !is_gate_full && self.at_gate(source.gate) < self.max / LARGE_SHARE_DIVISOR;
            let victim = match self.victim(source, is_gate_full, now_ms) {
                Err(Decision::Refuse) if !is_gate_full && !is_guaranteed => self.victim(source, true, now_ms),
                victim => victim,
            };
            match victim {
                Ok(victim) if self.closing < CLOSING_MAX && victim.try_evict() => {
                    self.remove(Arc::as_ref(evicted.insert(victim)));
                    self.closing += 1;
                }
                _ if is_guaranteed => {}
                Ok(_) => return Decision::Wait,
                Err(decision) => return decision,
            }
        }
        self.last_id += 1;
        let entry = Arc::new(Entry {
            source,
            id: self.last_id,
            admitted_ms: now_ms,
            used_ms: now_ms.into(),
            owes_response: false.into(),
            has_spoken: false.into(),
            requests: AtomicU64::new(0),
            owner: AtomicWaker::new(),
        });
        self.by_source.entry(source).or_default().insert(entry.id, entry.clone());
        *self.by_gate.entry(source.gate).or_default() += 1;
        Decision::Admit { entry, evicted }
    }

    /// The connection that gives way to one from `new`, or else what happens to that one.
    fn victim(&self, new: Source, within_gate: bool, now_ms: u64) -> Result<Arc<Entry>, Decision> {
        // Beginning at the new source spreads the search.
        let sources = self.by_source.range(new..).chain(self.by_source.range(..new));
        let guaranteed = self.max / LARGE_SHARE_DIVISOR;
        let gives_way = |gate: u64| if within_gate { gate == new.gate } else { self.at_gate(gate) > guaranteed };
        let sources = sources.filter(|(source, _)| gives_way(source.gate)).map(|(_, open)| open);
        let most = sources.clone().max_by_key(|open| open.len()).ok_or(Decision::Refuse)?;
        let at_gate = self.at_gate(new.gate);
        let large_share = if within_gate { at_gate } else { self.max } / LARGE_SHARE_DIVISOR;
        let (suspects, may_evict_busy) = if most.len() >= large_share {
            (vec![most], self.by_source.get(&new).map_or(0, BTreeMap::len) * 2 < most.len())
        } else {
            // Nobody stands out. A port that is hardly used, as by probes, still gets its connection.
            (sources.take(CANDIDATES_MAX).collect(), at_gate < large_share)
        };
        let each_max = CANDIDATES_MAX / suspects.len();
        let newer = suspects.iter().flat_map(|open| open.values().rev().take(open.len().div_ceil(2).min(each_max)));
        let newer = Vec::from_iter(newer);
        // A few silent ones may just be new; many are the leak.
        let spares_speakers = newer.iter().filter(|it| !it.has_spoken.load(Relaxed)).count() * 2 > newer.len();
        let is_busy = |it: &Entry| now_ms < it.used_ms.load(Relaxed) + IDLE_MS;
        // The rest of a pipeline may be on its way, and its client would repeat all of it.
        let may_evict = |it: &Entry| !is_busy(it) || may_evict_busy && !it.source.is_pooled;
        let victim = newer.iter().copied().filter(|it| !it.has_requests()).min_by_key(|it| {
            let is_spared = spares_speakers && it.has_spoken.load(Relaxed);
            (is_spared, is_busy(it), it.owes_response.load(Relaxed), it.used_ms.load(Relaxed))
        });
        let may_become_idle = newer.iter().any(|it| now_ms < it.admitted_ms + 2 * IDLE_MS);
        let otherwise = if may_become_idle { Decision::Wait } else { Decision::Refuse };
        victim.filter(|it| may_evict(it)).cloned().ok_or(otherwise)
    }

    /// Called when a connection is evicted, and when it is closed.
    pub(super) fn remove(&mut self, entry: &Entry) {
        let Some(open) = self.by_source.get_mut(&entry.source).filter(|open| open.contains_key(&entry.id)) else {
            self.closing -= 1;
            return;
        };
        open.remove(&entry.id);
        if open.is_empty() {
            self.by_source.remove(&entry.source);
        }
        if let Some(open @ 2..) = self.by_gate.remove(&entry.source.gate) {
            self.by_gate.insert(entry.source.gate, open - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(gate: u64, host: u8) -> Source {
        Source { gate, port: "test", is_pooled: false, address: [127, 0, 0, host].into() }
    }

    /// The new connection, and the id of the evicted one, which is closed.
    fn admitted(table: &mut Table, source: Source, now_ms: u64) -> (Arc<Entry>, Option<u64>) {
        let Decision::Admit { entry, evicted } = table.admit(source, usize::MAX, now_ms) else { panic!("{table:?}") };
        (entry, evicted.inspect(|it| table.remove(it)).map(|it| it.id))
    }

    #[test]
    fn a_leak_loses_only_its_own_connections() {
        for (leaker, speaks) in [(1, false), (1, true), (2, false), (2, true)] {
            let mut table = Table::new(100);
            (0..30).for_each(|_| admitted(&mut table, source(0, 1), 0).0.note_use(0, false));
            for now_ms in (0..1_000).map(|step| step * 10) {
                let (entry, evicted) = admitted(&mut table, source(0, leaker), now_ms);
                if speaks {
                    entry.note_use(now_ms, false);
                }
                assert!(evicted.is_none_or(|id| id > 30) && table.open() <= 100);
            }
        }
    }

    #[test]
    fn busy_connections_give_way_only_to_other_addresses_and_ports() {
        let mut table = Table::new(10);
        let busy = Vec::from_iter((0..10).map(|_| admitted(&mut table, source(0, 1), 0).0));
        assert!(matches!(table.admit(source(0, 1), usize::MAX, 1), Decision::Wait));
        busy.iter().for_each(|it| it.note_use(5_000, false));
        assert!(matches!(table.admit(source(0, 1), usize::MAX, 5_001), Decision::Refuse));
        for other in [source(0, 2), source(1, 1)] {
            assert!(matches!(admitted(&mut table, other, 5_001).1, Some(5..=10)));
        }
    }

    #[test]
    fn a_leak_from_many_addresses_spares_a_client_with_a_few_connections() {
        let mut table = Table::new(100);
        (0..8).for_each(|_| admitted(&mut table, source(0, 1), 0).0.note_use(0, false));
        for host in 2..=255 {
            assert!(admitted(&mut table, source(0, host), u64::from(host) * 10).1.is_none_or(|id| id > 8));
        }
    }

    #[test]
    fn a_connection_that_waits_for_its_response_gives_way_last() {
        let mut table = Table::new(4);
        (1..=4).for_each(|id| admitted(&mut table, source(0, 1), id).0.note_use(id, id == 3));
        assert_eq!(admitted(&mut table, source(0, 1), 1_000).1, Some(4));
    }

    #[test]
    fn a_pooled_connection_gives_way_only_when_idle_and_then_begins_no_request() {
        let (mut table, pooled) = (Table::new(4), Source { is_pooled: true, ..source(0, 1) });
        let open = [(); 4].map(|()| admitted(&mut table, pooled, 0).0);
        assert!(open.iter().all(|it| it.begin_request() && !it.try_evict()));
        open[3].end_request(5_000);
        for new in [pooled, source(0, 2), source(1, 1)] {
            assert!(matches!(table.admit(new, usize::MAX, 5_001), Decision::Refuse));
        }
        assert_eq!(admitted(&mut table, pooled, 6_000).1, Some(4));
        assert!(!open[3].begin_request());
    }

    #[test]
    fn endless_requests_leave_each_port_its_share() {
        for hosts in [1, 200] {
            let mut table = Table::new(80);
            for (step, host) in (0..500).zip((0..hosts).cycle()) {
                let leaker = Source { is_pooled: true, ..source(0, host) };
                if let Decision::Admit { entry, evicted } = table.admit(leaker, usize::MAX, step * 1_000) {
                    assert!(entry.begin_request() && evicted.is_none());
                }
                if step >= 100 {
                    assert!(admitted(&mut table, source(1 + step % 2, 1), step * 1_000).1.is_none_or(|id| id > 80));
                }
            }
            assert_eq!([0, 1, 2].map(|gate| table.at_gate(gate)), [80, 10, 10]);
        }
    }

    #[test]
    fn evicted_connections_count_until_they_are_closed() {
        let mut table = Table::new(10);
        let open = Vec::from_iter((0..100).filter_map(|second| match table.admit(source(0, 1), 4, second * 1_000) {
            Decision::Admit { entry, .. } => Some(entry),
            _ => None,
        }));
        assert_eq!(open.len(), 4 + CLOSING_MAX);
        open.iter().for_each(|entry| table.remove(entry));
        assert_eq!((table.closing, table.by_gate.len(), table.by_source.len()), (0, 0, 0));
    }
}
