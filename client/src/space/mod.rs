//! A space: a part of the key space with a name and keys of its own, whose entries may have a time to live. The format
//! is that of the crate `spaces`, as in an embedded store, whose directory may have become this cluster.
//! Here: listing and dropping them, and single operations.
//!
//! | file | what |
//! | --- | --- |
//! | `open.rs`, `allocate.rs` | opens and creates them; chooses a new id |
//! | `merge.rs`, `locate.rs` | ordered scans over shards; the shard, region and nodes of a key |
//! | `views.rs` | spaces within a snapshot or a transaction |
//! | `spread.rs` | has the regions of a new sharded space split |
//! | `sweep.rs` | removes expired entries and the data of dropped spaces |

mod allocate;
pub(crate) mod locate;
mod merge;
mod open;
mod spread;
pub(crate) mod sweep;
pub(crate) mod views;

use std::fmt::Display;
use std::ops::Bound::Unbounded;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp};
use nokv_proto::errors::{ErrorCode, tag};
use nokv_spaces::{
    Directory, Dropped, HEAD_BYTES_MAX, Layout, Sharding, Value, end_of, parts_of, span_of, span_of_prefix, two_way,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::views::{SpaceRange, SpaceSnapshot};
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::history_pin::HistoryPin;
use crate::read::scan::{Pair, ScanRange};
use crate::refusal::{Refusal, THIS_CLIENT};
use crate::routing::lookups::{Lookups, Outcome};
use crate::txn::mutation::Mutation;
use crate::txn::transaction::Transaction;

/// How long a handle is used after it has read its space's record. A drop waits this long, so that no operation that
/// begins after the drop has returned can succeed.
const TRUSTED: Duration = Duration::from_secs(1);

/// An entry's value and its remaining time to live; `None` if it does not expire.
pub type WithTtl = (Bytes, Option<Duration>);

/// A named part of the key space; see [`Client::space`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Space {
    pub(crate) client: Client,
    name: Arc<str>,
    pub(crate) layout: Arc<Layout>,
    is_two_way: bool,
    /// Its record in the directory, which differs from that of any other space of this name.
    opened_as: Bytes,
    /// The last time that it was there, and in which history.
    seen: Arc<Mutex<(Instant, HistoryPin)>>,
    /// The read of the record that is in progress.
    refreshes: Arc<Lookups<(), Result<()>>>,
}

impl Client {
    /// The names of all spaces, in order.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn spaces(&self) -> Result<Vec<String>> {
        let (start, end) = Directory::SPACES.names();
        let records = self.scan(ScanRange { start, end }, usize::MAX).await?;
        let name = |(key, record): Pair| Ok(understood("", Directory::SPACES.named(&key, &record))?.name);
        records.into_iter().map(name).collect()
    }

    /// Drops a space and all its entries, and returns whether it existed. Takes at least a second. Afterwards, all
    /// handles return [`Refusal::SpaceDropped`], and the name can be reused. Returns when the data is deleted; if that
    /// is interrupted, [`Client::sweep_spaces`] finishes it.
    ///
    /// # Errors
    /// As [`Client::space`].
    pub async fn drop_space(&self, name: impl AsRef<str>) -> Result<bool> {
        let name: Arc<str> = name.as_ref().into();
        let key = self.key_of_name(&name)?;
        let client = self.in_one_history().with_reserved_keys();
        let dropped = client.run(|transaction, _attempt| {
            let (name, key) = (name.clone(), key.clone());
            Box::pin(async move {
                let Some(record) = transaction.get(&key).await? else { return Ok::<_, Error>(None) };
                let (space, options) = open::decode(&name, &record)?;
                let dropped_at_ms = transaction.now().physical_ms();
                // The second part has the replicator's records.
                let parts = parts_of(space).into_iter().take(if options.is_two_way { 2 } else { 1 });
                let dropped: Vec<_> = parts.map(|space| Dropped { space, dropped_at_ms }).collect();
                transaction.delete(&key)?;
                dropped.iter().try_for_each(|dropped| transaction.put(dropped.key(), dropped.record()))?;
                Ok(Some(dropped))
            })
        });
        let Some(dropped) = dropped.await? else { return Ok(false) };
        let noticed = Instant::now() + TRUSTED;
        client.anchor_pin().await?;
        if let [entries, _replicators_records] = dropped.as_slice() {
            self.two_way_job(&name, entries.space).end().await;
        }
        tokio::time::sleep_until(noticed).await;
        for part in &dropped {
            client.remove_dropped(part).await?;
        }
        Ok(true)
    }

    fn key_of_name(&self, name: &str) -> Result<Bytes> {
        let bytes_max = self.options().key_bytes_max.saturating_sub(Directory::SPACES.overhead_bytes());
        if name.is_empty() || name.len() > bytes_max {
            return Err(refused(format!("a space name must be 1 to {bytes_max} bytes long, not {}", name.len())));
        }
        Ok(Directory::SPACES.key(name))
    }
}

