//! Buckets: spaces of an account, by name. A gateway remembers for a few seconds where a name leads; whoever removes a
//! bucket waits for longer than that, and so does whoever uses its name again: nothing is written into one that is
//! reported as removed or replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use nokv_client::{Client, Feature, HistoryPin, ScanRange, Timestamp, Transaction, Versioned};
use nokv_spaces::{AccountId, Directory, Dropped, Index, Kind, Layout, Space, SpaceOptions, parts_of};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::accounts::{add, check_name, earlier_buckets, find, find_or_add, to_its_end};
use super::bucket::Bucket;
use super::distribution::Distribution;
use super::error::{KvError, Result};
use super::make_indexes::{IndexWanted, check_wanted, first_indexes, is_unfinished, job_of, next_indexes};
use super::new_name::{Named, name_anew};
use crate::waits::WAITS;

/// Names that are remembered.
const NAMES_MAX: usize = 10_000;

/// An account, and one of its buckets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BucketName {
    account: String,
    bucket: String,
}

impl BucketName {
    /// # Errors
    /// A name that is empty, too long, or has other characters than a to z, 0 to 9 and the hyphen.
    pub(crate) fn new(account: &str, bucket: &str) -> Result<Self> {
        check_name(account)?;
        check_name(bucket)?;
        Ok(Self { account: account.to_owned(), bucket: bucket.to_owned() })
    }

    /// A space of the client library, which is stored as a bucket of no account.
    pub(crate) fn of_space(name: &str) -> Self {
        Self { account: String::new(), bucket: name.to_owned() }
    }

    /// Its directory, and what its record says, if there is one of this name.
    pub(super) async fn find(&self, transaction: &Transaction) -> Result<Option<(Directory<'_>, Bucket)>> {
        let read_at = Instant::now();
        let own = if self.account.is_empty() { None } else { find(transaction, &self.account).await? };
        let own = own.map(|account| Directory::of(account, Kind::Space));
        for directory in own.into_iter().chain([earlier_buckets(&self.account)]) {
            let key = directory.key(&self.bucket);
            let Some(Versioned { value, version }) = transaction.get_committed(&key).await? else { continue };
            let decoded = directory.space_with_options(&value);
            let (space, mut options) = decoded.map_err(|damage| KvError::Damaged { key, damage })?;
            let (layout, indexes) = (Layout { space, sharding: options.sharding.take() }, take(&mut options.indexes));
            if options.is_two_way {
                let why = "a two-way space cannot be loaded or indexed; write with `nokv txn` or the client library";
                return Err(KvError::Invalid(why.to_owned()));
            }
            if options != SpaceOptions::default() {
                return Err(KvError::Invalid("the space has options that only the client library supports".to_owned()));
            }
            let pin = HistoryPin::default();
            return Ok(Some((directory, Bucket { name: self.clone(), read_at, pin, layout, indexes, version })));
        }
        Ok(None)
    }

    /// Where the entries of the bucket with this name were at `then`, if there was one.
    pub(crate) async fn space_at(&self, client: &Client, then: Timestamp) -> Result<Option<Space>> {
        let account = match self.account.as_str() {
            "" => None,
            account => space_at(client, Directory::ACCOUNTS, account, then).await?,
        };
        let own = account.map(|part| Directory::of(AccountId(part.id.0), Kind::Space));
        for directory in own.into_iter().chain([earlier_buckets(&self.account)]) {
            if let Some(space) = space_at(client, directory, &self.bucket, then).await? {
                return Ok(Some(space));
            }
        }
        Ok(None)
    }

    /// The key of the record by which this name leads to `space`.
    pub(super) fn record_key(&self, space: Space) -> Bytes {
        if space.account == AccountId::NONE {
            earlier_buckets(&self.account).key(&self.bucket)
        } else {
            Directory::of(space.account, Kind::Space).key(&self.bucket)
        }
    }

