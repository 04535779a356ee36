//! Making and removing indexes of a bucket while it is used. Its record says what is to be done; whoever is there does
//! it, and may stop at any moment: the next one begins anew.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Error, ScanRange, Transaction};
use nokv_percolator::failpoint;
use nokv_spaces::{Index, IndexState};

use super::area::Area;
use super::bucket::Bucket;
use super::buckets::{BucketName, read_record};
use super::error::{KvError, Result};
use super::indexes::{Place, has, places};
use super::range::behind;
use crate::testing::failpoints::FILL_WITH_SHARD_NUMBERS;
use crate::waits::WAITS;

/// Indexes of a bucket.
pub(crate) const INDEXES_MAX: usize = 8;
/// Bytes of a name, and of a path.
const NAME_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 255;
/// Entries that are added in one transaction, and times that it is tried.
const PAGE_ROWS: usize = 64;
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);

/// An index that a bucket is to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexWanted {
    pub(crate) name: String,
    /// A JSON Pointer.
    pub(crate) path: String,
    pub(crate) is_unique: bool,
}

impl IndexWanted {
    /// True if `index` is this one, and of use.
    fn is(&self, index: &Index) -> bool {
        let is_alive = matches!(index.state, IndexState::Filling | IndexState::Ready);
        is_alive && (&index.name, &index.path, index.is_unique) == (&self.name, &self.path, self.is_unique)
    }

    fn check(&self) -> Result<()> {
        let Self { name, path, .. } = self;
        let fault = if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            format!("invalid index name {name:?}: it must be 1 to {NAME_BYTES_MAX} bytes long")
        } else if !path.is_empty() && !path.starts_with('/') || path.len() > PATH_BYTES_MAX {
            format!(
                "{path:?} is not a JSON Pointer of at most {PATH_BYTES_MAX} bytes: use /email for the member \"email\""
            )
        } else {
            return Ok(());
        };
        Err(KvError::Invalid(fault))
    }
}

/// # Errors
/// What cannot be, before anything is done.
pub(crate) fn check_wanted(wanted: &[IndexWanted]) -> Result<()> {
    if wanted.len() > INDEXES_MAX {
        return Err(KvError::Invalid(format!("{} indexes exceed the limit of {INDEXES_MAX} per bucket", wanted.len())));
    }
    for (at, index) in wanted.iter().enumerate() {
        index.check()?;
        if wanted.iter().take(at).any(|before| before.name == index.name) {
            return Err(KvError::Invalid(format!("duplicate index name {:?}", index.name)));
        }
    }
    Ok(())
}

/// The indexes of a new bucket, which has nothing that could be missing in them.
pub(crate) fn first_indexes(wanted: &[IndexWanted], transaction: &Transaction) -> Vec<Index> {
    wanted.iter().zip(transaction.start_ts().0..).map(|(index, id)| new(index, id, IndexState::Ready)).collect()
}

/// What a bucket's record names once `wanted` are to be its indexes.
pub(crate) fn next_indexes(bucket: &Bucket, wanted: &[IndexWanted], transaction: &Transaction) -> Vec<Index> {
    let since = |index: &Index| Index { since_ms: bucket.since_ms(index), ..index.clone() };
    let kept = bucket.indexes.iter().map(|index| match index.state {
        IndexState::Dropped => since(index),
        _ if wanted.iter().any(|wanted| wanted.is(index)) => since(index),
        _ => Index { state: IndexState::Dropped, since_ms: 0, ..index.clone() },
    });
    let missing = wanted.iter().filter(|wanted| !bucket.indexes.iter().any(|index| wanted.is(index)));
    let added = missing.zip(transaction.start_ts().0..).map(|(index, id)| new(index, id, IndexState::Filling));
    kept.chain(added).collect()
}

fn new(wanted: &IndexWanted, id: u64, state: IndexState) -> Index {
    let IndexWanted { name, path, is_unique } = wanted.clone();
    Index { id, name, path, is_unique, state, since_ms: 0 }
}

