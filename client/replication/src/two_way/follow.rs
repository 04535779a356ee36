//! The replicator. In each round it gathers keys from both feeds and from a pass over all keys, if one is due, and
//! takes a step for each. A key whose step fails stays for the next round, and holds the stored position back.
//!
//! It does not hold garbage collection. If a feed cannot resume, all keys are compared instead, which loses nothing
//! because deletions leave tombstones.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select, try_join, try_join_all};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use nokv_client::jobs::{Backoff, Owner, beside};
use nokv_client::{ChangeEvent, Changes, Client, ErrorCode, ScanRange, ShownKey};
use nokv_percolator::{Timestamp, failpoint};
use nokv_spaces::two_way::{Pass, Progress, Receipt, Side};
use tokio::time::{Instant, sleep, timeout_at};

use super::bounded::bounded;
use super::failpoints::STORE_POSITION_EARLY;
use super::half::Half;
use super::history::Past;
use super::reconcile::Reconciled;
use super::report::{Obstacle, progress_text};
use super::step::{are_received, is_dead};
use super::{Error, Result, TwoWay};

/// New keys in a round after an idle one, and in any round.
const ROUND_KEYS_FIRST: usize = 16;
const ROUND_KEYS_MAX: usize = 4_096;
/// The size of the values that a round should read. The number of keys adapts to it. It shrinks after an error, since
/// requests that were too large for the link would time out again, and grows after a round within `ROUND_TIME`.
const ROUND_BYTES_MAX: usize = 32 << 20;
const ROUND_BYTES_MIN: usize = 1 << 20;
const ROUND_TIME: Duration = Duration::from_secs(4);
/// After an error, timeouts are so many times as long. The feeds fill a slow link too, and after each error they
/// begin again at the stored position, which does not move within a backlog.
const PATIENCE: u32 = 8;
/// The feeds are not read while so many keys wait.
const WAITING_KEYS_MAX: usize = 4 * ROUND_KEYS_MAX;
/// Dead keys that are remembered until they can be removed. The next sweep finds the others.
const DEAD_KEYS_MAX: usize = 16 * ROUND_KEYS_MAX;
/// Keys in a batch, by how often their steps have failed: one busy key fails its whole batch.
const BATCH_KEYS: [usize; 3] = [256, 8, 1];
const BATCHES_IN_FLIGHT: usize = 16;
/// Time for which a round waits for more keys; and the same if it has keys to retry.
const LINGER: Duration = Duration::from_millis(5);
const LINGER_BEFORE_RETRY: Duration = Duration::from_millis(50);
const STORE_INTERVAL: Duration = Duration::from_millis(500);

/// What a running replicator reports. Its `Display` is a line for a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// It has started or resumed.
    Replicating,
    /// It compares all keys of this cluster, because it has no position in its change feed.
    Comparing(String),
    /// It has compared all keys of this cluster.
    Compared(String),
    /// The new value of this key exceeds the client's limit. The key waits until it is written again.
    TooLarge(Bytes),
    /// This key is only in this cluster, and the other may have deleted or lost it. The key waits until it is written
    /// or deleted, or for [`TwoWay::repair`].
    InDoubt(Bytes, String),
    /// It starts again after this error.
    Retrying(Error),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replicating => f.write_str("replicating in both directions"),
            Self::Comparing(cluster) => write!(f, "comparing all keys of {cluster}"),
            Self::Compared(cluster) => write!(f, "compared all keys of {cluster}"),
            Self::TooLarge(key) => write!(
                f,
                "key {:?} is not replicated: its new value is too large; write a smaller one",
                ShownKey::new(key)
            ),
            Self::InDoubt(key, cluster) => write!(
                f,
                "key {:?} is not replicated: only {cluster} has it, and the other cluster may have deleted it; write \
                 or delete it, or keep all such keys with `nokv replication verify --repair`",
                ShownKey::new(key)
            ),
            Self::Retrying(error) => write!(f, "retrying: {error}"),
        }
    }
}

/// A key that needs a look.
struct Waiting {
    /// The round in which it was gathered, and the position before that round.
    since: Arc<(u64, [Progress; 2])>,
    failures: usize,
    retry_at: Instant,
    /// Set once the key has been reported to the user.
    obstacle: Option<Obstacle>,
}

impl Waiting {
    fn new(since: &Arc<(u64, [Progress; 2])>) -> Self {
        Self { since: since.clone(), failures: 0, retry_at: Instant::now(), obstacle: None }
    }
}

