//! One expiry pass over buckets and spaces: deletes expired entries with their index entries, the data of deleted
//! buckets, and expired idempotency records. It also finishes index builds that were interrupted.

use bytes::Bytes;
use nokv_client::{Client, Error, ScanRange};
use nokv_spaces::{AccountId, Directory, Lifetime};
use slog::{Logger, debug};

use super::area::Area;
use super::bucket::Bucket;
use super::buckets::{BucketName, read_record};
use super::error::KvError;
use super::make_indexes::finish_indexes;
use super::range::behind;
use super::request::{Condition, Operation, Request, Test};
use super::transact::transact;

/// Entries that are read at once.
const ROWS: usize = 256;

/// Sweeps the buckets of all accounts once, and returns the number of entries deleted. It may be cancelled at any time.
pub(crate) async fn sweep_buckets(client: &Client, log: &Logger) -> Result<u64, Error> {
    let removed = client.sweep_spaces().await?;
    Ok(removed + sweep_indexed(client, log).await?)
}

/// Sweeps the buckets that have indexes, which the client skips.
async fn sweep_indexed(client: &Client, log: &Logger) -> Result<u64, Error> {
    let mut removed = 0;
    for name in all_buckets(client).await? {
        let swept = async {
            let Some(bucket) = read_record(client, &name).await?.filter(|bucket| !bucket.indexes.is_empty()) else {
                return Ok(0);
            };
            finish_indexes(client, &name).await?;
            remove_expired(client, bucket).await
        };
        match swept.await {
            Ok(entries) => removed += entries,
            Err::<_, KvError>(error) => debug!(log, "failed to sweep a bucket, will retry"; "error" => %error),
        }
    }
    Ok(removed)
}

/// The buckets of all accounts. Those from before accounts had a part of their own are named in the common one.
async fn all_buckets(client: &Client) -> Result<Vec<BucketName>, Error> {
    let pairs = async |(start, end)| client.scan(ScanRange { start, end }, usize::MAX).await;
    let mut parts = vec![(AccountId::NONE, String::new())];
    for (key, record) in pairs(Directory::ACCOUNTS.names()).await? {
        // What a newer version has written is its business.
        if let Ok(named) = Directory::ACCOUNTS.named(&key, &record) {
            parts.push((AccountId(named.space.id.0), named.name));
        }
    }
    let mut buckets = Vec::new();
    for (part, owner) in parts {
        for (key, _) in pairs(Directory::all_spaces(part)).await? {
            let Some((account, bucket)) = Directory::account_and_name(&key) else { continue };
            // Spaces without an account have no indexes.
            let account = if part == AccountId::NONE { &account } else { &owner };
            buckets.extend(BucketName::new(account, &bucket));
        }
    }
    Ok(buckets)
}

/// Removes expired entries as any writer does, unless they are written anew.
async fn remove_expired(client: &Client, bucket: Bucket) -> Result<u64, KvError> {
    let (start, end) = bucket.layout.space.prefix_range(&[]);
    let (area, mut range, mut removed) = (Area::Bucket(bucket.into()), ScanRange { start, end }, 0);
    loop {
        let now = client.timestamp().await?;
        let rows = client.scan_at(range.clone(), ROWS, now).await?;
        let Some((last, _)) = rows.last() else { break };
        range.start = behind(last);
        let has_expired = |value: &Bytes| Lifetime::of(value, now) == Lifetime::Expired;
        let keys: Vec<_> =
            rows.iter().filter(|(_, value)| has_expired(value)).map(|(key, _)| area.strip(key)).collect();
        if !keys.is_empty() {
            let test = Test::Exists(false);
            let conditions = keys.iter().map(|key| Condition { key: key.clone(), test: test.clone() }).collect();
            let then: Vec<_> = keys.into_iter().map(Operation::Delete).collect();
            let count = then.len() as u64;
            let request = Request { area: area.clone(), conditions, then, otherwise: vec![], unchanged: None };
            removed += if transact(client, request, None).await?.succeeded { count } else { 0 };
        }
        if rows.len() < ROWS {
            break;
        }
    }
    Ok(removed)
}
