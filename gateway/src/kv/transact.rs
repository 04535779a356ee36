//! Execution of a request as one serializable transaction, which is retried after a conflict. If it writes anything,
//! the commit validates what it has only read, so that its decision still holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use nokv_client::{Client, Timestamp, Transaction};
use nokv_spaces::Replay;

use super::area::{Area, Entry, NewValue};
use super::error::{KvError, Result};
use super::indexes;
use super::read::{KEYS_AT_ONCE, check_answer, check_past, get_many};
use super::replay::{Known, find, record};
use super::request::{Done, Once, Operation, Outcome, Request, Unchanged};
use crate::contention::{Contention, Serializable};

/// Operations and conditions of one request.
pub(crate) const STEPS_MAX: usize = 1_000;
/// Bytes of keys and values that one request writes.
pub(crate) const WRITE_BYTES_MAX: usize = 4 << 20;

/// Executes `request`; if it may come again, once only.
pub(crate) async fn transact(client: &Client, request: Request, once: Option<Once>) -> Result<Outcome> {
    if let Some(unchanged) = &request.unchanged {
        check_past(client, unchanged.since).await?;
    }
    let request = Arc::new(request);
    match once {
        Some(once) => super::replay::until_known(client, request, Arc::new(once)).await,
        None => attempts(client, request, None).await,
    }
}

/// Puts one value, whatever is there. Nothing is read, so nothing can be in its way for long.
pub(crate) async fn put(client: &Client, area: &Area, key: &Bytes, value: NewValue) -> Result<Timestamp> {
    let area = &area.current(client).await?;
    let whole_key = area.key(key)?;
    // Without a time to live the bytes do not depend on the time.
    if value.ttl.is_none() && !area.has_indexes() {
        return Ok(area.writer(client).put(whole_key, area.encode(&value, Timestamp::ZERO)?).await?);
    }
    alone(client, area, Operation::Put(key.clone(), value)).await
}

/// Deletes one key, whether it is there or not.
pub(crate) async fn delete(client: &Client, area: &Area, key: &Bytes) -> Result<()> {
    let area = &area.current(client).await?;
    let whole_key = area.key(key)?;
    if !area.has_indexes() {
        area.writer(client).delete(whole_key).await?;
        return Ok(());
    }
    alone(client, area, Operation::Delete(key.clone())).await.map(drop)
}

async fn alone(client: &Client, area: &Area, operation: Operation) -> Result<Timestamp> {
    let (area, then) = (area.clone(), vec![operation]);
    let request = Request { area, conditions: vec![], then, otherwise: vec![], unchanged: None };
    Ok(Timestamp(attempts(client, Arc::new(request), None).await?.version))
}

/// Runs the transaction until it commits, or certainly does not, or nobody knows.
pub(super) async fn attempts(client: &Client, request: Arc<Request>, once: Option<Arc<Once>>) -> Result<Outcome> {
    let area = request.area.current(client).await?;
    let request = if area == request.area { request } else { Arc::new(Request { area, ..Request::clone(&request) }) };
    let client = request.area.writer(client);
    let mut contention = Contention::new(&client);
    loop {
        let strategy = contention.next_attempt();
        let mut first_expiry_ms = None;
        let run = async {
            let mut begun = strategy.begin(&client).await?;
            if strategy.takes_locks() {
                let keys = keys_to_lock(&request, once.as_deref(), strategy.may_lock_reads);
                begun.lock(&client, keys.into_iter()).await?;
            }
            Ok::<_, KvError>(match attempt(&client, &mut begun, &request, once.as_deref()).await? {
                Known::Before(outcome) => outcome,
                Known::Now(outcome) => {
                    first_expiry_ms = begun.first_expiry_ms;
                    outcome.committed_at(begun.commit().await?)
                }
            })
        };
        match run.await {
            Err(error) if contention.may_run_again(&error, first_expiry_ms).await => {}
            outcome => return outcome,
        }
    }
}

/// All keys that `request` may write, except index entries, and `with_reads` those that it may read. None if it cannot
/// write.
fn keys_to_lock(request: &Request, once: Option<&Once>, with_reads: bool) -> Vec<Bytes> {
    let operations = request.then.iter().chain(&request.otherwise);
    if once.is_none() && operations.clone().all(Operation::is_read) {
        return Vec::new();
    }
    let conditions = request.conditions.iter().map(|condition| &condition.key);
    let unchanged = request.unchanged.iter().flat_map(|unchanged| &unchanged.keys);
    let operations = operations.filter(|operation| with_reads || !operation.is_read());
    let keys = operations.map(Operation::key).chain(conditions.chain(unchanged).filter(|_| with_reads));
    // An invalid key is refused where it is used.
    let mut keys: Vec<Bytes> = keys.filter_map(|key| request.area.key(key).ok()).collect();
    if let Some(once) = once {
        keys.extend([&once.key].into_iter().chain(&once.answered).map(|key| Replay::key(once.account, key)));
    }
    keys
}

