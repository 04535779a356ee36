//! Creates and lists buckets without a gateway process, for `nokv bucket`.
//! A bucket is created by the same code as over HTTP and gRPC.

use std::collections::BTreeSet;

use nokv_client::{Client, Result, ScanRange};
use nokv_spaces::{AccountId, Directory, IndexState, Sharding};

use crate::key_set::for_client;
use crate::kv::buckets::{BucketName, Buckets, read_record};
use crate::kv::distribution::Distribution;

/// A bucket and its settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BucketInfo {
    /// The account name.
    pub account: String,
    /// The bucket name within the account.
    pub name: String,
    /// `None` for distribution by range.
    pub sharding: Option<Sharding>,
    /// The names of the indexes that are ready or being built.
    pub indexes: Vec<String>,
}

/// Creates a bucket, and its account if necessary. Returns false if the bucket exists; its indexes are then kept.
///
/// # Errors
/// A name is invalid, the bucket exists with another sharding, or the cluster rejects the write.
pub async fn create_bucket(client: &Client, account: &str, name: &str, sharding: Option<Sharding>) -> Result<bool> {
    let name = BucketName::new(account, name).map_err(for_client)?;
    let distribution = sharding.map_or(Distribution::Range, Distribution::Sharded);
    Buckets::default().put(&client.with_reserved_keys(), &name, &distribution, None).await.map_err(for_client)
}

/// The buckets of one account or of all accounts, ordered by account and name.
///
/// # Errors
/// The account name is invalid, or the cluster rejects the read.
pub async fn list_buckets(client: &Client, account: Option<&str>) -> Result<Vec<BucketInfo>> {
    let accounts = match account {
        Some(account) => BTreeSet::from([account.to_owned()]),
        None => all_accounts(client).await?,
    };
    let mut buckets = Vec::new();
    for account in accounts {
        for name in Buckets::default().list(client, &account).await.map_err(for_client)? {
            let full_name = BucketName::new(&account, &name).map_err(for_client)?;
            let Some(bucket) = read_record(client, &full_name).await.map_err(for_client)? else { continue };
            let used =
                bucket.indexes.into_iter().filter(|it| matches!(it.state, IndexState::Ready | IndexState::Filling));
            let indexes = used.map(|index| index.name).collect();
            buckets.push(BucketInfo { account: account.clone(), name, sharding: bucket.layout.sharding, indexes });
        }
    }
    Ok(buckets)
}

/// Includes the accounts that have no record, and appear only in the keys of buckets from earlier releases.
async fn all_accounts(client: &Client) -> Result<BTreeSet<String>> {
    let mut accounts = BTreeSet::new();
    let (start, end) = Directory::ACCOUNTS.names();
    for (key, _) in client.scan(ScanRange { start, end }, usize::MAX).await? {
        accounts.extend(Directory::account_and_name(&key).map(|(_, name)| name));
    }
    let (start, end) = Directory::all_spaces(AccountId::NONE);
    for (key, _) in client.scan(ScanRange { start, end }, usize::MAX).await? {
        accounts.extend(Directory::account_and_name(&key).map(|(account, _)| account).filter(|it| !it.is_empty()));
    }
    Ok(accounts)
}