    /// Writes its record.
    pub(super) fn write(
        &self,
        transaction: &mut Transaction,
        directory: Directory<'_>,
        layout: &Layout,
        indexes: Vec<Index>,
    ) -> Result<()> {
        let options = SpaceOptions { sharding: layout.sharding.clone(), ..SpaceOptions::default() };
        let options = SpaceOptions { indexes, ..options };
        Ok(transaction.put(directory.key(&self.bucket), Directory::record_of(layout.space.id, &options))?)
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.account, self.bucket)
    }
}

async fn space_at(client: &Client, directory: Directory<'_>, name: &str, then: Timestamp) -> Result<Option<Space>> {
    let key = directory.key(name);
    let Some(record) = client.get_at(&key, then).await? else { return Ok(None) };
    let (space, _) = directory.space_with_options(&record).map_err(|damage| KvError::Damaged { key, damage })?;
    Ok(Some(space))
}

/// A bucket as its record is now, if there is one of this name.
pub(crate) async fn read_record(client: &Client, name: &BucketName) -> Result<Option<Bucket>> {
    let read_at = Instant::now();
    let client = client.in_one_history();
    let Some((_, bucket)) = name.find(&client.begin().await?).await? else { return Ok(None) };
    client.anchor_pin_at(bucket.version).await?;
    Ok(Some(Bucket { read_at, pin: client.history_pin(), ..bucket }))
}

/// For whoever names one that is not there.
pub(crate) const NO_BUCKET: &str = "bucket not found: create it with `nokv bucket create ACCOUNT/BUCKET`";

/// The buckets that a gateway knows.
#[derive(Debug, Default)]
pub(crate) struct Buckets(Mutex<BTreeMap<BucketName, Arc<Bucket>>>);

impl Buckets {
    /// Where a bucket's entries are, if there is one of this name.
    pub(crate) async fn find(&self, client: &Client, name: &BucketName) -> Result<Option<Arc<Bucket>>> {
        // A standby that catches up passes the waits of a deletion in no time.
        if let Some(bucket) = self.0.lock().get(name)
            && !client.is_standby()
            && bucket.read_at.elapsed() < WAITS.trusted
            && client.is_in_history(&bucket.pin)
        {
            return Ok(Some(bucket.clone()));
        }
        let Some(bucket) = read_record(client, name).await?.map(Arc::new) else {
            self.0.lock().remove(name);
            return Ok(None);
        };
        let mut known = self.0.lock();
        if known.len() >= NAMES_MAX {
            known.clear();
        }
        known.insert(name.clone(), bucket.clone());
        Ok(Some(bucket))
    }

    /// Makes a bucket; false if there is one of this name. `indexes` are those that it has from now on; `None` leaves
    /// them as they are.
    pub(crate) async fn put(
        &self,
        client: &Client,
        name: &BucketName,
        distribution: &Distribution,
        indexes: Option<Vec<IndexWanted>>,
    ) -> Result<bool> {
        check_wanted(indexes.as_deref().unwrap_or_default())?;
        if distribution.sharding().is_some() {
            client.require_sharding().await?;
        }
        let has_indexes = indexes.as_ref().is_some_and(|indexes| !indexes.is_empty());
        let exact = if has_indexes && client.enables(Feature::ExactIndexes).await? { Index::EXACT } else { 0 };
        let made = name_anew(client, |transaction, names| {
            let (name, distribution, indexes) = (name.clone(), distribution.clone(), indexes.clone());
            Box::pin(async move {
                let first_id = transaction.start_ts().0 | exact;
                if let Some((directory, bucket)) = name.find(transaction).await? {
                    distribution.check(bucket.layout.sharding.as_ref())?;
                    let next = indexes.map(|indexes| next_indexes(&bucket, &indexes, first_id));
                    if let Some(next) = next.filter(|next| !are_same(next, &bucket.indexes)) {
                        name.write(transaction, directory, &bucket.layout, next)?;
                    }
                    return Ok(Named::Done(None));
                }
                let own = match find(transaction, &name.account).await? {
                    Some(account) => Directory::of(account, Kind::Space).key(&name.bucket),
                    None => Directory::ACCOUNTS.key(&name.account),
                };
                let keys = [own, earlier_buckets(&name.account).key(&name.bucket)];
                if let Some(wait) = names.wait_for(keys, transaction.start_ts()).await? {
                    return Ok(wait);
                }
                let (account, _) = find_or_add(transaction, &name.account).await?;
                let directory = Directory::of(account, Kind::Space);
                let id = add(transaction, directory, &name.bucket).await?;
                let indexes = first_indexes(&indexes.unwrap_or_default(), first_id);
                let space = Space { account, kind: Kind::Space, id };
                let layout = Layout { space, sharding: distribution.sharding().cloned() };
                name.write(transaction, directory, &layout, indexes)?;
                Ok(Named::Done(Some(directory.key(&name.bucket))))
            })
        });
        let made = made.await?;
        self.0.lock().remove(name);
        if let (Some(directory_key), Some(_)) = (&made, distribution.sharding()) {
            client.spread_space(directory_key).await;
        }
        Ok(made.is_some())
    }