/// A feed that cannot continue.
struct Gap {
    side: Side,
    /// Its cluster may have lost keys.
    is_loss: bool,
}

/// The replicator between two errors.
struct Session<'t> {
    two_way: &'t TwoWay,
    halves: &'t [Half; 2],
    feeds: [Changes; 2],
    /// Up to here, every key is replicated or in `waiting`.
    gathered: [Progress; 2],
    waiting: BTreeMap<Bytes, Waiting>,
    /// Keys to remove once the receipts cover these versions. They do not hold the position back.
    dead: BTreeMap<Bytes, [Timestamp; 2]>,
    /// Those of them that are covered.
    removable: Vec<Bytes>,
    /// The latest commit timestamp in each feed.
    reported: [Timestamp; 2],
    round_keys: usize,
    /// It outlives the session.
    round_bytes: &'t mut usize,
    /// The entries that passes have read in this round, and the size of their values.
    scanned: (usize, usize),
}

impl TwoWay {
    /// Replicates in both directions until the future is dropped. It keeps no state outside the clusters, spawns no
    /// task, and may run in several processes at once.
    ///
    /// # Errors
    /// Those that are not [retryable](Error::is_retryable). It reports the others to `report`, and resumes.
    pub async fn run(&self, mut report: impl FnMut(Event) + Send) -> Result<Infallible> {
        let (mut jobs, mut spaces, mut backoff) = (Vec::new(), None, Backoff::default());
        let mut round_bytes = ROUND_BYTES_MAX;
        let spaces_of = |halves: &[Half; 2]| halves.each_ref().map(|half| half.layout.space);
        let error = loop {
            let began = Instant::now();
            let outcome = async {
                let mut halves = beside(&jobs, self.open()).await?;
                for Half { cluster, .. } in halves.iter_mut().filter(|_| round_bytes < ROUND_BYTES_MAX) {
                    cluster.client = cluster.client.with_patience(PATIENCE);
                }
                let opened = spaces_of(&halves);
                if spaces.replace(opened) != Some(opened) {
                    let job = |half: &Half| half.cluster.client.two_way_job(&self.name, half.layout.space);
                    end(&jobs).await;
                    jobs = halves.each_ref().map(job).into();
                }
                beside(&jobs, Box::pin(self.follow(halves, &jobs, &mut round_bytes, &mut report))).await
            };
            if let Err(error) = outcome.await {
                error.report_to(&jobs);
                if !error.is_retryable() {
                    break error;
                }
                round_bytes = bytes_after_error(round_bytes);
                report(Event::Retrying(error));
            }
            backoff.reset_if_lasted(began);
            beside(&jobs, backoff.wait()).await;
        };
        if matches!(error, Error::Refused(_))
            && !jobs.is_empty()
            && self.open().await.ok().map(|it| spaces_of(&it)) != spaces
        {
            // The space was dropped, or paired with another cluster.
            end(&jobs).await;
        } else {
            for job in &jobs {
                job.give_up().await;
            }
        }
        Err(error)
    }

    /// Returns if a feed cannot continue, a cluster has begun another history, or a comparison was ordered.
    async fn follow(
        &self,
        halves: [Half; 2],
        jobs: &[Owner],
        round_bytes: &mut usize,
        report: &mut (impl FnMut(Event) + Send),
    ) -> Result<()> {
        let (mut past, resumed) = Past::resume(&halves).await?;
        let mut session = Session::new(self, &halves, resumed.clone(), round_bytes);
        let mut next_store = Instant::now();
        // A replicator that was killed may have left counts.
        let mut has_counts = true;
        report(Event::Replicating);
        for (half, _) in halves.iter().zip(&session.gathered).filter(|(_, progress)| progress.is_comparing()) {
            report(Event::Comparing(half.cluster.name.to_string()));
        }
        let mut is_comparing = session.gathered.each_ref().map(Progress::is_comparing);
        for round in 0.. {
            if let Some(gap) = session.gather(round).await? {
                return session.lose_position(gap).await;
            }
            let position = session.position();
            let is_due = Instant::now() >= next_store;
            let adds_up = is_due && std::mem::take(&mut has_counts);
            let store = async {
                if adds_up {
                    try_join_all(halves.each_ref().map(Half::add_up_counts)).await?;
                }
                if is_due { past.store(&halves, &position).await } else { Ok(None) }
            };
            let (had_conflicts, stored) = try_join(session.reconcile(&past, report), store).await?;
            if is_due {
                let Some(stored) = stored else { return Ok(()) };
                past = stored;
                let covered = session.dead.extract_if(.., |_, versions| are_received(*versions, &past.receipts));
                session.removable.extend(covered.map(|(key, _)| key));
            }
            has_counts |= had_conflicts;
            if let Some(error) = session.lasting_error() {
                jobs.iter().for_each(|job| job.set_error(error.clone(), true));
            } else if position.iter().zip(&resumed).all(|(now, then)| now != then) {
                jobs.iter().for_each(Owner::clear_error);
            }
            if is_due {
                jobs.iter().zip(&position).for_each(|(job, position)| job.note_progress(progress_text(position)));
                for side in Side::BOTH.into_iter().filter(|side| !side.of(&position).is_comparing()) {
                    if std::mem::take(side.of_mut(&mut is_comparing)) {
                        report(Event::Compared(side.of(&halves).cluster.name.to_string()));
                    }
                }
                next_store = Instant::now() + STORE_INTERVAL;
            }
        }
        Ok(())
    }
}

