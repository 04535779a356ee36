//! Denials of HTTP pages. A request carries an [`AuditedPage`] in its extensions if its port is audited,
//! so that each layer that can deny it can also log it.

use std::net::SocketAddr;

use axum::extract::Request;
use nokv_engine::as_key;
use nokv_transport::tls::Peer;

use super::Audit;

/// The audit log, and the address of the client.
#[derive(Clone, Debug)]
pub(crate) struct AuditedPage(pub(crate) Audit, pub(crate) SocketAddr);

impl AuditedPage {
    /// Logs that `request` was denied. Without a `user`, the name in the client's certificate is logged.
    pub(crate) fn note_denial(request: &Request, user: Option<&str>, why: &str) {
        let Some(Self(audit, from)) = request.extensions().get() else { return };
        let user = user.or_else(|| Peer::of(request.extensions())?.common_name()).unwrap_or_default();
        // A path that is no page may contain a key.
        let call = format!("{} {}", request.method(), as_key(request.uri().path().to_owned()));
        audit.note_denial(user, Some(*from), &call, why);
    }
}
