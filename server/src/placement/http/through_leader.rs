//! Placement's pages on nodes that do not lead it: the leader is asked, and its answer passed on, so that one address
//! of the cluster is enough for tools that read PD's pages, as it is with PD.
//!
//! A request is passed on once: who was taken for the leader and is none answers 503, and another one is looked for. A
//! change that may have arrived is not asked for again: its outcome is unknown then.

use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use nokv_engine::Engine;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;

use super::pages::{refuse, unavailable};
use crate::placement::{Placement, PlacementError};

/// Says that a request was passed on, and by whom; PD's nodes do so as well.
pub(crate) const PASSED_ON: &str = "pd-redirector";
/// How long a leader is looked for. PD does it for as long.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a leader that was found may take for its answer to begin.
pub(crate) const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most bytes of a request's body: a keyspace with its configuration.
const BODY_BYTES_MAX: usize = 64 << 10;
/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers here if this node leads, else through the leader.
pub(crate) async fn through_leader<E: Engine>(
    State(placement): State<Placement<E>>,
    request: Request,
    next: Next,
) -> Response {
    let leads = || placement.look(|_| ()).is_ok();
    if leads() || request.method() == Method::HEAD || request.headers().contains_key(PASSED_ON) {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return refuse(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes"),
        );
    };
    let page = parts.uri.path_and_query().map_or("/", |page| page.as_str()).to_owned();
    let asked = Asked { method: parts.method.clone(), page, body: body.clone() };
    let deadline = Instant::now() + LEADER_WAIT_MAX;
    loop {
        match ask_leader(&placement, &asked).await {
            Outcome::Answered(answer) => return answer,
            Outcome::Unknown if asked.method != Method::GET => {
                let problem =
                    "no response from the placement leader; check whether the request took effect before you retry";
                return refuse(StatusCode::GATEWAY_TIMEOUT, problem);
            }
            Outcome::Unknown | Outcome::NoLeader => {}
        }
        if leads() {
            return next.run(Request::from_parts(parts, body.into())).await;
        }
        if Instant::now() + PAUSE >= deadline {
            return unavailable(&PlacementError::NotLeader);
        }
        sleep(PAUSE).await;
    }
}

/// What is passed on.
struct Asked {
    method: Method,
    page: String,
    body: Bytes,
}

/// What came of asking the leader.
enum Outcome {
    Answered(Response),
    /// Nobody leads, or who did does not any more: nothing was done.
    NoLeader,
    /// The request was sent, and there is no answer.
    Unknown,
}

async fn ask_leader<E: Engine>(placement: &Placement<E>, asked: &Asked) -> Outcome {
    let link = &placement.inner.link;
    let Ok(leader) = link.leader().await else { return Outcome::NoLeader };
    let request = axum::http::Request::builder().method(asked.method.clone()).uri(&asked.page);
    let request = request.header(PASSED_ON, HeaderValue::from(placement.inner.store.id));
    let Ok(request) = request.body(Body::new(axum::body::Body::from(asked.body.clone()))) else {
        return Outcome::NoLeader;
    };
    let (mut channel, mut if_failed) = (leader.channel(), Outcome::NoLeader);
    let asking = async {
        let broken = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.map_err(broken)?;
        if_failed = Outcome::Unknown;
        let answer = channel.call(request).await.map_err(broken)?;
        if answer.status() == StatusCode::SERVICE_UNAVAILABLE {
            if_failed = Outcome::NoLeader;
            return Err(Status::from(PlacementError::NotLeader));
        }
        Ok(Outcome::Answered(answer.map(axum::body::Body::new)))
    };
    let outcome = link.attempt(&leader, ANSWER_WAIT_MAX, asking).await;
    outcome.unwrap_or(if_failed)
}
