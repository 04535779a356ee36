//! Plain keys, a space or a bucket, for the commands that read and write them without a gateway.
//! Writes are ordinary transactions, so indexes, change feeds, backups and other clusters follow them.

use bytes::Bytes;
use nokv_client::{Client, Error, ErrorCode, Pair, Result, ScanRange, Space, Timestamp};
use nokv_proto::errors::tag;
use nokv_spaces::{Layout, Value};

use crate::key_set_script::{Script, ScriptOutcome};
use crate::kv::area::Area;
use crate::kv::buckets::{BucketName, read_record};
use crate::kv::error::KvError;
use crate::kv::hold::Hold;
use crate::kv::load::delete_all;
use crate::kv::range::behind;
use crate::limits::budget::GATEWAY;

/// Keys that are read at once without their values.
const PAGE_KEYS: usize = 1_024;

/// The keys that a command is about, in one history of the cluster.
pub struct KeySet {
    client: Client,
    source: Source,
}

/// The direction of a scan, and whether it returns values.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ScanMode {
    /// Descending key order.
    pub reverse: bool,
    /// The values may be empty.
    pub keys_only: bool,
}

impl ScanMode {
    /// A mode with these fields.
    pub fn new(reverse: bool, keys_only: bool) -> Self {
        Self { reverse, keys_only }
    }
}

enum Source {
    Area(Area),
    /// Only the client library writes its tombstones.
    TwoWay(Space),
}

impl KeySet {
    /// The transactional keys that are not reserved.
    pub fn plain(client: &Client) -> Self {
        Self { client: client.in_one_history(), source: Source::Area(Area::Plain) }
    }

    /// The entries of a space; `None` if it does not exist.
    pub async fn space(client: &Client, name: &str) -> Result<Option<Self>> {
        let client = client.in_one_history();
        match client.existing_space(name).await? {
            Some(space) if space.is_two_way() => Ok(Some(Self { client, source: Source::TwoWay(space) })),
            Some(_) => Self::named(client, &BucketName::of_space(name)).await,
            None => Ok(None),
        }
    }

    /// The entries of a bucket; `None` if it does not exist.
    pub async fn bucket(client: &Client, account: &str, name: &str) -> Result<Option<Self>> {
        Self::named(client.in_one_history(), &BucketName::new(account, name).map_err(for_client)?).await
    }

    async fn named(client: Client, name: &BucketName) -> Result<Option<Self>> {
        let client = client.with_reserved_keys();
        let bucket = read_record(&client, name).await.map_err(for_client)?;
        Ok(bucket.map(|bucket| Self { client, source: Source::Area(Area::Bucket(bucket.into())) }))
    }

    /// The client from which its timestamps must come.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// `None` for plain keys.
    pub fn layout(&self) -> Option<&Layout> {
        match &self.source {
            Source::Area(Area::Plain) => None,
            Source::Area(Area::Bucket(bucket)) => Some(&bucket.layout),
            Source::TwoWay(space) => Some(space.layout()),
        }
    }

    /// False if its name led elsewhere at `at`, or nowhere. It would then look empty.
    pub async fn existed_at(&self, at: Timestamp) -> Result<bool> {
        let name = match &self.source {
            Source::Area(Area::Plain) => return Ok(true),
            Source::Area(Area::Bucket(bucket)) => bucket.name.clone(),
            Source::TwoWay(space) => BucketName::of_space(space.name()),
        };
        Ok(name.space_at(&self.client, at).await.map_err(for_client)? == self.layout().map(|layout| layout.space))
    }

    /// The value of `key` as of `at`.
    pub async fn get(&self, key: Bytes, at: Timestamp) -> Result<Option<Bytes>> {
        let stored = self.stored_key(key)?;
        let Some(bytes) = self.client.get_at(&stored, at).await? else { return Ok(None) };
        Ok(self.entry((stored, bytes), at)?.map(|(_, value)| value.payload))
    }

    fn stored_key(&self, key: Bytes) -> Result<Bytes> {
        let Some(layout) = self.layout() else { return Ok(key) };
        layout.key(&key).map_err(|error| for_client(KvError::Invalid(error.to_string())))
    }

    /// Calls `visit` with each key that has `prefix` as of `at`, and its value, which may be empty with `keys_only`.
    /// Keys ascend within each shard. One page is in memory, and garbage collection waits, however slow `visit` is.
    pub async fn for_each<E: From<Error>>(
        &self,
        prefix: &[u8],
        at: Timestamp,
        keys_only: bool,
        mut visit: impl AsyncFnMut(Bytes, Value) -> Result<(), E>,
    ) -> Result<(), E> {
        let range = ScanRange::prefix(prefix);
        let ranges = match self.layout().map(|layout| layout.ranges(&range.start, &range.end)) {
            Some(shards) => shards.into_iter().map(|(start, end)| ScanRange { start, end }).collect(),
            None => Area::Plain.ranges(&range),
        };
        let walk = async {
            for range in ranges {
                // Whether an entry has expired is in its value.
                match keys_only && self.layout().is_none() {
                    true => self.walk_keys(range, at, &mut visit).await?,
                    false => self.walk_entries(range, at, &mut visit).await?,
                }
            }
            Ok::<_, E>(())
        };
        Hold::new(self.client.clone(), at, self.client.timestamp().await?).during(walk).await?;
        // This fails if the cluster has lost commits meanwhile.
        self.client.timestamp().await?;
        Ok(())
    }

