//! Loading many pairs: batches of neighbours, each a transaction, several under way. All of it is no transaction, so an
//! error says how far everything is there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Error, ErrorCode, Mutation, Timestamp};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::area::{Area, NewValue};
use super::error::{KvError, Result};
use super::request::{Operation, Request};
use super::transact::transact;
use crate::limits::budget::{Budget, is_no_memory};
use crate::records::{FileEntry, Record};

/// Pairs and bytes of a batch: what fits one request to a region.
const BATCH_PAIRS: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;
const BATCHES_AT_ONCE: usize = 16;
/// The least time that a retry gets, and the pause before it.
const RETRY_TIME_MIN: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// Bytes of the batches that all loads of the process are writing: more than one load can have. A batch is written
/// without waiting for its load or for other batches, so this memory is always released.
static IN_FLIGHT: Semaphore = Semaphore::const_new(IN_FLIGHT_BYTES_MAX);
const IN_FLIGHT_BYTES_MAX: usize = 80 << 20;

type Batch = BTreeMap<Bytes, NewValue>;

/// A batch that has ended.
struct Ended {
    /// The number of pairs before it.
    before: u64,
    keys: BTreeSet<Bytes>,
    /// True if any part of it was written.
    has_written: bool,
    outcome: Result<()>,
}

/// A load that has stopped.
pub(crate) struct Failed {
    /// The number of pairs before the failure, all of which are written.
    pub(crate) complete_up_to: u64,
    /// False if it is certain that no pair was written.
    pub(crate) may_be_written: bool,
    pub(crate) error: KvError,
}

/// Pairs on their way into the cluster.
pub(crate) struct Loader {
    client: Client,
    area: Area,
    batch: Batch,
    bytes: usize,
    /// Pairs taken, and those before the current batch.
    taken: u64,
    before_batch: u64,
    /// Tasks of their own, so that they proceed while the caller waits for more input.
    under_way: JoinSet<Ended>,
    keys_under_way: BTreeSet<Bytes>,
    /// The time by which the expiry of an export's entries is judged, and the pairs that were skipped for it.
    now: Option<Timestamp>,
    pub(crate) expired: u64,
    failed: Option<(u64, KvError)>,
    may_be_written: bool,
}

impl Loader {
    pub(crate) fn new(client: Client, area: Area) -> Self {
        Self {
            client,
            area,
            batch: Batch::new(),
            bytes: 0,
            taken: 0,
            before_batch: 0,
            under_way: JoinSet::new(),
            keys_under_way: BTreeSet::new(),
            now: None,
            expired: 0,
            failed: None,
            may_be_written: false,
        }
    }

    /// Takes a pair. Waits if too many are under way. False: something has failed, no more are wanted.
    pub(crate) async fn add(&mut self, key: &Bytes, value: Bytes) -> Result<bool> {
        self.add_value(key, NewValue { bytes: value, ..NewValue::default() }).await
    }

    /// Takes a record of a file. False if the load has failed; [`Self::finish`] has the error.
    pub(crate) async fn add_entry(&mut self, entry: FileEntry) -> bool {
        let FileEntry { record: Record { key, value, ttl, is_json }, expires_at_ms, media_type } = entry;
        let media_type = media_type.or_else(|| is_json.then(|| "application/json".to_owned()));
        self.add_value(&key, NewValue { bytes: value, ttl, expires_at_ms, media_type }).await.unwrap_or_else(|error| {
            self.fail(self.before_batch, error);
            false
        })
    }

    async fn add_value(&mut self, key: &Bytes, value: NewValue) -> Result<bool> {
        if let Some(expires_at_ms) = value.expires_at_ms {
            let now = match self.now {
                Some(now) => now,
                None => *self.now.insert(self.client.timestamp().await?),
            };
            if expires_at_ms <= now.physical_ms() {
                (self.taken, self.expired) = (self.taken + 1, self.expired + 1);
                return Ok(self.failed.is_none());
            }
        }
        let whole_key = self.area.key(key)?;
        let bytes = whole_key.len() + value.bytes.len();
        if !self.batch.is_empty() && (self.batch.len() >= BATCH_PAIRS || self.bytes + bytes > BATCH_BYTES) {
            self.send().await;
        }
        self.bytes += bytes;
        self.batch.insert(whole_key, value);
        self.taken += 1;
        Ok(self.failed.is_none())
    }