impl<'t> Session<'t> {
    fn new(two_way: &'t TwoWay, halves: &'t [Half; 2], gathered: [Progress; 2], round_bytes: &'t mut usize) -> Self {
        let feeds = Side::BOTH.map(|side| {
            let half = side.of(halves);
            let (start, end) = half.layout.space.prefix_range(&[]);
            half.cluster.client.changes(ScanRange { start, end }, side.of(&gathered).resolved).failing_with_history()
        });
        let (waiting, dead, removable) = Default::default();
        // The size of the values is not known yet.
        let round_keys = if *round_bytes < ROUND_BYTES_MAX { 1 } else { ROUND_KEYS_FIRST };
        let (reported, scanned) = ([Timestamp::ZERO; 2], (0, 0));
        Self { two_way, halves, feeds, gathered, waiting, dead, removable, reported, round_keys, round_bytes, scanned }
    }

    /// Gathers the keys of a round.
    async fn gather(&mut self, round: u64) -> Result<Option<Gap>> {
        let since = Arc::new((round, self.gathered.clone()));
        let linger = if self.waiting.is_empty() { LINGER } else { LINGER_BEFORE_RETRY };
        if self.waiting.len() >= WAITING_KEYS_MAX {
            sleep(linger).await;
            return Ok(None);
        }
        for side in Side::BOTH {
            self.pass(side, &since).await?;
        }
        for key in self.removable.drain(self.removable.len().saturating_sub(self.round_keys)..) {
            self.waiting.entry(key).or_insert_with(|| Waiting::new(&since));
        }
        let is_idle = self.waiting.is_empty() && self.gathered.iter().all(|progress| progress.pass.is_none());
        let mut until = Instant::now() + if is_idle { STORE_INTERVAL * 2 } else { linger };
        let (keys_max, mut bytes, mut side) = (self.waiting.len() + self.round_keys, 0, Side::First);
        while self.waiting.len() < keys_max && bytes < *self.round_bytes {
            // The feeds take turns, so that neither starves the other.
            let Ok((from, event)) = timeout_at(until, next_event(&mut self.feeds, side.other())).await else { break };
            side = from;
            until = until.min(Instant::now() + linger);
            match event {
                Ok(ChangeEvent::Change(change)) => {
                    bytes += change.value.map_or(0, |value| value.len());
                    *side.of_mut(&mut self.reported) = change.commit_ts.max(*side.of(&self.reported));
                    self.add(side, &change.key, &since);
                }
                Ok(ChangeEvent::Resolved(resolved)) => side.of_mut(&mut self.gathered).resolved = resolved,
                // A range was deleted or restored, and its keys are unknown.
                Ok(_) => return Ok(Some(Gap { side, is_loss: true })),
                Err(error) if matches!(error.code(), ErrorCode::SnapshotTooOld | ErrorCode::HistoryEnded) => {
                    return Ok(Some(Gap { side, is_loss: false }));
                }
                Err(error) => return Err(side.of(self.halves).cluster.failed()(error)),
            }
        }
        Ok(None)
    }

