//! Loading records into a cluster without a gateway process, as `POST /load` does it: in batches, with the indexes of a
//! bucket maintained. `nokv load` uses it.

use std::sync::Arc;

use nokv_client::{Client, ErrorCode};

use crate::kv::area::Area;
use crate::kv::bucket::Bucket;
use crate::kv::buckets::{BucketName, Buckets, NO_BUCKET};
use crate::kv::error::KvError;
use crate::kv::load::{Failed, Loader};
use crate::records::{FileEntry, Record};

/// A load in progress. It is not one transaction.
pub struct BulkLoad(Loader);

/// Reason why a load has stopped. Loading the same records again completes it.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct LoadError {
    /// The cause.
    pub message: String,
    /// Its error code.
    pub code: Option<ErrorCode>,
    /// The number of records at the start that are written.
    pub complete_up_to: u64,
    /// False if it is certain that nothing was written.
    pub may_be_written: bool,
}

impl LoadError {
    fn before_writing(error: KvError) -> Self {
        Self { message: error.to_string(), code: error.code(), complete_up_to: 0, may_be_written: false }
    }
}

impl BulkLoad {
    /// Begins a load into plain keys, or into the bucket with this account and name.
    ///
    /// # Errors
    /// If the bucket does not exist or cannot be read.
    pub async fn begin(client: Client, bucket: Option<(&str, &str)>) -> Result<Self, LoadError> {
        let Some((account, bucket)) = bucket else { return Ok(Self(Loader::new(client, Area::Plain))) };
        let name = BucketName::new(account, bucket).map_err(LoadError::before_writing)?;
        Ok(Self(Loader::new(client.with_reserved_keys(), Area::Bucket(existing(&client, &name, NO_BUCKET).await?))))
    }

    /// Begins a load into the space with this name.
    ///
    /// # Errors
    /// If the space does not exist or cannot be read.
    pub async fn begin_in_space(client: Client, space: &str) -> Result<Self, LoadError> {
        let missing = "space not found: create it with `nokv space create NAME`";
        let space = existing(&client, &BucketName::of_space(space), missing).await?;
        Ok(Self(Loader::new(client.with_reserved_keys(), Area::Bucket(space))))
    }

    /// Adds a record, and waits if too many are in flight. False if the load has failed: [`Self::end`] has the error.
    pub async fn add(&mut self, record: Record) -> bool {
        self.add_entry(record.into()).await
    }

    /// The same with what an export adds to a record. An entry that has expired is counted, but not written.
    #[doc(hidden)]
    pub async fn add_entry(&mut self, entry: FileEntry) -> bool {
        self.0.add_entry(entry).await
    }

    /// The number of entries so far that had expired.
    #[doc(hidden)]
    pub fn expired(&self) -> u64 {
        self.0.expired
    }

    /// Waits until all records are written, and returns their number.
    ///
    /// # Errors
    /// The first failure.
    pub async fn end(self) -> Result<u64, LoadError> {
        self.0.finish().await.map_err(|Failed { complete_up_to, may_be_written, error }| LoadError {
            complete_up_to,
            may_be_written,
            ..LoadError::before_writing(error)
        })
    }
}

async fn existing(client: &Client, name: &BucketName, missing: &str) -> Result<Arc<Bucket>, LoadError> {
    let found = Buckets::default().find(client, name).await.map_err(LoadError::before_writing)?;
    found.ok_or_else(|| LoadError {
        code: Some(ErrorCode::NotFound),
        ..LoadError::before_writing(KvError::Invalid(missing.to_owned()))
    })
}