    /// Waits for all that is under way, and returns the number of pairs.
    ///
    /// # Errors
    /// The first failure, with the number of pairs before it, all of which are written.
    pub(crate) async fn end(self) -> Result<u64, (u64, KvError)> {
        self.finish().await.map_err(|failed| (failed.complete_up_to, failed.error))
    }

    /// Like [`Self::end`], and tells whether anything may have been written.
    pub(crate) async fn finish(mut self) -> Result<u64, Failed> {
        if !self.batch.is_empty() && self.failed.is_none() {
            self.send().await;
        }
        while self.one_ends().await {}
        let Some((complete_up_to, error)) = self.failed else { return Ok(self.taken) };
        Err(Failed { complete_up_to, may_be_written: self.may_be_written, error })
    }

    async fn send(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        let before = std::mem::replace(&mut self.before_batch, self.taken);
        let bytes = std::mem::take(&mut self.bytes).min(IN_FLIGHT_BYTES_MAX);
        while let Some(ended) = self.under_way.try_join_next() {
            self.note(ended);
        }
        // Of a key that comes twice the later value counts.
        let has_common = batch.keys().any(|key| self.keys_under_way.contains(key));
        while (has_common || self.under_way.len() >= BATCHES_AT_ONCE) && self.one_ends().await {
            if !has_common {
                break;
            }
        }
        // The semaphore is never closed.
        let memory = IN_FLIGHT.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX)).await.ok();
        match self.area.current(&self.client).await {
            Ok(area) => self.area = area,
            Err(error) => return self.fail(before, error),
        }
        self.keys_under_way.extend(batch.keys().cloned());
        let (client, area) = (self.client.clone(), self.area.clone());
        self.under_way.spawn(async move {
            let (_memory, mut has_written) = (memory, false);
            let pairs: Vec<_> = batch.iter().collect();
            let write_part = |part| Budget::without_deadline().run(write(&client, &area, part));
            let outcome = in_parts(&pairs, write_part, &mut has_written).await;
            Ended { before, keys: batch.into_keys().collect(), has_written, outcome }
        });
    }

    /// Waits until a batch has ended; false if there is none.
    async fn one_ends(&mut self) -> bool {
        let Some(ended) = self.under_way.join_next().await else { return false };
        self.note(ended);
        true
    }

    fn note(&mut self, ended: Result<Ended, JoinError>) {
        match ended {
            Ok(Ended { before, keys, has_written, outcome }) => {
                self.keys_under_way.retain(|key| !keys.contains(key));
                self.may_be_written |= has_written;
                outcome.unwrap_or_else(|error| self.fail(before, error));
            }
            Err(error) => {
                self.fail(0, Error::Undetermined { operation: "load", start_ts: None, last: error.to_string() }.into());
            }
        }
    }

    /// Keeps the failure of the earliest batch.
    fn fail(&mut self, before: u64, error: KvError) {
        self.may_be_written |= error.may_be_written();
        if self.failed.as_ref().is_none_or(|(earlier, _)| before < *earlier) {
            self.failed = Some((before, error));
        }
    }
}

