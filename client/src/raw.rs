//! Raw keys: no transactions, no timestamps, apart from all transactional data. One key is linearizable.
//! A raw key lies in the byte space of the region bounds as it is, unencoded.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use nokv_proto::kvrpcpb::{self, KvPair};
use nokv_proto::tinykvpb;
use parking_lot::Mutex;

use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::read::scan::{PageSize, Pair, ScanRange, successor};
use crate::routing::budget::Budget;
use crate::routing::call::Call;
use crate::routing::router::Route;
use crate::routing::spread::{Batch, Located, OnError, Step};

/// A raw key, with its value if it is written.
impl Located for Pair {
    fn encoded(&self) -> &[u8] {
        &self.0
    }

    fn bytes(&self) -> usize {
        self.0.len() + self.1.len()
    }
}

impl Client {
    /// The value of a raw key, or `None`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Refused`]; [`Error::InvalidInput`].
    pub async fn raw_get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let key = self.raw_key(key.as_ref())?;
        let request = kvrpcpb::RawGetRequest { key: key.clone(), ..Default::default() };
        let (route, answer) =
            self.read_call(&key, &request, self.inner.options.read_from, &mut self.budget("raw get")).await?;
        answered(&route, answer.error)?;
        Ok((!answer.not_found).then_some(answer.value))
    }

    /// Sets a raw key.
    ///
    /// It takes effect at most once: a request whose response is lost is not sent again.
    ///
    /// # Errors
    /// [`Error::Undetermined`] if it may have been written; otherwise as [`Client::raw_get`].
    pub async fn raw_put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let (key, value) = (self.raw_key(key.as_ref())?, value.into());
        self.check_pair(&key, &value)?;
        let request = kvrpcpb::RawPutRequest { key: key.clone(), value, ..Default::default() };
        let (route, answer) = self.raw_write("raw put", &key, &request).await?;
        answered(&route, answer.error)
    }

    /// Deletes a raw key, if it exists. As [`Client::raw_put`] otherwise.
    ///
    /// # Errors
    /// As [`Client::raw_put`].
    pub async fn raw_delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let key = self.raw_key(key.as_ref())?;
        let request = kvrpcpb::RawDeleteRequest { key: key.clone(), ..Default::default() };
        let (route, answer) = self.raw_write("raw delete", &key, &request).await?;
        answered(&route, answer.error)
    }

    /// Sets a raw key to `value` if its value is `expected`, where `None` means that the key does not exist. Returns
    /// the previous value, and whether the key was set.
    ///
    /// # Errors
    /// As [`Client::raw_put`].
    pub async fn raw_compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<(Option<Bytes>, bool)> {
        let (key, value) = self.raw_pair(key.as_ref(), value.as_ref())?;
        let request = kvrpcpb::RawCasRequest {
            key: key.clone(),
            value,
            previous_not_exist: expected.is_none(),
            previous_value: Bytes::copy_from_slice(expected.unwrap_or_default()),
            ..Default::default()
        };
        let (route, answer) = self.raw_write("raw compare-and-swap", &key, &request).await?;
        answered(&route, answer.error)?;
        Ok(((!answer.previous_not_exist).then_some(answer.previous_value), answer.succeed))
    }

    /// The values of raw `keys`; missing keys are omitted. The keys are not read from one snapshot.
    ///
    /// # Errors
    /// As [`Client::raw_get`].
    pub async fn raw_batch_get<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let keys = self.raw_pairs(keys.into_iter().map(|key| (key, b"")))?;
        let found = Mutex::new(BTreeMap::new());
        let send = |batch| self.read_raw_batch(batch, &found);
        self.spread(keys, &self.budget("raw batch get"), OnError::Stop, send).await?;
        Ok(found.into_inner())
    }

    /// Sets many raw keys. Of several values of a key, the last one wins. The call is not atomic: it sends one request
    /// for each region, or several if [`crate::Options::batch_keys_max`] or `batch_bytes_max` is exceeded.
    ///
    /// # Errors
    /// [`Error::Undetermined`] if any of the keys may have been written; otherwise as [`Client::raw_get`].
    pub async fn raw_batch_put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<()> {
        let pairs = self.raw_pairs(pairs)?;
        let request = |pairs: &[Pair]| kvrpcpb::RawBatchPutRequest {
            pairs: pairs.iter().cloned().map(|(key, value)| KvPair { key, value, ..Default::default() }).collect(),
            ..Default::default()
        };
        self.write_raw_batches("raw batch put", pairs, request, |answer| answer.error).await
    }

    /// Deletes many raw keys. As [`Client::raw_batch_put`] otherwise.
    ///
    /// # Errors
    /// As [`Client::raw_batch_put`].
    pub async fn raw_batch_delete<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<()> {
        let keys = self.raw_pairs(keys.into_iter().map(|key| (key, b"")))?;
        let request = |keys: &[Pair]| kvrpcpb::RawBatchDeleteRequest { keys: keys_of(keys), ..Default::default() };
        self.write_raw_batches("raw batch delete", keys, request, |answer| answer.error).await
    }

    /// The first `limit` raw pairs of `range`, by key. No snapshot: keys written meanwhile may or may not be seen.
    ///
    /// # Errors
    /// As [`Client::raw_get`].
    pub async fn raw_scan(&self, range: ScanRange, limit: usize) -> Result<Vec<Pair>> {
        range.check()?;
        let mut rows: Vec<Pair> = Vec::new();
        let mut size = PageSize::new(self.options().scan_page_rows);
        let mut next = Some(range.start.clone());
        while let Some(from) = next {
            if rows.len() >= limit || range.ends_at(&from) {
                break;
            }
            let asked = size.rows(limit - rows.len());
            let request = tinykvpb::RawScanRequest { start_key: from.clone(), limit: asked, ..Default::default() };
            let (route, answer) =
                match self.read_call(&from, &request, self.inner.options.read_from, &mut self.budget("raw scan")).await
                {
                    Ok(answered) => answered,
                    Err(error) => {
                        size.shrink(asked, error)?;
                        next = Some(from);
                        continue;
                    }
                };
            answered(&route, answer.error)?;
            let pairs: Vec<Pair> = answer.kvs.into_iter().map(|pair| (pair.key, pair.value)).collect();
            next = match pairs.last() {
                Some((last, _)) if pairs.len() >= asked as usize => Some(successor(last)),
                _ => (!route.region.end_key.is_empty()).then(|| route.region.end_key.clone()),
            };
            rows.extend(pairs.into_iter().take_while(|(key, _)| !range.ends_at(key)).take(limit - rows.len()));
        }
        Ok(rows)
    }

    /// Sends a raw write; an error after a try that may have been executed says so.
    async fn raw_write<C: Call>(&self, operation: &'static str, key: &[u8], call: &C) -> Result<(Route, C::Response)> {
        let mut budget: Budget = self.budget(operation);
        let outcome = self.call(key, call, &mut budget).await;
        outcome.map_err(|error| undetermined_if(budget.may_have_run(), operation, error))
    }

    async fn read_raw_batch(&self, batch: Batch<Pair>, found: &Mutex<BTreeMap<Bytes, Bytes>>) -> Result<Step<Pair>> {
        let Batch { route, items, mut budget } = batch;
        let request = kvrpcpb::RawBatchGetRequest { keys: keys_of(&items), ..Default::default() };
        match self.attempt(&route, request, &mut budget).await {
            Ok(Some(answer)) => found.lock().extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value))),
            Ok(None) => return Ok(Step::Again(items, budget)),
            // The response is too large, so the keys are read individually.
            Err(Error::InvalidInput(InvalidInput::MessageTooLarge { .. })) => {
                for (key, _) in items {
                    let value = self.raw_get(&key).await?;
                    found.lock().extend(value.map(|value| (key, value)));
                }
            }
            Err(error) => return Err(error),
        }
        Ok(Step::Done)
    }

    /// Sends a raw write in batches. Any error other than [`Error::Undetermined`] means that no batch was written, so
    /// all batches run to their end: a cancelled one would have an unknown outcome.
    async fn write_raw_batches<C: Call>(
        &self,
        operation: &'static str,
        pairs: Vec<Pair>,
        request: fn(&[Pair]) -> C,
        error_of: fn(C::Response) -> String,
    ) -> Result<()> {
        let may_have_written = &AtomicBool::new(false);
        let send = |Batch { route, items, mut budget }: Batch<Pair>| async move {
            let step = match self.attempt(&route, request(&items), &mut budget).await {
                Ok(None) => return Ok(Step::Again(items, budget)),
                Ok(Some(answer)) => answered(&route, error_of(answer)).map(|()| Step::Done),
                Err(error) => Err(error),
            };
            may_have_written.fetch_or(step.is_ok() || budget.may_have_run(), Ordering::Relaxed);
            step
        };
        let outcome = self.spread(pairs, &self.budget(operation), OnError::GoOn, send).await;
        outcome.map_err(|error| undetermined_if(may_have_written.load(Ordering::Relaxed), operation, error))
    }

    /// Checks and copies `pairs`, and keeps the last value of each key.
    fn raw_pairs(&self, pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> Result<Vec<Pair>> {
        let mut by_key = BTreeMap::new();
        for (key, value) in pairs {
            let (key, value) = self.raw_pair(key.as_ref(), value.as_ref())?;
            by_key.insert(key, value);
        }
        Ok(by_key.into_iter().collect())
    }

    fn raw_pair(&self, key: &[u8], value: &[u8]) -> Result<Pair> {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.check_pair(&key, &value)?;
        Ok((key, value))
    }

    fn raw_key(&self, key: &[u8]) -> Result<Bytes> {
        self.check_key(key)?;
        Ok(Bytes::copy_from_slice(key))
    }
}

fn keys_of(pairs: &[Pair]) -> Vec<Bytes> {
    pairs.iter().map(|(key, _)| key.clone()).collect()
}

fn undetermined_if(may_have_written: bool, operation: &'static str, error: Error) -> Error {
    match may_have_written && !error.is_undetermined() {
        true => Error::Undetermined { operation, start_ts: None, last: error.to_string() },
        false => error,
    }
}

/// Result of a raw response: its own error is a text, and final.
fn answered(route: &Route, error: String) -> Result<()> {
    if error.is_empty() { Ok(()) } else { Err(Error::Refused { address: route.address.to_string(), reason: error }) }
}