    fn add(&mut self, side: Side, stored_key: &Bytes, since: &Arc<(u64, [Progress; 2])>) {
        let Some(key) = side.of(self.halves).layout.space.strip(stored_key) else { return };
        // A copy, since the key shares the memory of a whole response.
        self.waiting.entry(Bytes::copy_from_slice(&key)).or_insert_with(|| Waiting::new(since));
    }

    /// Reads the next page of a pass over the keys of one cluster, if one is under way or due.
    async fn pass(&mut self, side: Side, since: &Arc<(u64, [Progress; 2])>) -> Result<()> {
        let (half, progress) = (side.of(self.halves), side.of_mut(&mut self.gathered));
        let now = progress.resolved;
        let since_last = Duration::from_millis(now.physical_ms().saturating_sub(progress.passed.physical_ms()));
        let due = (since_last > self.two_way.sweep_interval).then(|| Pass { compares: false, next: Bytes::new() });
        let Some(Pass { compares, next }) = progress.pass.clone().or(due) else { return Ok(()) };
        let (space, mut limit) = (half.layout.space, self.round_keys.div_ceil(2));
        let range = ScanRange { start: space.key(&next), end: space.prefix_range(&[]).1 };
        let page = loop {
            let range = range.clone();
            let read = |client: Client| async move { client.scan(range, limit).await };
            match bounded(&half.cluster.client, limit, read).await.map_err(half.cluster.failed())? {
                Some(page) => break page,
                None => limit = limit.div_ceil(8),
            }
        };
        let last = page.last().filter(|_| page.len() == limit).and_then(|(key, _)| space.strip(key));
        progress.pass = last.map(|last| Pass { compares, next: [&last[..], &[0]].concat().into() });
        progress.passed = now;
        for (key, stored) in &page {
            self.scanned = (self.scanned.0 + 1, self.scanned.1 + stored.len());
            if compares || is_dead(stored, now) {
                self.add(side, key, since);
            }
        }
        Ok(())
    }

    /// The position from which another replicator would find every key that waits.
    fn position(&self) -> [Progress; 2] {
        let oldest = self.waiting.values().map(|waiting| &*waiting.since).min_by_key(|(round, _)| *round);
        let oldest = oldest.filter(|_| !failpoint::is_on(STORE_POSITION_EARLY));
        oldest.map_or(&self.gathered, |(_, position)| position).clone()
    }

    /// The error of the jobs while keys wait for the user.
    fn lasting_error(&self) -> Option<String> {
        let obstacle = self.waiting.values().filter_map(|waiting| waiting.obstacle).min()?;
        Some(obstacle.error(&self.two_way.name, self.waiting.len() >= WAITING_KEYS_MAX))
    }

    /// Takes a step for each waiting key. Returns true if there were conflicts.
    async fn reconcile(&mut self, past: &Past, report: &mut (impl FnMut(Event) + Send)) -> Result<bool> {
        let now = Instant::now();
        let mut tried: BTreeMap<_, _> = self.waiting.extract_if(.., |_, waiting| waiting.retry_at <= now).collect();
        let mut batches: Vec<Vec<Bytes>> = Vec::new();
        for (failures, batch_keys) in BATCH_KEYS.into_iter().enumerate() {
            let keys = tried.iter().filter(|(_, waiting)| waiting.failures.min(BATCH_KEYS.len() - 1) == failures);
            let keys: Vec<Bytes> = keys.map(|(key, _)| key.clone()).collect();
            batches.extend(keys.chunks(batch_keys).map(<[Bytes]>::to_vec));
        }
        let (two_way, halves, reported) = (self.two_way, self.halves, self.reported);
        let outcomes =
            stream::iter(batches).map(|keys| async move { two_way.reconcile(halves, past, &keys, reported).await });
        let outcomes: Vec<Reconciled> = outcomes.buffer_unordered(BATCHES_IN_FLIGHT).try_collect().await?;

        let (scanned, bytes_scanned) = std::mem::take(&mut self.scanned);
        let bytes_read: usize = outcomes.iter().map(|outcome| outcome.bytes_read).sum();
        *self.round_bytes = next_round_bytes(*self.round_bytes, bytes_read, now.elapsed());
        self.round_keys = next_round_keys(tried.len().max(scanned), bytes_read.max(bytes_scanned), *self.round_bytes);
        for (key, reason) in outcomes.iter().flat_map(|outcome| &outcome.blocked) {
            if tried.get_mut(key).is_some_and(|waiting| waiting.obstacle.replace(Obstacle::of(reason)).is_none()) {
                report(reason.clone());
            }
        }
        for key in outcomes.iter().flat_map(|outcome| &outcome.left) {
            if let Some(waiting) = tried.remove(key) {
                let failures = waiting.failures + 1;
                let retry_at = Instant::now() + Backoff::pause_after(failures.saturating_sub(BATCH_KEYS.len() - 1));
                self.waiting.insert(key.clone(), Waiting { failures, retry_at, ..waiting });
            }
        }
        let merged = outcomes.iter().flat_map(|outcome| &outcome.merged);
        self.waiting.extend(merged.filter_map(|key| tried.remove_entry(key)));
        let room = DEAD_KEYS_MAX.saturating_sub(self.dead.len() + self.removable.len());
        self.dead.extend(outcomes.iter().flat_map(|outcome| &outcome.dead).take(room).cloned());
        Ok(outcomes.iter().any(|outcome| outcome.had_conflicts))
    }