/// Writes all pairs at once, or fewer at a time if memory is short: index maintenance reads the values they replace.
async fn in_parts<'p, P, F: Future<Output = Result<()>>>(
    mut pairs: &'p [P],
    write: impl Fn(&'p [P]) -> F,
    has_written: &mut bool,
) -> Result<()> {
    let mut at_once = pairs.len();
    while !pairs.is_empty() {
        let (part, rest) = pairs.split_at(at_once.min(pairs.len()));
        match write(part).await {
            Ok(()) => (pairs, *has_written) = (rest, true),
            Err(error) if part.len() > 1 && lacks_memory(&error) => at_once = part.len().div_ceil(4),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn lacks_memory(error: &KvError) -> bool {
    matches!(error, KvError::TooLarge(_)) || matches!(error, KvError::Client(error) if is_no_memory(error))
}

async fn write(client: &Client, area: &Area, batch: &[(&Bytes, &NewValue)]) -> Result<()> {
    // A blind write conflicts with nothing, so one that was given up could still overtake its retry and later writes.
    let may_be_blind = !outlasts_an_attempt(client, area) && batch.iter().all(|(_, value)| value.ttl.is_none());
    let attempt = |client: Client| async move {
        let area = area.current(&client).await?;
        if may_be_blind && !area.has_indexes() {
            let put = |(key, value)| Ok(Mutation::put(key, area.encode(value, Timestamp::ZERO)?));
            let puts = batch.iter().copied().map(put).collect::<Result<_>>()?;
            return Ok(client.write_together(puts).await?);
        }
        let puts = batch.iter().map(|&(key, value)| Operation::Put(area.strip(key), value.clone())).collect();
        commit(client, &area, puts).await
    };
    until_deadline(client, area, attempt).await.map(drop)
}

/// Deletes a batch of keys, with the retries of a load.
pub(crate) async fn delete_all(client: &Client, area: &Area, keys: &[Bytes]) -> Result<Timestamp> {
    let attempt = |client| commit(client, area, keys.iter().cloned().map(Operation::Delete).collect());
    until_deadline(client, area, attempt).await
}

/// A transaction that maintains indexes, and whose timestamp starts each time to live.
async fn commit(client: Client, area: &Area, then: Vec<Operation>) -> Result<Timestamp> {
    let request = Request { area: area.clone(), conditions: vec![], then, otherwise: vec![], unchanged: None };
    Ok(Timestamp(transact(&client, request, None).await?.version))
}

/// True if the client's deadline is longer than one write may take: index builds rely on that limit.
fn outlasts_an_attempt(client: &Client, area: &Area) -> bool {
    client.deadline() > area.writer(client).deadline()
}

/// Repeats an idempotent transaction until the client's deadline. Once a retry has committed, an earlier attempt with
/// an unknown outcome has either committed before it, or conflicts with it.
async fn until_deadline<F: Future<Output = Result<Timestamp>>>(
    client: &Client,
    area: &Area,
    attempt: impl Fn(Client) -> F,
) -> Result<Timestamp> {
    let (began, mut writer, mut may_be_written) = (Instant::now(), area.writer(client), false);
    let may_retry = |error: &Error| match error.code() {
        ErrorCode::Undetermined => outlasts_an_attempt(client, area),
        _ => error.is_retryable() && !is_no_memory(error),
    };
    loop {
        let outcome = attempt(writer).await;
        let left = client.deadline().saturating_sub(began.elapsed());
        match outcome {
            Err(KvError::Client(error)) if left > PAUSE && may_retry(&error) => {
                may_be_written |= error.is_undetermined();
            }
            Err(error) if may_be_written && !error.may_be_written() => {
                return Err(Error::Undetermined { operation: "write", start_ts: None, last: error.to_string() }.into());
            }
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
        writer = area.writer(&client.with_deadline(left.max(RETRY_TIME_MIN)));
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::limits::budget::{no_memory, over_budget};

    #[tokio::test]
    async fn a_batch_that_lacks_memory_is_written_in_parts() {
        let pairs: Vec<u32> = (0..100).collect();
        let (written, mut has_written) = (Mutex::new(Vec::new()), false);
        let write = |part: &[u32]| {
            std::future::ready(match part.len() {
                30.. => Err(over_budget().into()),
                _ if part.len() > 10 || part.contains(&90) => Err(no_memory(PAUSE).into()),
                _ => {
                    written.lock().extend_from_slice(part);
                    Ok(())
                }
            })
        };
        assert!(in_parts(&pairs, write, &mut has_written).await.is_err(), "one pair never fits");
        assert!(has_written);
        assert_eq!(written.into_inner(), pairs[..90]);
    }
}