    async fn walk_keys<E: From<Error>>(
        &self,
        mut range: ScanRange,
        at: Timestamp,
        visit: &mut impl AsyncFnMut(Bytes, Value) -> Result<(), E>,
    ) -> Result<(), E> {
        loop {
            let keys = self.client.scan_keys_at(range.clone(), PAGE_KEYS, at).await?;
            let next = keys.get(PAGE_KEYS - 1).map(|last| behind(last));
            for key in keys {
                visit(key, Value::bytes(Bytes::new(), None)).await?;
            }
            let Some(next) = next else { return Ok(()) };
            range.start = next;
        }
    }

    async fn walk_entries<E: From<Error>>(
        &self,
        range: ScanRange,
        at: Timestamp,
        visit: &mut impl AsyncFnMut(Bytes, Value) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pairs = self.client.snapshot_of(at).scan_stream(range);
        while let Some(pair) = pairs.next().await {
            if let Some((key, value)) = self.entry(pair?, at)? {
                visit(key, value).await?;
            }
        }
        Ok(())
    }

    /// What a user sees of a stored pair.
    fn entry(&self, (key, bytes): Pair, at: Timestamp) -> Result<Option<(Bytes, Value)>> {
        let Some(layout) = self.layout() else { return Ok(Some((key, Value::bytes(bytes, None)))) };
        let key = layout.strip(&key).unwrap_or_default();
        match Value::decode_entry(&bytes) {
            Ok(value) => Ok((!value.has_expired(at)).then_some((key, value))),
            Err(damage) => Err(for_client(KvError::Damaged { key, damage })),
        }
    }

    /// The first `limit` pairs of `range` as of `at`, in the order of `mode`. A range of plain keys includes reserved
    /// keys only if it starts among them.
    pub async fn scan(&self, mut range: ScanRange, limit: usize, mode: ScanMode, at: Timestamp) -> Result<Vec<Pair>> {
        let Some(layout) = self.layout() else { return self.scan_plain(range, limit, mode, at).await };
        let (mut pairs, mut expired) = (Vec::new(), 0);
        while pairs.len() < limit {
            // Expired entries come in runs. The expiry time is in the value, so values are always read.
            let wanted = limit - pairs.len() + PAGE_KEYS.min(expired);
            let rows = self.client.scan_layout_at(layout, range.clone(), wanted, mode.reverse, false, at).await?;
            let last = rows.get(wanted - 1).and_then(|(last, _)| layout.strip(last));
            for row in rows {
                match self.entry(row, at)? {
                    Some((key, value)) => pairs.push((key, value.payload)),
                    None => expired += 1,
                }
            }
            match last {
                Some(last) if !mode.reverse => range.start = behind(&last),
                Some(last) if last > range.start => range.end = last,
                _ => break,
            }
        }
        pairs.truncate(limit);
        Ok(pairs)
    }

    async fn scan_plain(&self, range: ScanRange, limit: usize, mode: ScanMode, at: Timestamp) -> Result<Vec<Pair>> {
        let (mut parts, mut pairs, client) = (range.without_reserved(), Vec::new(), &self.client);
        if mode.reverse {
            parts.reverse();
        }
        let without_values = |keys: Vec<Bytes>| Vec::from_iter(keys.into_iter().map(|key| (key, Bytes::new())));
        for part in parts {
            let wanted = limit - pairs.len();
            pairs.extend(match (mode.keys_only, mode.reverse) {
                (false, false) => client.scan_at(part, wanted, at).await?,
                (false, true) => client.scan_reverse_at(part, wanted, at).await?,
                (true, false) => without_values(client.scan_keys_at(part, wanted, at).await?),
                (true, true) => without_values(client.scan_keys_reverse_at(part, wanted, at).await?),
            });
        }
        Ok(pairs)
    }

    /// Runs `script` as one transaction, and maintains the indexes of a bucket.
    pub async fn run(&self, script: Script) -> Result<ScriptOutcome> {
        let Source::Area(area) = &self.source else {
            return Err(for_client(KvError::Invalid("a two-way space requires an ordinary transaction".to_owned())));
        };
        script.run(&self.client, area.clone()).await.map_err(for_client)
    }

    /// Deletes `keys` in one transaction, and returns its commit timestamp.
    pub async fn delete(&self, keys: &[Bytes]) -> Result<Timestamp> {
        let space = match &self.source {
            Source::Area(area) => return delete_all(&self.client, area, keys).await.map_err(for_client),
            Source::TwoWay(space) => space,
        };
        let deleted = self.client.run_with_version(|transaction, _attempt| {
            Box::pin(std::future::ready(keys.iter().try_for_each(|key| transaction.space(space).delete(key))))
        });
        deleted.await.map(|((), commit_ts)| commit_ts)
    }

    /// Fails if `key` may not be written: a lock needs the permission, and a cluster that is not a standby.
    pub async fn check_writable(&self, key: Bytes) -> Result<()> {
        let mut probe = self.client.begin_pessimistic().await?;
        probe.lock_keys([self.stored_key(key)?]).await?;
        probe.rollback();
        self.client.drain().await;
        Ok(())
    }
}

pub(crate) fn for_client(error: KvError) -> Error {
    match error {
        KvError::Client(error) => error,
        error => {
            let reason = tag(error.code().unwrap_or(ErrorCode::Refused), &error);
            Error::Refused { address: GATEWAY.to_owned(), reason }
        }
    }
}