impl Space {
    /// The name of the space.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The sharding that the space was created with; `None` if it is not sharded.
    pub fn sharding(&self) -> Option<&Sharding> {
        self.layout.sharding.as_ref()
    }

    /// True if it was created for replication in both directions between two clusters.
    pub fn is_two_way(&self) -> bool {
        self.is_two_way
    }

    /// How its keys are stored.
    #[doc(hidden)]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The newest committed value of `key`, unless it has expired.
    ///
    /// # Errors
    /// As [`Client::get`]; [`Refusal::SpaceDropped`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key).await?.map(|(value, _)| value))
    }

    /// Like [`Space::get`], with the remaining time to live; `None` if the entry does not expire.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub async fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let whole_key = self.checked_key(key.as_ref())?;
        let Some(bytes) = self.newest(&whole_key).await? else { return Ok(None) };
        // Only an entry that ends needs a timestamp.
        let ends = understood(key.as_ref(), Value::decode_entry(&bytes))?.ends_at_ms.is_some();
        let now = if ends { self.client.timestamp().await? } else { Timestamp::ZERO };
        let found = read(key.as_ref(), &bytes, now)?;
        if found.is_some() || !ends {
            return Ok(found);
        }
        // It may have been renewed between the read and the timestamp.
        let Some(bytes) = Box::pin(self.newest(&whole_key)).await? else { return Ok(None) };
        read(key.as_ref(), &bytes, now)
    }

    async fn newest(&self, whole_key: &Bytes) -> Result<Option<Bytes>> {
        self.run(|client| async move { client.get(whole_key).await }).await
    }

    /// Sets `key` to `value` in its own transaction, and returns the commit timestamp. Clears any previous time to
    /// live.
    ///
    /// # Errors
    /// As [`Client::put`]; [`Refusal::SpaceDropped`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        self.put_ending(key.as_ref(), value.into(), None).await
    }

    /// Like [`Space::put`], for an entry that expires after `ttl`. An expired entry is invisible, but uses disk space
    /// until it is swept: see [`Client::sweep_spaces`]. When the placement leader changes, entries may expire up to
    /// three seconds early.
    ///
    /// # Errors
    /// [`Error::Refused`] if `ttl` is zero or exceeds the timestamp range; otherwise as [`Space::put`].
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Timestamp> {
        self.put_ending(key.as_ref(), value.into(), Some(ttl)).await
    }

    async fn put_ending(&self, key: &[u8], value: Bytes, ttl: Option<Duration>) -> Result<Timestamp> {
        let whole_key = self.checked_key(key)?;
        // What is wrong is said before anything is sent.
        self.new_value(key, value.clone(), ttl, Timestamp::ZERO)?;
        let make = |start_ts| Ok(Mutation::put(&whole_key, self.new_value(key, value.clone(), ttl, start_ts)?));
        self.run(|client| async move { client.write_with("put", make).await }).await
    }

    /// Removes `key`, if it exists, in its own transaction.
    ///
    /// # Errors
    /// As [`Space::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        let whole_key = self.checked_key(key.as_ref())?;
        let whole_key = &whole_key;
        let deleted = self.run(|client| async move {
            match self.tombstone() {
                Some(tombstone) => client.put(whole_key, tombstone).await,
                None => client.with_reserved_keys().delete(whole_key).await,
            }
        });
        deleted.await
    }

    /// The entries within `bounds` in key order, from a snapshot taken when the first entry is requested.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange {
        SpaceRange::new(self, None, span_of(bounds))
    }

    /// The entries whose keys begin with `prefix`, as [`Space::range`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange {
        SpaceRange::new(self, None, span_of_prefix(prefix.as_ref()))
    }

    /// All entries, as [`Space::range`].
    pub fn iter(&self) -> SpaceRange {
        self.prefix([])
    }

    /// Takes a snapshot of the space. Use [`crate::Snapshot::space`] to read several spaces from one snapshot.
    ///
    /// # Errors
    /// As [`Client::snapshot`].
    pub async fn snapshot(&self) -> Result<SpaceSnapshot> {
        Ok(self.client.snapshot().await?.space(self))
    }

    /// What a value becomes that is put at `now`.
    pub(crate) fn new_value(&self, key: &[u8], value: Bytes, ttl: Option<Duration>, now: Timestamp) -> Result<Bytes> {
        let bytes_max = self.client.options().value_bytes_max.saturating_sub(HEAD_BYTES_MAX);
        if value.len() > bytes_max {
            let key = Bytes::copy_from_slice(key);
            return Err(InvalidInput::ValueTooLarge { key, bytes: value.len(), bytes_max }.into());
        }
        let ends_at_ms = ttl.map(|ttl| end_of(ttl, now)).transpose().map_err(|error| refused(error.to_string()))?;
        let value = Value::bytes(value, ends_at_ms);
        Ok(if self.is_two_way { value.encode_kept() } else { value.encode() })
    }

    /// What a deletion writes, if the other cluster of a two-way space has to learn of it.
    pub(crate) fn tombstone(&self) -> Option<Bytes> {
        self.is_two_way.then(two_way::tombstone)
    }

    /// The key in the key space, if it may be used.
    pub(crate) fn checked_key(&self, key: &[u8]) -> Result<Bytes> {
        let added = self.layout.prefix_bytes() + if self.is_two_way { two_way::KEY_BYTES } else { 0 };
        let bytes_max = self.client.options().key_bytes_max.saturating_sub(added);
        if key.is_empty() {
            return Err(InvalidInput::EmptyKey.into());
        }
        if key.len() > bytes_max {
            return Err(InvalidInput::KeyTooLong { bytes: key.len(), bytes_max }.into());
        }
        self.layout.key(key).map_err(|error| open::invalid(&self.name, &error))
    }

    /// The history in which its id was last confirmed.
    pub(crate) fn pin(&self) -> HistoryPin {
        self.seen.lock().1.clone()
    }

    /// True if the space was seen recently and in the history that `user` is in, so that it need not be looked up.
    pub(crate) fn is_trusted(&self, user: &Client) -> bool {
        self.is_trusted_at(Instant::now(), user)
    }

    /// The same for an operation that began at `began`.
    fn is_trusted_at(&self, began: Instant, user: &Client) -> bool {
        let seen = self.seen.lock();
        began < seen.0 + TRUSTED && user.is_in_history(&seen.1) && self.is_at_home(user, &seen.1)
    }

    /// True if `user` is known to be a client of the cluster in which the space was seen under `pin`.
    fn is_at_home(&self, user: &Client, pin: &HistoryPin) -> bool {
        Arc::ptr_eq(&self.client.inner, &user.inner) || user.is_in_cluster_of(pin)
    }

    /// Refuses if the space was dropped or lost, which is looked up every second and in every new history.
    pub(crate) async fn check(&self) -> Result<()> {
        self.check_with(&self.client).await
    }

    /// The same for a snapshot or a transaction, whose timestamp `user` has allocated.
    pub(crate) async fn check_with(&self, user: &Client) -> Result<()> {
        if self.is_trusted(user) {
            return Ok(());
        }
        Box::pin(self.refresh(user)).await
    }

    /// Reads the record, or waits for another caller's read. A read that is in progress may have begun too early for
    /// this caller, but the next read cannot.
    async fn refresh(&self, user: &Client) -> Result<()> {
        let began = Instant::now();
        for _ in 0..2 {
            match self.refreshes.share((), (Unbounded, Unbounded), self.check_record(began, user)).await {
                Outcome::Own(checked) => return checked,
                Outcome::Shared(_) if self.is_trusted_at(began, user) => return Ok(()),
                Outcome::Shared(Ok(())) => {}
                Outcome::Shared(Err(error)) if began.elapsed() >= self.client.deadline() => return Err(error),
                // The other caller may have had an earlier deadline or another client.
                Outcome::Shared(Err(_)) => break,
            }
        }
        self.check_record(began, user).await
    }

    /// Reads the record within the deadline of an operation that began at `began`.
    async fn check_record(&self, began: Instant, user: &Client) -> Result<()> {
        let client = self.client.with_deadline(self.client.deadline().saturating_sub(began.elapsed()));
        let space = Space { client, ..self.clone() };
        Box::pin(space.record_for(user)).await.map(drop)
    }

    /// Its newest record, if the cluster of `user` has it too. In another cluster its id may be that of another space.
    async fn record_for(&self, user: &Client) -> Result<Bytes> {
        let record = self.record().await?;
        if self.is_at_home(user, &self.pin()) {
            return Ok(record);
        }
        if user.get(Directory::SPACES.key(&self.name)).await?.as_ref() == Some(&record) {
            return Ok(record);
        }
        Err(of_other_cluster(format_args!("space {:?}", self.name)))
    }

    /// Runs a single operation in the history in which the space was seen, or else in the next one that has it.
    async fn run<T, F: Future<Output = Result<T>>>(&self, operation: impl Fn(Client) -> F) -> Result<T> {
        loop {
            self.check().await?;
            let pin = self.pin();
            match operation(self.client.pinned(&pin)).await {
                Err(error) if error.code() == ErrorCode::HistoryEnded && pin.has_ended() => {}
                outcome => return outcome,
            }
        }
    }

    /// Like [`Space::check`], before a read of `transaction`. A drop deletes the entries only after it has taken
    /// effect, so a serializable transaction reads and validates the space's record too.
    async fn check_for(&self, transaction: &Transaction) -> Result<()> {
        let Some(reads) = &transaction.reads else { return self.check_with(&transaction.client).await };
        let key = Directory::SPACES.key(&self.name);
        if !reads.lock().lacks(&key, &self.opened_as) {
            return self.check_with(&transaction.client).await;
        }
        let record = Box::pin(self.record_for(&transaction.client)).await?;
        transaction.record(|reads| reads.add_key(&key, Some(&record), None));
        Ok(())
    }

    /// True if its name was that of another space at `then`.
    pub(crate) async fn is_replacement_since(&self, then: Timestamp) -> Result<bool> {
        let earlier = match self.client.get_at(Directory::SPACES.key(&self.name), then.max(Timestamp(1))).await {
            Err(error) if error.code() == ErrorCode::TimestampInFuture => None,
            record => record?.map(|record| open::decode(&self.name, &record)).transpose()?,
        };
        if earlier == Some(open::decode(&self.name, &self.opened_as)?) {
            return Ok(false);
        }
        self.record().await.map(|_| earlier.is_some())
    }

    /// Its newest record in the directory.
    pub(crate) async fn record(&self) -> Result<Bytes> {
        let (now, mut pin) = (Instant::now(), self.pin());
        let record = loop {
            match self.client.pinned(&pin).get(Directory::SPACES.key(&self.name)).await {
                // The pin of a caller's client is the caller's to replace.
                Err(_) if pin.has_ended() && self.client.pin.is_none() => pin = HistoryPin::default(),
                record => break record?,
            }
        };
        match record {
            // Another cluster may have the same name and id with other options.
            Some(record) if open::decode(&self.name, &record)? == open::decode(&self.name, &self.opened_as)? => {
                let mut seen = self.seen.lock();
                if now >= seen.0 {
                    *seen = (now, pin);
                }
                Ok(record)
            }
            _ => Err(Refusal::SpaceDropped { name: self.name.to_string() }.into()),
        }
    }
}

/// The value of an entry for whoever reads at `at`, and the time that it has left then.
pub(crate) fn read(key: &[u8], bytes: &Bytes, at: Timestamp) -> Result<Option<WithTtl>> {
    understood(key, Value::read(bytes, at))
}

/// What the record of `key` says.
pub(crate) fn understood<T>(key: impl AsRef<[u8]>, decoded: nokv_spaces::Result<T>) -> Result<T> {
    decoded.map_err(|damage| refused(format!("entry {:?}: {damage}", ShownKey::new(&key))))
}

fn of_other_cluster(space: impl Display) -> Error {
    let text = format!("{space} was opened in another cluster; open it with the client that uses it");
    refused(tag(ErrorCode::InvalidInput, text))
}

fn refused(reason: String) -> Error {
    Error::Refused { address: THIS_CLIENT.to_owned(), reason }
}
