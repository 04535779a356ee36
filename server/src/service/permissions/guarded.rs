//! The wrapper through which services use the executor. To access keys, a service must present the caller's identity, a
//! [`RequestScope`]. The request's keys are checked before the handler runs, and keys that the caller may not access
//! are removed from the response.

use std::any::type_name;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, FutureExt as _, ready};
use nokv_access::{Action, KeySpace, Right, Rights};
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{Timestamp, WaitFor};
use nokv_proto::kvrpcpb::{CheckLeaderRequest, CheckLeaderResponse, UnsafeDestroyRangeRequest};
use nokv_raftstore::read_delegate::DelegateState;
use nokv_raftstore::{RegionId, RequestContext};
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

use super::admit::{DESTROY_RANGE, LOCK_WAITS};
use super::foreign_locks::{Revealing, WAIT_MAX, busy, foreign_locks, hide};
use super::looked_at::LookedAt;
use super::principal::Principal;
use super::requests::Guarded;
use super::scope::RequestScope;
use crate::executor::{Authorized, ExecuteError, Executor};
use crate::resolved_ts_worker::check_leader;
use crate::service::calls::CallMetrics;
use crate::service::handlers::answer::Answer;
use crate::service::handlers::context::request_info;
use crate::service::next_leader::with_next_leader;
use crate::slow_log::summary::Summarize;

/// The reasons in the `server_is_busy` errors of this module.
const IN_THE_WAY: &str = "blocked by a transaction on keys that this user has no permission to write";
const OVER_LIMIT: &str = "rate limit exceeded: this user's requests or bytes per second on this node";
/// The backoff that is sent to a client which is blocked by another user's lock.
const BACKOFF: Duration = Duration::from_millis(100);

/// An executor that accesses keys only after a permission check. Services hold this type instead of the [`Executor`].
///
/// A handler passes the caller's [`RequestScope`] and the keys that it will access:
///
/// ```
/// # use nokv_access::{Action, KeySpace};
/// # use nokv_engine::MemoryEngine;
/// # use nokv_raftstore::RequestContext;
/// # use nokv_server::executor::RawSpace;
/// # use nokv_server::service::{GuardedExecutor, RequestScope};
/// async fn handler(executor: &GuardedExecutor<MemoryEngine>, scope: &RequestScope, context: &RequestContext) {
///     let executor = executor.authorize_range(scope, "Get", Action::Read, KeySpace::Raw, b"a"..b"b").unwrap();
///     let _ = executor.raw_get(context, RawSpace::Plain, b"a").await;
/// }
/// ```
///
/// Without the check, there is no method that reads or writes a key:
///
/// ```compile_fail,E0599
/// # use nokv_engine::MemoryEngine;
/// # use nokv_raftstore::RequestContext;
/// # use nokv_server::executor::RawSpace;
/// # use nokv_server::service::{GuardedExecutor, RequestScope};
/// async fn handler(executor: &GuardedExecutor<MemoryEngine>, scope: &RequestScope, context: &RequestContext) {
///     let _ = executor.raw_get(context, RawSpace::Plain, b"a").await;
/// }
/// ```
///
/// The check cannot be made without a caller:
///
/// ```compile_fail,E0061
/// # use nokv_access::{Action, KeySpace};
/// # use nokv_engine::MemoryEngine;
/// # use nokv_raftstore::RequestContext;
/// # use nokv_server::executor::RawSpace;
/// # use nokv_server::service::{GuardedExecutor, RequestScope};
/// async fn handler(executor: &GuardedExecutor<MemoryEngine>, scope: &RequestScope, context: &RequestContext) {
///     let executor = executor.authorize_range("Get", Action::Read, KeySpace::Raw, b"a"..b"b").unwrap();
///     let _ = executor.raw_get(context, RawSpace::Plain, b"a").await;
/// }
/// ```
///
/// The executor cannot be taken out:
///
/// ```compile_fail,E0616
/// # use nokv_engine::MemoryEngine;
/// # use nokv_raftstore::RequestContext;
/// # use nokv_server::executor::RawSpace;
/// # use nokv_server::service::{GuardedExecutor, RequestScope};
/// async fn handler(executor: &GuardedExecutor<MemoryEngine>, scope: &RequestScope, context: &RequestContext) {
///     let _ = executor.executor.raw_get(context, RawSpace::Plain, b"a").await;
/// }
/// ```
pub struct GuardedExecutor<E: Engine> {
    executor: Executor<E>,
}

