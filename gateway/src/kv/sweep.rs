//! One expiry pass over buckets and spaces: deletes expired entries with their index entries, the data of deleted
//! buckets, and expired idempotency records. Another pass resumes index builds that were interrupted.

use bytes::Bytes;
use nokv_client::expiry::{Remover, sweep};
use nokv_client::{Client, Error, ScanRange, Transaction};
use nokv_spaces::{AccountId, Directory, Index, Space};
use slog::{Logger, warn};

use super::area::Area;
use super::buckets::{BucketName, read_record};
use super::error::KvError;
use super::make_indexes::{finish_indexes, is_unfinished, job_of};
use super::request::{Condition, Operation, Request, Test};
use super::transact::transact;

/// Time after a build in which a sweep looks for its job. A leader of release 0.3 audits each such call.
const JOB_WATCH_MS: u64 = 30 * 60_000;

/// Sweeps the buckets of all accounts once, and returns the number of entries deleted. It may be cancelled at any time.
pub(crate) async fn sweep_buckets(client: &Client, log: &Logger) -> Result<u64, KvError> {
    let mut removed = Ok(client.sweep_spaces().await?);
    // The client skips the buckets that have indexes. One that fails does not stop the others.
    for name in buckets_with(client, |indexes| indexes.is_none_or(|indexes| !indexes.is_empty())).await? {
        let swept = remove_expired(client, &name).await;
        if let Err(error) = &swept {
            warn!(log, "failed to sweep a bucket, will retry"; "bucket" => %name, "error" => %error);
        }
        removed = removed.and_then(|before| swept.map(|entries| before + entries));
    }
    removed
}

/// Takes over the index builds that have no owner. Each reports its errors in its own job.
pub(crate) async fn resume_indexes(client: &Client, log: &Logger) -> Result<(), KvError> {
    for name in buckets_with(client, |indexes| indexes.unwrap_or_default().iter().any(is_unfinished)).await? {
        if let Err(error) = finish_indexes(client, &name, log).await {
            warn!(log, "failed to finish building an index; will retry"; "bucket" => %name, "error" => %error);
        }
    }
    Ok(())
}

/// The buckets with such indexes, which are `None` if the record cannot be read.
/// Those from before accounts had a part of their own are named in the common one.
async fn buckets_with(client: &Client, are_such: fn(Option<&[Index]>) -> bool) -> Result<Vec<BucketName>, Error> {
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
        for (key, record) in pairs(Directory::all_spaces(part)).await? {
            let indexes = Directory::SPACES.space_with_options(&record).ok().map(|(_, options)| options.indexes);
            if !are_such(indexes.as_deref()) {
                continue;
            }
            let Some((account, bucket)) = Directory::account_and_name(&key) else { continue };
            // Spaces without an account have no indexes.
            let account = if part == AccountId::NONE { &account } else { &owner };
            buckets.extend(BucketName::new(account, &bucket));
        }
    }
    Ok(buckets)
}

/// Removes expired entries as any writer does, unless they are written anew.
async fn remove_expired(client: &Client, name: &BucketName) -> Result<u64, KvError> {
    let client = &client.in_one_history();
    let Some(bucket) = read_record(client, name).await? else { return Ok(0) };
    // A gateway of an earlier release finishes the build of a dead owner without ending its job.
    let now_ms = client.timestamp().await?.physical_ms();
    for index in &bucket.indexes {
        if !is_unfinished(index) && now_ms < bucket.since_ms(index) + JOB_WATCH_MS {
            job_of(client, &bucket, index).end_if_abandoned().await;
        }
    }
    let spaces = [bucket.layout.space];
    let remover = WithIndexes { client, area: Area::Bucket(bucket.into()) };
    let swept = sweep(client, &spaces, &remover).await?;
    swept.into_values().map(|swept| swept.map(|swept| swept.removed)).sum()
}

struct WithIndexes<'c> {
    client: &'c Client,
    area: Area,
}

impl Remover for WithIndexes<'_> {
    type Error = KvError;

    async fn remove(&self, _: Space, _: Transaction, keys: &[Bytes]) -> Result<bool, KvError> {
        let keys: Vec<_> = keys.iter().map(|key| self.area.strip(key)).collect();
        let conditions = keys.iter().map(|key| Condition { key: key.clone(), test: Test::Exists(false) }).collect();
        let then: Vec<_> = keys.into_iter().map(Operation::Delete).collect();
        let request = Request { area: self.area.clone(), conditions, then, otherwise: vec![], unchanged: None };
        Ok(transact(self.client, request, None).await?.succeeded)
    }
}
