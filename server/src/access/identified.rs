//! Whether it is known who has sent a request: by a certificate, or by a token that counts. Where clients need no
//! certificate (`--tls-client-auth optional`), others are turned away, whether or not permissions are on.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_proto::errors::released::UNAUTHENTICATED;
use nokv_transport::tls::{Peer, Token};
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataValue;

use super::{Access, token_in};

/// Advice for a client without credentials.
const NO_CREDENTIALS: &str = "present a certificate (--certs-dir) or a valid token (--token-file)";

/// Advice for a client that acts on behalf of another user, and may not.
const NOT_FOR_OTHERS: &str = "a gateway acts on behalf of certificates only with `nokv role grant ROLE impersonate`, \
                              and never for administrators; send it a token instead";

/// Advice for a client whose address has sent too many unknown tokens.
const GUESSES: &str = "too many tokens from this address were unknown; check the token that is sent";

/// Metadata key that marks the status with [`GUESSES`].
const GUESSING: &str = "nokv-too-many-attempts";

/// True if `denial` answers an address that has sent too many unknown tokens. It must not fill the audit log.
pub(crate) fn is_guessing(denial: &Status) -> bool {
    denial.metadata().contains_key(GUESSING)
}

fn unauthenticated(advice: &str) -> Status {
    Status::unauthenticated(format!("{UNAUTHENTICATED}: {advice}"))
}

/// Milliseconds since 1970, by which tokens expire.
pub fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

impl Access {
    /// Whether it is known who has sent a request with these headers.
    pub(crate) fn is_identified(&self, headers: &HeaderMap, peer: &Peer) -> bool {
        let has_token = || token_in(headers).is_some_and(|token| self.rules().by_token(token, now_ms()).is_some());
        peer.is_identified() || has_token()
    }

    /// The answer to a request with these headers of which nobody knows who has sent it.
    pub(crate) fn unidentified(&self, headers: &HeaderMap, peer: Option<&Arc<Peer>>) -> Status {
        if Token::user_in(headers).is_some() {
            return unauthenticated(NOT_FOR_OTHERS);
        }
        let Some(from) = token_in(headers).and(peer).and_then(|peer| peer.address()) else {
            return unauthenticated(NO_CREDENTIALS);
        };
        let unknown = &self.0.unknown_tokens;
        // A token that counts is served all the while: others may be behind that address.
        let are_many = unknown.are_many(from);
        unknown.add(from);
        if !are_many {
            return unauthenticated(NO_CREDENTIALS);
        }
        let mut denial = unauthenticated(GUESSES);
        denial.metadata_mut().insert(GUESSING, MetadataValue::from(1));
        denial
    }
}