    /// Has all keys compared, unless another replicator has stored a later position in the feed of `side`.
    async fn lose_position(&mut self, Gap { side, is_loss }: Gap) -> Result<()> {
        let stored = side.of(self.halves).stored().await?.progress;
        if stored.is_some_and(|stored| stored.resolved > side.of(&self.gathered).resolved) {
            return Ok(());
        }
        // Only the other cluster knows the keys that this one has lost. After a crash in between, the feed fails again.
        side.other().of(self.halves).order_comparison(|receipt| receipt).await?;
        side.of(self.halves)
            .order_comparison(|receipt| if is_loss { receipt.map(Receipt::voided) } else { receipt })
            .await
    }
}

async fn end(jobs: &[Owner]) {
    for job in jobs {
        job.end().await;
    }
}

fn bytes_after_error(round_bytes: usize) -> usize {
    (round_bytes / 8).max(ROUND_BYTES_MIN)
}

/// Only a round that was nearly full shows what the link carries.
fn next_round_bytes(round_bytes: usize, bytes_read: usize, took: Duration) -> usize {
    let has_room = bytes_read >= round_bytes / 2 && took < ROUND_TIME;
    if has_room { (round_bytes + round_bytes / 4).min(ROUND_BYTES_MAX) } else { round_bytes }
}

/// The number of new keys in a round, after one that has read so many keys and bytes.
fn next_round_keys(keys: usize, bytes: usize, round_bytes: usize) -> usize {
    let fitting = keys.max(1).saturating_mul(round_bytes) / bytes.max(1);
    (keys * 4).clamp(ROUND_KEYS_FIRST, ROUND_KEYS_MAX).min(fitting).max(1)
}

/// The next event of either feed; of the `preferred` one if both have one.
async fn next_event(feeds: &mut [Changes; 2], preferred: Side) -> (Side, nokv_client::Result<ChangeEvent>) {
    let [first, second] = feeds;
    let (this, other) = if preferred == Side::First { (first, second) } else { (second, first) };
    match select(pin!(this.next()), pin!(other.next())).await {
        Either::Left((event, _)) => (preferred, event),
        Either::Right((event, _)) => (preferred.other(), event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_grow_with_small_values_and_shrink_with_large_ones() {
        let next = |keys, value_bytes: usize| next_round_keys(keys, keys * value_bytes, ROUND_BYTES_MAX);
        assert_eq!([next(0, 0), next(16, 100), next(4_096, 100)], [16, 64, 4_096]);
        assert_eq!([next(16, 1 << 20), next(4_096, 8 << 20), next(1, 64 << 20)], [32, 4, 1]);
    }

    #[test]
    fn rounds_shrink_after_errors_and_grow_only_while_they_are_prompt() {
        let small = bytes_after_error(bytes_after_error(ROUND_BYTES_MAX));
        assert_eq!([small, bytes_after_error(small)], [ROUND_BYTES_MIN; 2]);
        assert_eq!(next_round_keys(16, 16 << 20, small), 1);
        // Over links of 1 and 100 MiB a second.
        let settled = [1, 100].map(|rate: usize| {
            let took = |bytes: usize| Duration::from_micros((bytes / rate) as u64);
            (0..50).fold(small, |bytes, _| next_round_bytes(bytes, bytes, took(bytes))) >> 20
        });
        assert_eq!(settled, [3, 32]);
        assert_eq!(next_round_bytes(small, 100, Duration::ZERO), small);
    }
}