impl<E: Engine> GuardedExecutor<E> {
    /// Wraps an executor.
    pub fn new(executor: Executor<E>) -> Self {
        Self { executor }
    }

    /// Checks the caller's permission for one range of user keys, and returns the executor. A long-running handler
    /// calls this method again for each batch, so that a revoked permission takes effect. Rate limits are not applied.
    /// The handler must not return locks that name keys outside the range.
    ///
    /// # Errors
    /// As [`RequestScope::check_range`].
    pub fn authorize_range<'a>(
        &'a self,
        scope: &'a RequestScope,
        call: &str,
        action: Action,
        space: KeySpace,
        keys: Range<&[u8]>,
    ) -> Result<Authorized<'a, E>, Status> {
        scope.check_range(call, action, space, keys)?;
        Ok(self.executor.on_behalf_of(scope, request_info(scope.client(), None)))
    }

    /// Runs `handler` on `request` if the caller has permission for its keys.
    pub(in crate::service) fn serve<'a, Q, A, F>(
        &'a self,
        scope: &'a RequestScope,
        request: Q,
        handler: impl Fn(Authorized<'a, E>, Q) -> F + Send + 'a,
    ) -> Either<F, BoxFuture<'a, Result<A, Status>>>
    where
        Q: Guarded + Message + Clone + 'a,
        A: Revealing + Send + 'a,
        F: Future<Output = Result<A, Status>> + Send + 'a,
    {
        let executor = self.executor.on_behalf_of(scope, request_info(scope.client(), request.context()));
        let serve = move |request| handler(executor, request);
        match admitted(scope, &request) {
            Ok(Visible::Everything) => Either::Left(serve(request)),
            Ok(Visible::Granted(principal, rights)) => {
                Either::Right(limited(principal, rights, request, serve).boxed())
            }
            Err(refusal) => Either::Right(ready(refusal).boxed()),
        }
    }

    /// As [`GuardedExecutor::serve`]; the request is counted and timed as `call`.
    pub(in crate::service) fn serve_measured<'a, Q, A, F>(
        &'a self,
        call: &'a CallMetrics,
        scope: &'a RequestScope,
        request: Q,
        handler: impl Fn(Authorized<'a, E>, Q) -> F + Send + 'a,
    ) -> impl Future<Output = Result<A, Status>>
    where
        Q: Guarded + Summarize + Message + Clone + 'a,
        A: Answer + Revealing + Send + 'a,
        F: Future<Output = Result<A, Status>> + Send + 'a,
    {
        let (summary, raftstore) = (request.summary(), self.executor.raftstore());
        call.measure(scope, summary, with_next_leader(raftstore, scope, self.serve(scope, request, handler)))
    }

    /// Checks that the caller may write the range of an UnsafeDestroyRange, and returns the executor. The audit log
    /// records the outcome even if the request is allowed.
    ///
    /// # Errors
    /// As [`RequestScope::check_range`].
    pub(in crate::service) fn authorize_destroy<'a>(
        &'a self,
        scope: &'a RequestScope,
        request: &UnsafeDestroyRangeRequest,
    ) -> Result<Authorized<'a, E>, Status> {
        if let Some((principal, known)) = scope.restrictions(|| DESTROY_RANGE)? {
            principal.note_outcome(&known.rights, DESTROY_RANGE, request.check(&LookedAt::new(&known.rights)))?;
        }
        Ok(self.executor.on_behalf_of(scope, request_info(scope.client(), None)))
    }

    /// The lock waits of this store, which name keys of all users.
    ///
    /// # Errors
    /// As [`RequestScope::check_right`], if the caller lacks the permission `monitor`.
    pub(in crate::service) fn lock_waits(&self, scope: &RequestScope) -> Result<Vec<WaitFor>, Status> {
        scope.check_right(LOCK_WAITS, Right::Monitor).map(|()| self.executor.lock_waits())
    }
}

