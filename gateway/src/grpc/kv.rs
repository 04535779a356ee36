//! The service `Kv`: one key, and ranges as streams that are all of one moment.
//! Plain keys, as every client of the cluster sees them, or those of a bucket.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use nokv_client::{ScanRange, Timestamp};
use nokv_proto::gateway::kv_server::Kv;
use nokv_proto::gateway::{
    Condition as Asked, DeleteKeyRequest, DeleteKeyResponse, ExportRequest, ExportResponse, GetKeyRequest,
    GetKeyResponse, LoadRequest, LoadResponse, Pair, PutKeyRequest, PutKeyResponse, ScanKeysRequest, ScanKeysResponse,
    Session, condition,
};
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::backend::Backend;
use super::scan::Scan;
use super::session::once;
use super::status::{complete_up_to, condition as condition_failed, status};
use crate::kv::area::{Area, NewValue};
use crate::kv::export::exported;
use crate::kv::load::Loader;
use crate::kv::range::{LIMIT_MAX, Listing};
use crate::kv::read;
use crate::kv::request::{Condition, Operation, Request as Txn, Test};
use crate::kv::transact::{put, transact};

/// Bytes of a message of an export.
const PIECE_BYTES: usize = 1 << 20;

type Answered<T> = Result<Response<T>, Status>;

/// Keys of the cluster of a client.
#[derive(Clone, Debug)]
pub(super) struct KvService(pub(super) Backend);

impl KvService {
    /// One write; the version of what it wrote.
    async fn write(
        &self,
        area: Area,
        operation: Operation,
        asked: Option<Asked>,
        session: Option<Session>,
        whole: &impl Message,
    ) -> Result<u64, Status> {
        let key = operation.key().clone();
        let once = once(&area, session, whole)?;
        let test = asked.and_then(|condition| condition.test).map(|test| match test {
            condition::Test::ModifiedAt(version) => Test::OneOf(vec![Timestamp(version)]),
            condition::Test::Exists(exists) => Test::Exists(exists),
        });
        if let (Operation::Put(key, value), None, None) = (&operation, &test, &once) {
            let version = put(&self.0.client, &area, key, value.clone()).await.map_err(status)?;
            return Ok(version.0);
        }
        let request = Txn {
            area,
            conditions: test.into_iter().map(|test| Condition { key: key.clone(), test }).collect(),
            then: vec![operation],
            otherwise: vec![Operation::Look(key)],
            unchanged: None,
        };
        let outcome = transact(&self.0.client, request, once).await.map_err(status)?;
        match outcome.succeeded {
            true => Ok(outcome.version),
            false => Err(condition_failed(outcome.results.first().and_then(|done| done.version))),
        }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn get_key(&self, request: Request<GetKeyRequest>) -> Answered<GetKeyResponse> {
        let GetKeyRequest { key, at, account, bucket } = request.into_inner();
        let area = self.0.area(&account, &bucket).await?;
        let at = (at != 0).then_some(Timestamp(at));
        let entry = read::get(&self.0.client, &area, &key, at).await.map_err(status)?;
        Ok(Response::new(entry.map_or_else(GetKeyResponse::default, |entry| GetKeyResponse {
            found: true,
            value: entry.value,
            modified_at: entry.version.0,
            media_type: entry.media_type.unwrap_or_default(),
        })))
    }

    async fn put_key(&self, request: Request<PutKeyRequest>) -> Answered<PutKeyResponse> {
        let mut asked = request.into_inner();
        let (session, condition) = (asked.session.take(), asked.condition);
        let area = self.0.area(&asked.account, &asked.bucket).await?;
        let ttl = (asked.ttl_seconds != 0).then(|| Duration::from_secs(asked.ttl_seconds));
        let media_type = Some(asked.media_type.clone()).filter(|text| !text.is_empty());
        if area == Area::Plain && media_type.is_some() || media_type.as_ref().is_some_and(|text| text.len() > 255) {
            return Err(Status::invalid_argument(
                "a media type is limited to 255 bytes and is supported only for bucket entries",
            ));
        }
        let value = NewValue { bytes: asked.value.clone(), ttl, expires_at_ms: None, media_type };
        let operation = Operation::Put(asked.key.clone(), value);
        let modified_at = self.write(area, operation, condition, session, &asked).await?;
        Ok(Response::new(PutKeyResponse { modified_at }))
    }

    async fn delete_key(&self, request: Request<DeleteKeyRequest>) -> Answered<DeleteKeyResponse> {
        let mut asked = request.into_inner();
        let (session, condition) = (asked.session.take(), asked.condition);
        let area = self.0.area(&asked.account, &asked.bucket).await?;
        self.write(area, Operation::Delete(asked.key.clone()), condition, session, &asked).await?;
        Ok(Response::new(DeleteKeyResponse {}))
    }

    async fn load(&self, request: Request<Streaming<LoadRequest>>) -> Answered<LoadResponse> {
        let mut stream = request.into_inner();
        let mut next = stream.message().await?;
        let area = match &next {
            Some(first) => self.0.area(&first.account, &first.bucket).await?,
            None => Area::Plain,
        };
        let mut loader = Loader::new(self.0.client.clone(), area);
        let taken = async {
            while let Some(asked) = next {
                for Pair { key, value } in asked.pairs {
                    if !loader.add(&key, value).await.map_err(status)? {
                        return Ok(());
                    }
                }
                next = stream.message().await?;
            }
            Ok::<_, Status>(())
        };
        let taken = taken.await;
        let pairs = loader.end().await.map_err(|(pairs, error)| complete_up_to(status(error), pairs))?;
        taken.map_err(|error| complete_up_to(error, pairs))?;
        Ok(Response::new(LoadResponse { pairs }))
    }

    type ScanKeysStream = Pin<Box<dyn Stream<Item = Result<ScanKeysResponse, Status>> + Send>>;

    async fn scan_keys(&self, request: Request<ScanKeysRequest>) -> Answered<Self::ScanKeysStream> {
        let asked = request.into_inner();
        let area = self.0.area(&asked.account, &asked.bucket).await?;
        let scan = Scan::begin(self.0.client.clone(), area, asked).await?;
        Ok(Response::new(stream::try_unfold(scan, Scan::next).boxed()))
    }

    type ExportStream = Pin<Box<dyn Stream<Item = Result<ExportResponse, Status>> + Send>>;

    async fn export(&self, request: Request<ExportRequest>) -> Answered<Self::ExportStream> {
        let ExportRequest { start, end, at, account, bucket } = request.into_inner();
        let area = self.0.area(&account, &bucket).await?;
        let range = ScanRange { start, end };
        let listing = Listing { range, after: None, limit: LIMIT_MAX, reverse: false, keys_only: false };
        let at = (at != 0).then_some(Timestamp(at));
        let pages = exported(self.0.client.clone(), area, listing, at, None).await.map_err(status)?;
        let pieces = pages.map_err(status).map_ok(|page| stream::iter(in_pieces(page).map(Ok))).try_flatten();
        Ok(Response::new(pieces.boxed()))
    }
}

/// Clients take messages of 4 MiB unless they ask for more.
fn in_pieces(mut page: Bytes) -> impl Iterator<Item = ExportResponse> {
    std::iter::from_fn(move || {
        let data = page.split_to(PIECE_BYTES.min(page.len()));
        (!data.is_empty()).then_some(ExportResponse { data })
    })
}
