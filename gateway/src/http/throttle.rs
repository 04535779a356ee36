//! Limits for those who ask: who has used up what they may gets 429, or what gRPC says in its place.
//! Bytes are counted as they pass; nothing that was begun is cut off.

use std::net::IpAddr;

use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use nokv_client::Token;

use super::problem::Problem;
use super::routes::Api;
use crate::limits::{Share, Wait};

/// What the sender of a request shares with all who come from there, or use the same account; `None`: no limit.
pub(super) fn share<B>(
    api: &Api,
    request: &Request<B>,
    (user, token): (Option<&str>, Option<&Token>),
    address: Option<IpAddr>,
) -> Option<Share> {
    let limits = api.gateway.limits();
    if let Some(user) = user {
        return limits.share_of_user(user, address);
    }
    // Whoever shows a token is known by it, whatever they ask for: nobody uses up what is another's.
    let named = request.uri().path().strip_prefix("/accounts/").and_then(|path| path.split('/').next());
    let account = named.filter(|_| token.is_none()).unwrap_or_default();
    limits.share((token.map(|token| token.shown()), account.to_owned()), address)
}

/// The answer to who has to wait.
pub(super) fn too_many(headers: &HeaderMap, wait: Wait) -> Response {
    let text = format!("rate limit exceeded for this account or address: retry in {} ms", wait.ms());
    let mut response = Problem::new(StatusCode::TOO_MANY_REQUESTS, "throttled", text).answer(headers);
    response.headers_mut().insert(header::RETRY_AFTER, wait.seconds().into());
    response
}

/// A body whose bytes are counted.
pub(super) fn counted(body: Body, share: Share) -> Body {
    // One whose length is known keeps it.
    if let Some(bytes) = body.size_hint().exact() {
        share.use_up(usize::try_from(bytes).unwrap_or(usize::MAX));
        return body;
    }
    Body::new(body.map_frame(move |frame| {
        share.use_up(frame.data_ref().map_or(0, Bytes::len));
        frame
    }))
}