    /// Removes a bucket with all its entries; false if there is none of this name. What is interrupted is ended by
    /// whoever sweeps.
    pub(crate) async fn remove(self: &Arc<Self>, client: &Client, name: BucketName) -> Result<bool> {
        let (buckets, client) = (self.clone(), client.in_one_history());
        to_its_end(async move { buckets.remove_now(&client, &name).await }).await
    }

    async fn remove_now(&self, client: &Client, name: &BucketName) -> Result<bool> {
        let removed = client.run(|transaction, _attempt| {
            let name = name.clone();
            Box::pin(async move {
                let Some((directory, bucket)) = name.find(transaction).await? else { return Ok::<_, KvError>(None) };
                transaction.delete(directory.key(&name.bucket))?;
                let count = if bucket.indexes.is_empty() { 1 } else { 2 };
                let parts: Vec<_> = parts_of(bucket.layout.space).into_iter().take(count).collect();
                for space in &parts {
                    let dropped = Dropped { space: *space, dropped_at_ms: transaction.start_ts().physical_ms() };
                    transaction.put(dropped.key(), dropped.record())?;
                }
                Ok(Some((bucket, parts)))
            })
        });
        let Some((bucket, parts)) = removed.await? else { return Ok(false) };
        self.0.lock().remove(name);
        client.anchor_pin().await.map_err(KvError::after_deletion)?;
        for index in &bucket.indexes {
            if is_unfinished(index) {
                job_of(client, &bucket, index).end().await;
            }
        }
        tokio::time::sleep(WAITS.removed_after()).await;
        for space in parts {
            let (start, end) = space.prefix_range(&[]);
            client.delete_range(ScanRange { start, end }).await.map_err(KvError::after_deletion)?;
        }
        Ok(true)
    }

    /// The names of an account's buckets, in order.
    pub(crate) async fn list(&self, client: &Client, account: &str) -> Result<Vec<String>> {
        check_name(account)?;
        let transaction = client.begin().await?;
        let own = find(&transaction, account).await?.map(|account| Directory::of(account, Kind::Space));
        let mut names = BTreeSet::new();
        for directory in own.into_iter().chain([earlier_buckets(account)]) {
            let (start, end) = directory.names();
            for (key, record) in transaction.scan(ScanRange { start, end }, usize::MAX).await? {
                let named = directory.named(&key, &record);
                names.insert(named.map_err(|damage| KvError::Damaged { key, damage })?.name);
            }
        }
        Ok(names.into_iter().collect())
    }
}

/// True if nothing is to be written: a time that is only written out changes nothing.
fn are_same(next: &[Index], known: &[Index]) -> bool {
    next.len() == known.len()
        && next
            .iter()
            .zip(known)
            .all(|(next, known)| (next.id, next.state, &next.name) == (known.id, known.state, &known.name))
}
