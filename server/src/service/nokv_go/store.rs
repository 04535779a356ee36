//! The service `pb.TinyKv` of NoKV's client in Go. Each call is turned into TiKV's, which serves it, and the answer is
//! turned back.

use std::fmt;
use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::pb::tiny_kv_server::TinyKv;
use nokv_proto::{kvrpcpb, pb};
use tonic::{Request, Response, Status};

use super::route::Route;
use super::{messages, reads, writes};
use crate::executor::Executor;
use crate::service::calls::Calls;
use crate::service::handlers::txn_write;
use crate::service::permissions::{GuardedExecutor, RequestScope};
use crate::service::tonic_service::tonic_service;

/// Answers NoKV's client in Go.
pub struct GoClientService<E: Engine> {
    executor: GuardedExecutor<E>,
    calls: Arc<Calls>,
}

impl<E: Engine> GoClientService<E> {
    /// The service on an executor.
    pub fn new(executor: Executor<E>, calls: Arc<Calls>) -> Self {
        Self { executor: GuardedExecutor::new(executor), calls }
    }
}

impl<E: Engine> fmt::Debug for GoClientService<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GoClientService").field("executor", &self.executor).finish_non_exhaustive()
    }
}

type Answered<T> = Result<Response<T>, Status>;

/// Defines the wire's response from what serves the call: a region error, or what `$answer` makes of the response.
macro_rules! respond {
    ($response:ident, $route:ident, $served:expr, $answer:expr) => {{
        let mut served = $served.await?;
        let region_error = served.region_error.take();
        let (response, region_error) = $route.either(region_error, || $answer(served))?;
        Ok(Response::new(pb::$response { response, region_error }))
    }};
}

