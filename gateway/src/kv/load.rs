//! Loading many pairs: batches of neighbours, each a transaction, several under way. All of it is no transaction, so an
//! error says how far everything is there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Error, Mutation, Timestamp};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::area::{Area, NewValue};
use super::error::{KvError, Result};
use super::request::{Operation, Request};
use super::transact::transact;
use crate::limits::budget::{Budget, is_no_memory};
use crate::records::Record;

/// Pairs and bytes of a batch: what fits one request to a region.
const BATCH_PAIRS: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;
const BATCHES_AT_ONCE: usize = 16;
/// Time for which a batch is tried again that others were in the way of.
const TRIED: Duration = Duration::from_secs(10);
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
            failed: None,
            may_be_written: false,
        }
    }

    /// Takes a pair. Waits if too many are under way. False: something has failed, no more are wanted.
    pub(crate) async fn add(&mut self, key: &Bytes, value: Bytes) -> Result<bool> {
        self.add_value(key, NewValue { bytes: value, ..NewValue::default() }).await
    }

    /// Takes a record of a file. False if the load has failed; [`Self::finish`] has the error.
    pub(crate) async fn add_record(&mut self, Record { key, value, ttl, is_json }: Record) -> bool {
        let media_type = is_json.then(|| "application/json".to_owned());
        self.add_value(&key, NewValue { bytes: value, ttl, media_type }).await.unwrap_or_else(|error| {
            self.fail(self.before_batch, error);
            false
        })
    }

    async fn add_value(&mut self, key: &Bytes, value: NewValue) -> Result<bool> {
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
        let (client, area) = (self.area.writer(&self.client), self.area.clone());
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
    let began = Instant::now();
    loop {
        let area = area.current(client).await?;
        if area.has_indexes() || batch.iter().any(|(_, value)| value.ttl.is_some()) {
            return put_all(client, &area, batch).await;
        }
        let put = |(key, value)| Ok(Mutation::put(key, area.encode(value, Timestamp::ZERO)?));
        match client.write_together(batch.iter().copied().map(put).collect::<Result<_>>()?).await {
            Err(Error::Aborted { .. }) if began.elapsed() < TRIED => tokio::time::sleep(PAUSE).await,
            outcome => return Ok(outcome.map(drop)?),
        }
    }
}

/// The same in a transaction that maintains indexes, and whose timestamp starts each time to live.
async fn put_all(client: &Client, area: &Area, batch: &[(&Bytes, &NewValue)]) -> Result<()> {
    let then = batch.iter().map(|&(whole_key, value)| Operation::Put(area.strip(whole_key), value.clone())).collect();
    let request = Request { area: area.clone(), conditions: vec![], then, otherwise: vec![], unchanged: None };
    transact(client, request, None).await.map(drop)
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
                _ if part.len() > 10 || part.contains(&90) => Err(no_memory(TRIED).into()),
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
