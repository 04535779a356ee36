//! Who is refused behind TLS, whatever the request says: who has shown no certificate; and, for the calls that only
//! nodes make, who has shown a user's. No client of TiKV's, PD's or TinyKV's kind makes those, and each of them can
//! move data, or pass for a store.

use http_body_util::Full;
use nokv_transport::tls::Peer;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode};
use tonic::{Code, Status};

use super::permissions::is_of_nodes;
use crate::access::Access;

/// What timestamp servers pass on for whoever asks them, and nothing else.
const TIMESTAMPS: [&str; 3] = ["/pdpb.PD/Tso", "/tso", "/healthz"];

/// Refuses a request that `peer` may not make, whose extensions say who that is.
///
/// # Errors
/// `UNAUTHENTICATED` or `PERMISSION_DENIED`, with what to do.
pub(super) fn check(peer: &Peer, request: &Request<Body>, access: &Access) -> Result<(), Status> {
    let path = request.uri().path();
    if !access.is_identified(request.headers(), peer) {
        return Err(access.unidentified(request.headers(), Peer::of(request.extensions())));
    }
    if peer.is_proxied() && !TIMESTAMPS.contains(&path) {
        let text = "a timestamp server serves only timestamps; send other requests to a node";
        return Err(Status::permission_denied(text));
    }
    if !peer.may_act_as_node() && is_of_nodes(path) { Peer::check_node(request.extensions()) } else { Ok(()) }
}

/// The answer to a request that is refused, in the words of its protocol: those who read pages look at HTTP's status
/// alone.
pub(super) fn refused(request: &Request<Body>, refused: Status) -> Response<Body> {
    let is_grpc = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/grpc");
    if request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
        return refused.into_http();
    }
    let status = match refused.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let text = Body::new(Full::from(format!("{}\n", refused.message())));
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response
}
