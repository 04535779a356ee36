//! Whether this store knows how far a region has been read. A leader's own reads raise `max_ts` as they come; those of
//! the leaders before it are below a timestamp that the oracle gives once this leadership has begun. So before a
//! transaction may choose its own commit timestamp here, one timestamp is drawn for each leadership and each change of
//! the region's bounds. Without an oracle, or while it is down, transactions commit in two phases, and their clients
//! learn it.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::{Either, select};
use nokv_client::TimestampOracle;
use nokv_engine::{Engine, failpoint};
use nokv_percolator::Timestamp;
pub(super) use nokv_raftstore::Leadership;
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Executor;
use super::cluster_clock::ClusterClock;
use super::commit_failpoints::INHERIT_ANY_BOUND;
use super::turns::Turns;

/// How long a prewrite waits for the oracle before it goes in two phases.
const ORACLE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long the oracle is left alone after it did not answer. Short: until it does, new leaders refuse clients
/// that know no two phases to fall back to.
pub(super) const ORACLE_PAUSE: Duration = Duration::from_millis(100);

/// The timestamp that was drawn for a leadership, and when: all reads and all records before it lie at or below, and
/// `max_ts` is no lower.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drawn {
    pub(super) timestamp: Timestamp,
    pub(super) at: Instant,
    /// See [`Leadership::origin`].
    origin: Leadership,
    /// The earliest timestamp that was drawn since the origin began: the records of other leaders lie at or below.
    pub(super) since_origin: Timestamp,
}

/// The leaderships for which a timestamp was drawn, the latest of each region.
pub(super) struct MaxTsSync {
    oracle: Option<Arc<dyn TimestampOracle>>,
    known: Mutex<BTreeMap<RegionId, (Leadership, Drawn)>>,
    /// Set when the oracle did not answer.
    ask_again_at: Mutex<Option<Instant>>,
    clock: ClusterClock,
    pub(super) turns: Turns,
    /// The highest epoch of a standby mark under which the oracle was asked for the history.
    pub(super) history_epoch: AtomicU64,
}

impl MaxTsSync {
    pub(super) fn new(oracle: Option<Arc<dyn TimestampOracle>>) -> Self {
        MaxTsSync {
            oracle,
            known: Mutex::default(),
            ask_again_at: Mutex::default(),
            clock: ClusterClock::new(),
            turns: Turns::default(),
            history_epoch: AtomicU64::new(0),
        }
    }

    /// How far the oracle's clock has come.
    pub(super) fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// What was drawn for `leadership`. `None`: it is not known how far earlier leaders read.
    pub(super) fn drawn(&self, leadership: Leadership) -> Option<Drawn> {
        let known = self.known.lock();
        known.get(&leadership.region).filter(|(known, _)| *known == leadership).map(|(_, drawn)| *drawn)
    }

    /// Draws a timestamp for `leadership`, under which a view was taken before this call. Says nothing if it cannot:
    /// ask [`MaxTsSync::drawn`].
    pub(super) async fn draw<E: Engine>(&self, leadership: Leadership, executor: &Executor<E>) {
        if let Some(timestamp) = self.timestamp().await {
            self.note_drawn(leadership, timestamp, executor);
        }
    }

    /// Takes a timestamp that was requested after `leadership` had begun. The first one stays: it is the lowest.
    pub(super) fn note_drawn<E: Engine>(&self, leadership: Leadership, timestamp: Timestamp, executor: &Executor<E>) {
        executor.in_memory_locks.raise(timestamp);
        let origin = leadership.origin(&executor.raftstore);
        let mut known = self.known.lock();
        if known.get(&leadership.region).is_none_or(|(known, _)| *known != leadership) {
            let mut earlier = [origin.region, leadership.region].into_iter().filter_map(|region| known.get(&region));
            let continued = earlier.find(|(_, it)| it.origin == origin || failpoint::is_on(INHERIT_ANY_BOUND));
            let since_origin = continued.map_or(timestamp, |(_, it)| it.since_origin);
            known
                .insert(leadership.region, (leadership, Drawn { timestamp, at: Instant::now(), origin, since_origin }));
        }
    }

    /// Waits for `write`, and draws a timestamp for `leadership` meanwhile: what writes in two phases does not need it,
    /// but whoever comes later has less to look up.
    pub(super) async fn draw_during<E: Engine, W: Future + Send>(
        &self,
        leadership: Leadership,
        executor: &Executor<E>,
        write: W,
    ) -> W::Output {
        match select(pin!(self.draw(leadership, executor)), pin!(write)).await {
            Either::Left(((), write)) => write.await,
            Either::Right((written, _)) => written,
        }
    }

    /// See [`TimestampOracle::history`].
    pub(super) fn history(&self) -> u64 {
        self.oracle.as_ref().map_or(0, |oracle| oracle.history())
    }

    /// Whether there is an oracle, up or down.
    pub(super) fn has_oracle(&self) -> bool {
        self.oracle.is_some()
    }

    /// Whether the oracle did not answer when it was asked last.
    pub(super) fn is_unavailable(&self) -> bool {
        self.ask_again_at.lock().is_some()
    }

    /// A new timestamp, if there is an oracle that answers. `None` also while it is left alone, when others may have
    /// one from it already.
    pub(super) async fn timestamp(&self) -> Option<Timestamp> {
        self.last_of(1).await
    }

    /// As [`MaxTsSync::timestamp`], but the last of `count` new ones.
    pub(super) async fn last_of(&self, count: u32) -> Option<Timestamp> {
        self.oracle.as_ref()?;
        let asked = Instant::now();
        if let Some(at) = self.ask_again_at.lock().as_mut() {
            if asked < *at {
                return None;
            }
            // Once it did not answer, one asks, and the others go on.
            *at = asked + ORACLE_WAIT_MAX;
        }
        let drawn = self.ask(count).await;
        *self.ask_again_at.lock() = if drawn.is_some() { None } else { Some(Instant::now() + ORACLE_PAUSE) };
        drawn
    }

    /// As [`MaxTsSync::last_of`], but it asks in any case, and its failure does not make requests give up.
    pub(super) async fn ask(&self, count: u32) -> Option<Timestamp> {
        let (oracle, asked, turn) = (self.oracle.as_ref()?, Instant::now(), self.turns.end());
        let first = timeout(ORACLE_WAIT_MAX, oracle.timestamps(count)).await.ok()?.ok()?;
        let last = Timestamp(first.0 + u64::from(count - 1));
        self.clock.note(last, asked);
        self.turns.note(turn, first);
        Some(last)
    }
}

impl fmt::Debug for MaxTsSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MaxTsSync").field("has_oracle", &self.oracle.is_some()).finish_non_exhaustive()
    }
}