/// Calls about the store and its regions. They neither read nor write a key, so they need no scope.
impl<E: Engine> GuardedExecutor<E> {
    pub(in crate::service) fn held_responses(&self) -> usize {
        self.executor.held_commits().0
    }

    pub(in crate::service) fn has_placement(&self) -> bool {
        self.executor.has_placement()
    }

    pub(in crate::service) fn replica(&self, region: RegionId) -> Option<Arc<DelegateState>> {
        self.executor.raftstore().region(region).map(|status| status.state)
    }

    pub(in crate::service) fn safe_ts(&self, range: KeyRange<'_>) -> Timestamp {
        self.executor.safe_ts(range)
    }

    pub(in crate::service) async fn read_index(
        &self,
        context: &RequestContext,
        version: Timestamp,
    ) -> Result<u64, ExecuteError> {
        self.executor.read_index(context, version).await
    }

    pub(in crate::service) fn check_leader(&self, request: &CheckLeaderRequest) -> CheckLeaderResponse {
        check_leader(&self.executor, request)
    }
}

impl<E: Engine> Clone for GuardedExecutor<E> {
    fn clone(&self) -> Self {
        Self::new(self.executor.clone())
    }
}

impl<E: Engine> std::fmt::Debug for GuardedExecutor<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GuardedExecutor").field(&self.executor).finish()
    }
}

/// The locks and keys that a response may show: all of them, or only those that the user's permissions cover.
enum Visible<'a> {
    Everything,
    Granted(&'a Principal, Arc<Rights>),
}

/// Checks the caller's permissions on the request's keys, and the caller's rate limits. If the request is rejected,
/// `Err` contains the response or the gRPC status to return.
fn admitted<'a, Q: Guarded + Message, A: Revealing>(
    scope: &'a RequestScope,
    request: &Q,
) -> Result<Visible<'a>, Result<A, Status>> {
    let call = type_name::<Q>();
    let Some((principal, known)) = scope.restrictions(|| call_name(call)).map_err(Err)? else {
        return Ok(Visible::Everything);
    };
    let rights = known.rights.clone();
    let note = |outcome: &str, keys: Vec<String>| {
        principal.note(&known, (call_name(call), request.region()), keys, outcome);
    };
    let looked_at = LookedAt::new(&rights);
    request.check(&looked_at).map_err(|status| {
        note(status.message(), Vec::new());
        Err(status)
    })?;
    principal.take(&known, || request.encoded_len()).map_err(|wait| Ok(busy(OVER_LIMIT, wait)))?;
    if rights.audits_data() {
        note("allowed", looked_at.into_keys());
    }
    Ok(if rights.covers_all(Action::Write, KeySpace::Txn) {
        Visible::Everything
    } else {
        Visible::Granted(principal, rights)
    })
}

/// The name of a call in the audit log, from the name of its request's type.
fn call_name(request: &str) -> &str {
    match request.rsplit("::").next().unwrap_or_default() {
        // Only the type `coprocessor.Request` has this name.
        "Request" => "Coprocessor",
        name => name.trim_end_matches("Request"),
    }
}

/// Serves a user who may not write all keys. A lock that names a key which the user may not write is never returned.
/// Instead, this node tries to resolve the lock and runs the request again. After [`WAIT_MAX`], the response is
/// `server_is_busy`.
async fn limited<Q, A, F>(
    principal: &Principal,
    rights: Arc<Rights>,
    request: Q,
    serve: impl Fn(Q) -> F,
) -> Result<A, Status>
where
    Q: Clone,
    A: Revealing,
    F: Future<Output = Result<A, Status>>,
{
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let mut answer = serve(request.clone()).await?;
        let foreign = foreign_locks(&mut answer, &rights);
        if foreign.is_empty() {
            hide(&mut answer, &rights);
            return Ok(answer);
        }
        if Instant::now() >= deadline {
            return Ok(busy_with_foreign_lock());
        }
        principal.finish(foreign).await;
    }
}

/// The response to a request that is blocked by a lock which the caller may not change.
pub(in crate::service) fn busy_with_foreign_lock<A: Revealing>() -> A {
    busy(IN_THE_WAY, BACKOFF)
}
