//! Serves a request as far as its sender may: its keys are checked before, and what its answer shows of others' keys
//! after. While everybody may do everything it costs a look at the thread.

use std::any::type_name;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, FutureExt as _, ready};
use nokv_access::{Action, KeySpace, Rights};
use nokv_percolator::Key;
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

use super::foreign_locks::{Revealing, WAIT_MAX, busy, foreign_locks, hide};
use super::looked_at::LookedAt;
use super::principal::Principal;
use super::requests::Guarded;
use crate::response_memory::current_asker;

/// Why a client is to come back later.
const IN_THE_WAY: &str = "blocked by a transaction on keys that this user has no permission to write";
const OVER_LIMIT: &str = "rate limit exceeded: this user's requests or bytes per second on this node";
/// Backoff that it is asked for while somebody is in the way.
const BACKOFF: Duration = Duration::from_millis(100);

/// Has `request` served by `serve`, if whoever the thread works for may ask for it.
pub(in crate::service) fn guarded<'a, Q, A, F>(
    request: Q,
    serve: impl Fn(Q) -> F + Send + 'a,
) -> Either<F, BoxFuture<'a, Result<A, Status>>>
where
    Q: Guarded + Message + Clone + 'a,
    A: Revealing + Send + 'a,
    F: Future<Output = Result<A, Status>> + Send + 'a,
{
    let Some(asker) = current_asker() else { return Either::Left(serve(request)) };
    match admitted(&asker, &request) {
        Ok(None) => Either::Left(serve(request)),
        Ok(Some(rights)) => Either::Right(limited(asker, rights, request, serve).boxed()),
        Err(refusal) => Either::Right(ready(refusal).boxed()),
    }
}

/// The rights by which the answer is to be looked at; `None` if whoever asks may see everything.
fn admitted<Q: Guarded + Message, A: Revealing>(
    asker: &Principal,
    request: &Q,
) -> Result<Option<Arc<Rights>>, Result<A, Status>> {
    let call = type_name::<Q>();
    let Some(known) = asker.known_for(|| call_name(call)).map_err(Err)? else { return Ok(None) };
    let rights = known.rights.clone();
    let note = |outcome: &str, keys: Vec<String>| {
        asker.note(&known, (call_name(call), request.region()), keys, outcome);
    };
    let looked_at = LookedAt::new(&rights);
    request.check(&looked_at).map_err(|status| {
        note(status.message(), Vec::new());
        Err(status)
    })?;
    asker.take(&known, || request.encoded_len()).map_err(|wait| Ok(busy(OVER_LIMIT, wait)))?;
    if rights.audits_data() {
        note("allowed", looked_at.into_keys());
    }
    Ok((!rights.covers_all(Action::Write, KeySpace::Txn)).then_some(rights))
}

/// The name of a call in the audit log, from the name of its request's type.
fn call_name(request: &str) -> &str {
    request.rsplit("::").next().unwrap_or_default().trim_end_matches("Request")
}

/// For who may not write everything: others' locks are finished by this node, and never shown.
async fn limited<Q, A, F>(
    asker: Arc<Principal>,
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
        asker.finish(foreign).await;
    }
}

/// The response to a request that met a lock which its sender may not change.
pub(in crate::service) fn busy_with_foreign_lock<A: Revealing>() -> A {
    busy(IN_THE_WAY, BACKOFF)
}

/// Whether whoever the thread works for may write a key, given as regions keep it.
pub(in crate::service) fn may_write(key: &Key) -> bool {
    let Some(asker) = current_asker() else { return true };
    match asker.known() {
        Ok(None) => true,
        Ok(Some(known)) => key.decode().is_ok_and(|key| known.rights.covers_key(Action::Write, KeySpace::Txn, &key)),
        Err(_) => false,
    }
}
