//! Requests that the gateway denies by itself, for an audit log.
//! What the cluster denies is logged by the node that denies it.

use std::fmt;
use std::net::SocketAddr;

use nokv_transport::tls::Failures;

use crate::Gateway;

/// A request that the gateway has denied. It contains no key and no token.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Denial<'a> {
    /// The name in the client's certificate; empty if it has shown none.
    pub user: &'a str,
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The protocol and the operation, such as `HTTP put` or `Redis auth`.
    pub call: &'a str,
    /// The error that the client got.
    pub reason: &'a str,
}

/// The receiver of denials.
pub(crate) struct Denials {
    listener: Box<dyn Fn(Denial<'_>) + Send + Sync>,
    wrong_tokens: Failures,
}

impl Denials {
    pub(crate) fn new(listener: impl Fn(Denial<'_>) + Send + Sync + 'static) -> Self {
        Self { listener: Box::new(listener), wrong_tokens: Failures::default() }
    }
}

impl fmt::Debug for Denials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Denials").finish_non_exhaustive()
    }
}

impl Gateway {
    /// Reports a denial. Those of requests with a token are rate limited by address, so that guessing does not fill
    /// the log.
    pub(crate) fn note_denial(&self, denial: Denial<'_>, has_token: bool) {
        let Some(denials) = self.denials() else { return };
        if let Some(from) = denial.address.filter(|_| has_token) {
            let are_many = denials.wrong_tokens.are_many(from.ip());
            denials.wrong_tokens.add(from.ip());
            if are_many {
                return;
            }
        }
        (denials.listener)(denial);
    }
}