tonic_service!(
    impl<E: Engine> TinyKv for GoClientService<E> {
        async fn kv_get(&self, request: Request<pb::KvGetRequest>) -> Answered<pb::KvGetResponse> {
            let scope = scope_of(&request)?;
            let pb::KvGetRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let pb::GetRequest { key, version } = present(request)?;
            let (context, version) = (context.map(messages::context), newest_if_zero(version));
            let request = kvrpcpb::GetRequest { context, key, version, ..Default::default() };
            let served = self.executor.serve_measured(&self.calls.kv_get, &scope, request, reads::get);
            respond!(KvGetResponse, route, served, |served: kvrpcpb::GetResponse| {
                let error = messages::optional_key_error(served.error);
                pb::GetResponse { value: served.value, not_found: served.not_found, error, expires_at: 0 }
            })
        }

        async fn kv_batch_get(&self, request: Request<pb::KvBatchGetRequest>) -> Answered<pb::KvBatchGetResponse> {
            let scope = scope_of(&request)?;
            let pb::KvBatchGetRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let requests = present(request)?.requests;
            let version = requests.first().map_or(0, |first| first.version);
            if requests.iter().any(|each| each.version != version) {
                return Err(Status::invalid_argument(
                    "the requests have different versions; send one batch per version",
                ));
            }
            let keys: Vec<_> = requests.into_iter().map(|each| each.key).collect();
            let (context, version) = (context.map(messages::context), newest_if_zero(version));
            let request = kvrpcpb::BatchGetRequest { context, keys: keys.clone(), version, ..Default::default() };
            let served = self.executor.serve_measured(&self.calls.kv_batch_get, &scope, request, reads::batch_get);
            let mut served = served.await?;
            let (response, region_error) =
                route.either(served.region_error.take(), || messages::by_position(&keys, served))?;
            Ok(Response::new(pb::KvBatchGetResponse { response: response.transpose()?, region_error }))
        }

        async fn kv_scan(&self, request: Request<pb::KvScanRequest>) -> Answered<pb::KvScanResponse> {
            let scope = scope_of(&request)?;
            let pb::KvScanRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let pb::ScanRequest { start_key, limit, version, include_start, reverse } = present(request)?;
            if reverse {
                return Err(Status::invalid_argument("reverse scans are not supported by this protocol; scan forward"));
            }
            let start_key = if include_start || start_key.is_empty() {
                start_key
            } else {
                // The smallest key behind it.
                [&start_key[..], &[0]].concat().into()
            };
            let (context, version) = (context.map(messages::context), newest_if_zero(version));
            let request =
                kvrpcpb::ScanRequest { context, start_key, limit: limit.max(1), version, ..Default::default() };
            let served = self.executor.serve_measured(&self.calls.kv_scan, &scope, request, reads::scan).await?;
            let (response, region_error) =
                route.either(served.region_error, || messages::whole_page(served.pairs, limit, version))?;
            Ok(Response::new(pb::KvScanResponse { response: response.transpose()?, region_error }))
        }

        async fn kv_prewrite(&self, request: Request<pb::KvPrewriteRequest>) -> Answered<pb::KvPrewriteResponse> {
            let scope = scope_of(&request)?;
            let pb::KvPrewriteRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let request = present(request)?;
            let mutations =
                request.mutations.into_iter().enumerate().map(messages::mutation).collect::<Result<_, _>>()?;
            let request = kvrpcpb::PrewriteRequest {
                context: context.map(messages::context),
                mutations,
                primary_lock: request.primary_lock,
                start_version: request.start_version,
                lock_ttl: request.lock_ttl,
                txn_size: request.txn_size,
                min_commit_ts: request.min_commit_ts,
                assertion_level: kvrpcpb::AssertionLevel::Strict.into(),
                ..Default::default()
            };
            let served = self.executor.serve_measured(&self.calls.kv_prewrite, &scope, request, writes::prewrite);
            respond!(KvPrewriteResponse, route, served, |served: kvrpcpb::PrewriteResponse| {
                pb::PrewriteResponse { errors: served.errors.into_iter().map(messages::key_error).collect() }
            })
        }

        async fn kv_commit(&self, request: Request<pb::KvCommitRequest>) -> Answered<pb::KvCommitResponse> {
            let scope = scope_of(&request)?;
            let pb::KvCommitRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let pb::CommitRequest { keys, start_version, commit_version } = present(request)?;
            let context = context.map(messages::context);
            let request = kvrpcpb::CommitRequest { context, keys, start_version, commit_version, ..Default::default() };
            let served = self.executor.serve_measured(&self.calls.kv_commit, &scope, request, writes::commit);
            respond!(KvCommitResponse, route, served, |served: kvrpcpb::CommitResponse| {
                pb::CommitResponse { error: messages::optional_key_error(served.error) }
            })
        }

        async fn kv_batch_rollback(
            &self,
            request: Request<pb::KvBatchRollbackRequest>,
        ) -> Answered<pb::KvBatchRollbackResponse> {
            let scope = scope_of(&request)?;
            let pb::KvBatchRollbackRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let pb::BatchRollbackRequest { keys, start_version } = present(request)?;
            let context = context.map(messages::context);
            let request = kvrpcpb::BatchRollbackRequest { context, keys, start_version, ..Default::default() };
            let served =
                self.executor.serve_measured(&self.calls.kv_batch_rollback, &scope, request, txn_write::batch_rollback);
            respond!(KvBatchRollbackResponse, route, served, |served: kvrpcpb::BatchRollbackResponse| {
                pb::BatchRollbackResponse { error: messages::optional_key_error(served.error) }
            })
        }

        /// Without keys nothing is resolved, where TiKV's call would resolve the whole region.
        async fn kv_resolve_lock(
            &self,
            request: Request<pb::KvResolveLockRequest>,
        ) -> Answered<pb::KvResolveLockResponse> {
            let scope = scope_of(&request)?;
            let pb::KvResolveLockRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let pb::ResolveLockRequest { start_version, commit_version, keys } = present(request)?;
            if keys.is_empty() {
                let response = Some(pb::ResolveLockResponse::default());
                return Ok(Response::new(pb::KvResolveLockResponse { response, region_error: None }));
            }
            let resolved = keys.len() as u64;
            let context = context.map(messages::context);
            let request =
                kvrpcpb::ResolveLockRequest { context, keys, start_version, commit_version, ..Default::default() };
            let served =
                self.executor.serve_measured(&self.calls.kv_resolve_lock, &scope, request, writes::resolve_lock);
            respond!(KvResolveLockResponse, route, served, |served: kvrpcpb::ResolveLockResponse| {
                let error = messages::optional_key_error(served.error);
                pb::ResolveLockResponse { resolved_locks: if error.is_none() { resolved } else { 0 }, error }
            })
        }

        async fn kv_check_txn_status(
            &self,
            request: Request<pb::KvCheckTxnStatusRequest>,
        ) -> Answered<pb::KvCheckTxnStatusResponse> {
            let scope = scope_of(&request)?;
            let pb::KvCheckTxnStatusRequest { context, request } = request.into_inner();
            let route = Route::of(&self.executor, context.as_ref());
            let request = present(request)?;
            let request = kvrpcpb::CheckTxnStatusRequest {
                context: context.map(messages::context),
                primary_key: request.primary_key,
                lock_ts: request.lock_ts,
                // No read of this protocol can pass a lock, so a push would move a commit for nothing.
                caller_start_ts: if request.caller_start_ts == request.lock_ts { request.lock_ts } else { 0 },
                current_ts: request.current_ts,
                rollback_if_not_exist: request.rollback_if_not_exist,
                ..Default::default()
            };
            let served = self.executor.serve_measured(
                &self.calls.kv_check_txn_status,
                &scope,
                request,
                txn_write::check_or_finish_txn,
            );
            respond!(KvCheckTxnStatusResponse, route, served, |served: kvrpcpb::CheckTxnStatusResponse| {
                pb::CheckTxnStatusResponse {
                    // The numbers are the same; the others come with pessimistic locks alone.
                    action: messages::status_action(&served).into(),
                    error: messages::optional_key_error(served.error),
                    lock_ttl: served.lock_ttl,
                    commit_version: served.commit_version,
                }
            })
        }
    }
);

/// NoKV's Rust client never uses this protocol, whatever the user agent says.
fn scope_of<T>(request: &Request<T>) -> Result<RequestScope, Status> {
    RequestScope::of(request).map(RequestScope::of_foreign_client)
}

fn present<T>(request: Option<T>) -> Result<T, Status> {
    request.ok_or_else(|| Status::invalid_argument("the call has a context but no request; set `request`"))
}

/// Version 0 is the newest there is.
fn newest_if_zero(version: u64) -> u64 {
    if version == 0 { u64::MAX } else { version }
}