/// Does all that is to be done for the indexes of a bucket, one after the other.
pub(crate) async fn finish_indexes(client: &Client, name: &BucketName) -> Result<()> {
    loop {
        let Some(bucket) = read_record(client, name).await? else { return Ok(()) };
        let is_open = |index: &&Index| matches!(index.state, IndexState::Filling | IndexState::Dropped);
        let Some(index) = bucket.indexes.iter().find(is_open) else { return Ok(()) };
        let now = client.timestamp().await?;
        let due_ms = bucket.since_ms(index) + WAITS.complete_after_ms();
        let wait = Duration::from_millis(due_ms.saturating_sub(now.physical_ms()));
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
            continue;
        }
        let next = if index.state == IndexState::Dropped {
            let (start, end) = index.entries(bucket.layout.space);
            client.delete_range(ScanRange { start, end }).await?;
            None
        } else {
            Some(if fill(client, &bucket, index).await? { IndexState::Ready } else { IndexState::Refused })
        };
        replace(client, name, index, next).await?;
    }
}

/// Notes that an index has come into its next state, or is gone, if nobody has changed it meanwhile.
async fn replace(client: &Client, name: &BucketName, index: &Index, next: Option<IndexState>) -> Result<()> {
    let changed = client.run(|transaction, _attempt| {
        let (name, index) = (name.clone(), index.clone());
        Box::pin(async move {
            let Some((directory, bucket)) = name.find(transaction).await? else { return Ok::<_, KvError>(()) };
            let indexes = bucket.indexes.iter().filter_map(|known| {
                let known = Index { since_ms: bucket.since_ms(known), ..known.clone() };
                if known.id != index.id || known.state != index.state {
                    return Some(known);
                }
                next.map(|state| Index { state, since_ms: 0, ..known })
            });
            name.write(transaction, directory, &bucket.layout, indexes.collect())?;
            Ok(())
        })
    });
    changed.await
}

/// Adds the entries of all that is in the bucket. Whoever writes meanwhile does so as well, so it does not matter that
/// the pages are of different moments. False if the index cannot take what is there.
async fn fill(client: &Client, bucket: &Bucket, index: &Index) -> Result<bool> {
    let (mut start, end) = bucket.layout.space.prefix_range(&[]);
    let mut attempts = 0;
    while start < end {
        match fill_page(client, bucket, index, ScanRange { start: start.clone(), end: end.clone() }).await {
            Ok(Some(next)) => (start, attempts) = (next, 0),
            Ok(None) => return Ok(false),
            Err(KvError::Client(Error::Aborted { .. })) if attempts < ATTEMPTS => {
                attempts += 1;
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Adds the entries of the first page of `range`; returns where the rest begins, or `None` if they cannot be.
async fn fill_page(client: &Client, bucket: &Bucket, index: &Index, range: ScanRange) -> Result<Option<Bytes>> {
    let area = Area::Bucket(Arc::new(bucket.clone()));
    let mut transaction = client.begin().await?;
    let now = transaction.start_ts();
    let rows = client.scan_at(range.clone(), PAGE_ROWS, now).await?;
    let next = match rows.last() {
        Some((last, _)) if rows.len() == PAGE_ROWS => behind(last),
        _ => range.end,
    };
    for (whole_key, value) in rows {
        let key = match failpoint::is_on(FILL_WITH_SHARD_NUMBERS) {
            true => whole_key.slice(bucket.layout.space.prefix_bytes()..),
            false => area.strip(&whole_key),
        };
        let found = nokv_client::Versioned { value, version: now };
        let Some(entry) = area.entry(&key, found, now)? else { continue };
        let value = match places(&entry.value, std::iter::once(index)).pop() {
            Some(Place::At(value)) => value,
            Some(Place::TooLong | Place::Malformed(_)) => return Ok(None),
            Some(Place::None) | None => continue,
        };
        let (entry, to) = index.entry(bucket.layout.space, &value, &key);
        let holder = match index.is_unique {
            true => transaction.get(&entry).await?.filter(|holder| *holder != key),
            false => None,
        };
        if let Some(holder) = holder
            && has(client, bucket, index, &value, &holder, now).await?
        {
            return Ok(None);
        }
        transaction.put(entry, to)?;
    }
    transaction.commit().await?;
    Ok(Some(next))
}
