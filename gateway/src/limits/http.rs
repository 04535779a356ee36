//! Puts every request over HTTP and gRPC under a [`Budget`], and counts its body and its response.
//! A load has no size and no deadline; it counts its own input and batches.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::stream::{StreamExt as _, try_unfold};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::budget::{Budget, DATA, INPUT, NO_INPUT_MEMORY};
use super::memory::{FREE_BYTES, Held};

/// Time for the body of a request. It is for gRPC: the handlers of HTTP answer 408 earlier.
const BODY_TIME_MAX: Duration = Duration::from_secs(75);

/// The middleware.
pub(crate) async fn within_budget(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_load = request.method() == Method::POST && (path.ends_with("/load") || path.ends_with("/Load"));
    let budget = if is_load || is_administration(path) { Budget::without_deadline() } else { Budget::new() };
    let input = (!is_load && !is_small(request.body())).then(|| Arc::new(Mutex::new(INPUT.open())));
    let request = match &input {
        Some(input) => request.map(|body| received(body, input.clone())),
        None => request,
    };
    let (head, body) = budget.run(next.run(request)).await.into_parts();
    Response::from_parts(head, unsent(body).await)
}

/// True for requests about accounts and buckets themselves, which may delete or index any amount of data.
fn is_administration(path: &str) -> bool {
    path.starts_with("/nokv.gateway.v1.Accounts/") || (path.starts_with("/accounts/") && path.matches('/').count() <= 4)
}

fn is_small(body: &Body) -> bool {
    body.size_hint().exact().is_some_and(|bytes| bytes <= FREE_BYTES as u64)
}

/// The same body, which arrives only as fast as `input` can grow.
fn received(body: Body, input: Arc<Mutex<Held>>) -> Body {
    let deadline = Instant::now() + BODY_TIME_MAX;
    Body::from_stream(try_unfold((body.into_data_stream(), input), move |(mut chunks, input)| async move {
        let slow = |_| axum::Error::new(Status::deadline_exceeded("timed out reading the request"));
        let Some(chunk) = timeout_at(deadline, chunks.next()).await.map_err(slow)?.transpose()? else {
            return Ok(None);
        };
        let mut more = input.lock().split(0);
        if !more.set(chunk.len(), deadline.saturating_duration_since(Instant::now())).await {
            return Err(axum::Error::new(Status::unavailable(NO_INPUT_MEMORY)));
        }
        input.lock().merge(more);
        Ok(Some((chunk, (chunks, input))))
    }))
}

/// The same body, whose data is counted until it is sent.
async fn unsent(body: Body) -> Body {
    if is_small(&body) {
        return body;
    }
    let mut account = DATA.open();
    let mut count = move |data: bytes::Bytes| {
        let mut held = account.split(0);
        held.set_unchecked(data.len());
        held.attach(data)
    };
    if body.size_hint().exact().is_none() {
        return Body::new(body.map_frame(move |frame| frame.map_data(&mut count)));
    }
    // A body of a known length is in memory, and has to keep its length.
    match body.collect().await.map(|whole| whole.to_bytes()) {
        // A stored value is counted already.
        Ok(data) if !data.is_unique() => data.into(),
        Ok(data) => count(data).into(),
        Err(error) => Body::from_stream(futures_util::stream::iter([Err::<bytes::Bytes, _>(error)])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_about_keys_have_a_deadline() {
        let accounts = format!("/{}/DeleteBucket", nokv_proto::gateway::accounts_server::SERVICE_NAME);
        assert!(["/accounts/a", "/accounts/a/buckets/b", &accounts].into_iter().all(is_administration));
        assert!(!["/kv", "/txn", "/accounts/a/buckets/b/kv", "/kv/accounts/a"].into_iter().any(is_administration));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_is_counted_as_it_arrives_and_has_a_deadline() {
        let chunks = futures_util::stream::iter([Ok::<_, Status>(vec![0; 1_000]), Ok(vec![0; 500])]);
        let input = Arc::new(Mutex::new(INPUT.open()));
        let body = received(Body::from_stream(chunks.chain(futures_util::stream::pending())), input.clone());
        let error = body.collect().await.unwrap_err();
        assert_eq!(Status::from_error(error.into()).code(), tonic::Code::DeadlineExceeded);
        assert_eq!(input.lock().bytes(), 1_500);
    }
}