async fn attempt(client: &Client, begun: &mut Serializable, request: &Request, once: Option<&Once>) -> Result<Known> {
    let now = begun.read_ts();
    if let Some(once) = once
        && let Some(outcome) = find(client, once, now).await?
    {
        return Ok(Known::Before(outcome));
    }
    let mut seen = Seen { client, begun, area: &request.area, entries: BTreeMap::new() };
    if let Some(unchanged) = &request.unchanged {
        seen.check_unchanged(unchanged, request).await?;
    }
    seen.read(request.conditions.iter().map(|condition| &condition.key)).await?;
    let succeeded = request.conditions.iter().all(|condition| condition.test.holds(seen.entry(&condition.key)));
    let operations = if succeeded { &request.then } else { &request.otherwise };
    let gets = operations.iter().filter(|operation| operation.is_read());
    seen.read(gets.map(Operation::key)).await?;
    let (entries, transaction) = (seen.entries, &mut begun.transaction);
    if entries.values().any(Option::is_none) {
        request.area.confirm_absence(client).await?;
    }
    let (results, written) = execute(transaction, &request.area, operations, &entries, now)?;
    check_answer(results.iter().filter_map(|done| done.value.as_ref()).map(Bytes::len).sum())?;
    if let Area::Bucket(bucket) = &request.area {
        indexes::maintain(client, transaction, bucket, &written, now).await?;
    }
    let outcome = Outcome { succeeded, results, version: 0 };
    if let Some(once) = once {
        record(client, transaction, once, &outcome).await?;
    }
    Ok(Known::Now(outcome))
}

/// What a transaction leaves behind of the keys that it writes.
pub(super) type Written<'o> = BTreeMap<&'o Bytes, Option<Entry>>;

/// Buffers the writes. Returns what each operation leaves behind, where a get sees what was written before it, and what
/// all of them leave behind of the keys that they write.
fn execute<'o>(
    transaction: &mut Transaction,
    area: &Area,
    operations: &'o [Operation],
    seen: &BTreeMap<Bytes, Option<Entry>>,
    now: Timestamp,
) -> Result<(Vec<Done>, Written<'o>)> {
    let mut own = Written::new();
    let mut results = Vec::with_capacity(operations.len());
    for operation in operations {
        let key = operation.key();
        results.push(match operation {
            Operation::Get(key) | Operation::Look(key) => {
                let entry = own.get(key).or_else(|| seen.get(key)).and_then(Option::as_ref);
                let done = Done::read(key.clone(), entry);
                if matches!(operation, Operation::Get(_)) { done } else { done.without_value() }
            }
            Operation::Put(key, value) => {
                transaction.put(area.key(key)?, area.encode(value, now)?)?;
                let NewValue { bytes, media_type, .. } = value.clone();
                own.insert(key, Some(Entry { value: bytes, version: Timestamp::ZERO, media_type }));
                Done { key: key.clone(), version: Some(0), ..Done::default() }
            }
            Operation::Delete(_) => {
                transaction.delete(area.key(key)?)?;
                own.insert(key, None);
                Done { key: key.clone(), ..Done::default() }
            }
        });
    }
    Ok((results, own))
}

/// What a transaction has read.
struct Seen<'a> {
    client: &'a Client,
    begun: &'a mut Serializable,
    area: &'a Area,
    entries: BTreeMap<Bytes, Option<Entry>>,
}

impl Seen<'_> {
    /// Reads those of `keys` that are not known yet.
    async fn read(&mut self, keys: impl Iterator<Item = &Bytes>) -> Result<()> {
        let new: BTreeSet<_> = keys.filter(|key| !self.entries.contains_key(*key)).cloned().collect();
        let new: Vec<_> = new.into_iter().collect();
        let (now, mut bytes) = (self.begun.read_ts(), 0);
        for keys in new.chunks(KEYS_AT_ONCE) {
            let whole_keys = keys.iter().map(|key| self.area.key(key)).collect::<Result<_>>()?;
            self.entries.extend(keys.iter().map(|key| (key.clone(), None)));
            for (whole_key, found) in self.begun.transaction.batch_get_committed(whole_keys, now).await? {
                let (key, expires_at_ms) = (self.area.strip(&whole_key), self.area.expires_at_ms(&found.value));
                let Some(entry) = self.area.entry(&key, found, now)? else { continue };
                if let Some(at_ms) = expires_at_ms {
                    self.begun.expires(&whole_key, at_ms);
                }
                bytes += entry.value.len();
                self.entries.insert(key, Some(entry));
            }
            check_answer(bytes)?;
        }
        Ok(())
    }

    fn entry(&self, key: &Bytes) -> Option<&Entry> {
        self.entries.get(key).and_then(Option::as_ref)
    }

    /// Refuses if a key has another version than it had, not being there included. The versions are compared instead of
    /// committing under the old timestamp: used twice, that would be taken for a repetition.
    async fn check_unchanged(&mut self, unchanged: &Unchanged, request: &Request) -> Result<()> {
        let operations = request.then.iter().chain(&request.otherwise);
        let written = operations.filter(|operation| !operation.is_read()).map(Operation::key);
        let keys: BTreeSet<_> = unchanged.keys.iter().chain(written).cloned().collect();
        let keys: Vec<_> = keys.into_iter().collect();
        self.read(keys.iter()).await?;
        let before = get_many(self.client, self.area, &keys, unchanged.since).await?;
        let version = |entry: Option<&Entry>| entry.map(|entry| entry.version);
        let changed = keys.into_iter().find(|key| version(before.get(key)) != version(self.entry(key)));
        changed.map_or(Ok(()), |key| Err(KvError::Changed { key, since: unchanged.since.0 }))
    }
}
