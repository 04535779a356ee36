//! The service `Accounts`: the same as the paths below `/accounts`.
//! Who may do so is the cluster's to say.

use nokv_proto::gateway::accounts_server::Accounts;
use nokv_proto::gateway::{
    CreateAccountRequest, CreateAccountResponse, CreateBucketRequest, CreateBucketResponse, DeleteAccountRequest,
    DeleteAccountResponse, DeleteBucketRequest, DeleteBucketResponse, ListBucketsRequest, ListBucketsResponse,
};
use tonic::{Request, Response, Status};

use super::backend::Backend;
use super::status::status;
use crate::kv::buckets::{BucketName, NO_BUCKET};
use crate::kv::distribution::Distribution;
use crate::kv::users::{self, NO_ACCOUNT, Protection};

type Answered<T> = Result<Response<T>, Status>;

/// Accounts of the cluster of a client.
#[derive(Clone, Debug)]
pub(super) struct AccountsService(pub(super) Backend);

#[tonic::async_trait]
impl Accounts for AccountsService {
    async fn create_account(&self, request: Request<CreateAccountRequest>) -> Answered<CreateAccountResponse> {
        let CreateAccountRequest { account: name } = request.into_inner();
        let (_, user) = users::create_account(&self.0.client, &name).await.map_err(status)?;
        let (protected, detail) = (user.protection == Protection::Full, user.detail().to_owned());
        Ok(Response::new(CreateAccountResponse { token: user.token.unwrap_or_default(), protected, detail }))
    }

    async fn delete_account(&self, request: Request<DeleteAccountRequest>) -> Answered<DeleteAccountResponse> {
        let DeleteAccountRequest { account } = request.into_inner();
        match users::remove_account(&self.0.client, &account).await.map_err(status)? {
            true => Ok(Response::new(DeleteAccountResponse {})),
            false => Err(Status::not_found(NO_ACCOUNT)),
        }
    }

    async fn create_bucket(&self, request: Request<CreateBucketRequest>) -> Answered<CreateBucketResponse> {
        let CreateBucketRequest { account, bucket, shard_by, shards } = request.into_inner();
        let name = BucketName::new(&account, &bucket).map_err(status)?;
        let (method, shards) = ((!shard_by.is_empty()).then_some(&*shard_by), (shards != 0).then_some(shards));
        let distribution = Distribution::parse(method, shards).map_err(status)?;
        self.0.buckets.put(&self.0.client, &name, &distribution, None).await.map_err(status)?;
        Ok(Response::new(CreateBucketResponse { shard_by }))
    }

    async fn delete_bucket(&self, request: Request<DeleteBucketRequest>) -> Answered<DeleteBucketResponse> {
        let DeleteBucketRequest { account, bucket } = request.into_inner();
        let name = BucketName::new(&account, &bucket).map_err(status)?;
        match self.0.buckets.remove(&self.0.client, name).await.map_err(status)? {
            true => Ok(Response::new(DeleteBucketResponse {})),
            false => Err(Status::not_found(NO_BUCKET)),
        }
    }

    async fn list_buckets(&self, request: Request<ListBucketsRequest>) -> Answered<ListBucketsResponse> {
        let buckets = self.0.buckets.list(&self.0.client, &request.into_inner().account).await.map_err(status)?;
        Ok(Response::new(ListBucketsResponse { buckets }))
    }
}
