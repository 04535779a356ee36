//! A snapshot of the whole keyspace, which can be read any number of times.
//! A snapshot is only a timestamp, so keeping or dropping it costs nothing.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_proto::errors::{ErrorCode, tag};

use super::scan::{Pair, ScanRange};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::refusal::THIS_CLIENT;

/// A consistent, read-only view of the keyspace at one timestamp. Readable for as long as the cluster retains old
/// versions, ten minutes by default; then reads fail with [`crate::Refusal::SnapshotTooOld`]. A named snapshot does not
/// expire: see [`Client::create_snapshot`].
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) client: Client,
    version: Timestamp,
}

impl Client {
    /// Takes a snapshot of the current keyspace.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if there is no timestamp by the deadline.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let version = self.timestamp().await?;
        Ok(self.snapshot_of(version))
    }

    /// The keyspace as it was at `time`, by the cluster's clock.
    ///
    /// # Errors
    /// [`Error::Refused`] if `time` is in the future; otherwise as [`Client::snapshot`].
    pub async fn snapshot_at(&self, time: SystemTime) -> Result<Snapshot> {
        let now = self.timestamp().await?;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let wanted_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        if wanted_ms > now.physical_ms() {
            let ahead_ms = wanted_ms - now.physical_ms();
            let text = format!("the snapshot timestamp is {ahead_ms} ms in the future of the cluster's clock");
            let reason = tag(ErrorCode::TimestampInFuture, format_args!("{text}; specify a time in the past"));
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        }
        // The snapshot includes all commits within that millisecond.
        let version = Timestamp::compose(wanted_ms, Timestamp::LOGICAL_MAX).min(now);
        Ok(self.snapshot_of(version))
    }

    /// The keyspace at a timestamp that has been allocated.
    #[doc(hidden)]
    pub fn snapshot_of(&self, version: Timestamp) -> Snapshot {
        Snapshot { client: self.clone(), version }
    }
}

impl Snapshot {
    /// The snapshot's timestamp.
    pub fn version(&self) -> Timestamp {
        self.version
    }

    /// An alias of [`Snapshot::version`], named as in `nokv-embedded`.
    pub fn timestamp(&self) -> Timestamp {
        self.version
    }

    /// The value of `key` in this snapshot.
    ///
    /// # Errors
    /// As [`Client::get_at`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.get_at(key, self.version).await
    }

    /// The values of `keys` in this snapshot; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Client::get_at`].
    pub async fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        self.client.batch_get_at(keys, self.version).await
    }

    /// The first `limit` pairs of `range` in this snapshot, in key order.
    ///
    /// # Errors
    /// As [`Client::scan_at`].
    pub async fn scan(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.client.scan_at(range.into(), limit, self.version).await
    }
}
