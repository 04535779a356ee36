//! Batch reads, with one request for each region. A key that is blocked by a lock is read again individually, so that
//! the rest of the batch need not be repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{StreamExt as _, TryStreamExt as _, iter};
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb;
use parking_lot::Mutex;

use super::get::{Point, Versioned};
use super::scan::Pair;
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::options::ReadFrom;
use crate::routing::budget::Budget;
use crate::routing::spread::{Batch, OnError, Step};
use crate::txn::mutation::LocatedKey;

/// The results of a batch read so far.
#[derive(Default)]
struct Read {
    found: Vec<(Bytes, Versioned)>,
    /// Keys that the batch requests could not read.
    left: Vec<Bytes>,
}

impl Client {
    /// Returns the latest committed values of `keys`, read independently rather than from one snapshot. Missing keys
    /// are omitted. The method does not wait for locks: it returns the locked keys in the second list.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn newest_of<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<(BTreeMap<Bytes, Bytes>, Vec<Bytes>)> {
        let keys = self.checked(keys)?;
        let point = Point::value(Timestamp::MAX);
        let Read { found, left } = self.read_batches(keys, point, &self.budget("get")).await?;
        Ok((found.into_iter().map(|(key, found)| (key, found.value)).collect(), left))
    }

    /// The values of `keys` as of `at`, and the keys that were not read because they are locked or their values are too
    /// large for one response; both in key order. For NoKV's gateway, whose connections must not wait for each other.
    ///
    /// # Errors
    /// As [`Client::get`].
    #[doc(hidden)]
    pub async fn batch_get_unlocked_at(&self, keys: Vec<Bytes>, at: Timestamp) -> Result<(Vec<Pair>, Vec<Bytes>)> {
        keys.iter().try_for_each(|key| self.check_key(key))?;
        let point = Point::value(at);
        let Read { found, mut left } = self.read_batches(keys, point, &self.budget("batch get")).await?;
        let mut found: Vec<Pair> = found.into_iter().map(|(key, found)| (key, found.value)).collect();
        found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        left.sort_unstable();
        Ok((found, left))
    }

    pub(crate) async fn batch_get_points<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        point: Point,
    ) -> Result<BTreeMap<Bytes, Versioned>> {
        let keys = self.checked(keys)?;
        let budget = self.budget("batch get");
        // Replica reads are sent key by key, to the replicas in round-robin order.
        let Read { mut found, left } = match keys.len() {
            2.. if self.inner.options.read_from == ReadFrom::Leader => self.read_batches(keys, point, &budget).await?,
            _ => Read { left: keys, ..Read::default() },
        };
        let reads = left.into_iter().map(|key| {
            let mut budget = budget.clone();
            async move { Ok::<_, Error>((key.clone(), self.read(key, point, &mut budget).await?)) }
        });
        let pairs = iter(reads).buffer_unordered(self.inner.options.concurrency.max(1));
        let rest: Vec<_> =
            pairs.try_filter_map(async |(key, found)| Ok(found.map(|found| (key, found)))).try_collect().await?;
        found.extend(rest);
        Ok(found.into_iter().collect())
    }

    fn checked<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<Vec<Bytes>> {
        let check = |key: K| self.check_key(key.as_ref()).map(|()| Bytes::copy_from_slice(key.as_ref()));
        keys.into_iter().map(check).collect()
    }

    async fn read_batches(&self, keys: Vec<Bytes>, point: Point, budget: &Budget) -> Result<Read> {
        let read = Mutex::new(Read::default());
        let located = keys.into_iter().map(LocatedKey::from).collect();
        let send = |batch| self.read_batch(batch, point, &read);
        self.spread(located, budget, OnError::Stop, send).await?;
        Ok(read.into_inner())
    }

    async fn read_batch(&self, batch: Batch<LocatedKey>, point: Point, read: &Mutex<Read>) -> Result<Step<LocatedKey>> {
        let Batch { route, items, mut budget } = batch;
        let keys = || items.iter().map(|key| key.user.clone());
        let (version, need_commit_ts) = (point.at.0, point.with_version);
        let context = self.inner.read_tags.context(point.at);
        let request = kvrpcpb::BatchGetRequest { context, keys: keys().collect(), version, need_commit_ts };
        let response = match self.attempt(&route, request, &mut budget).await {
            Ok(Some(response)) => response,
            Ok(None) => return Ok(Step::Again(items, budget)),
            // The response is too large, so the keys are read individually.
            Err(Error::InvalidInput(InvalidInput::MessageTooLarge { .. })) => {
                read.lock().left.extend(keys());
                return Ok(Step::Done);
            }
            Err(error) => return Err(error),
        };
        let Some(response) = self.admit(response).await? else { return Ok(Step::Again(items, budget)) };
        let mut read = read.lock();
        if response.error.is_some() {
            read.left.extend(keys());
            return Ok(Step::Done);
        }
        for pair in response.pairs {
            if pair.error.is_some() {
                read.left.push(pair.key);
            } else {
                read.found.push((pair.key, point.versioned(pair.value, pair.commit_ts, &route.address)?));
            }
        }
        Ok(Step::Done)
    }
}
