//! What all services share: the client in whose name they ask the cluster, and the buckets that it knows.
//! Each caller of a node has its own.

use std::sync::Arc;

use nokv_client::Client;
use tonic::Status;

use super::status::status;
use crate::kv::area::Area;
use crate::kv::buckets::{BucketName, Buckets, NO_BUCKET};

/// What all services share: the client on whose behalf they call the cluster, and its cached buckets.
#[derive(Clone, Debug)]
pub(super) struct Backend {
    pub(super) client: Client,
    pub(super) buckets: Arc<Buckets>,
}

impl Backend {
    pub(super) fn new(client: Client) -> Self {
        Self { client, buckets: Arc::default() }
    }

    /// The keys that a message is about.
    pub(super) async fn area(&self, account: &str, bucket: &str) -> Result<Area, Status> {
        if account.is_empty() && bucket.is_empty() {
            return Ok(Area::Plain);
        }
        if account.is_empty() || bucket.is_empty() {
            return Err(Status::invalid_argument("specify both the account and the bucket name, or neither"));
        }
        let name = BucketName::new(account, bucket).map_err(status)?;
        let found = self.buckets.find(&self.client, &name).await.map_err(status)?;
        found.map(Area::Bucket).ok_or_else(|| Status::not_found(NO_BUCKET))
    }
}
