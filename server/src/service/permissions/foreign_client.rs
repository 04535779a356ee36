//! Identifies the client library that sent a request. NoKV's Rust client makes the same calls as TiKV's clients, and
//! identifies itself with the header `nokv-cluster-id`. Any other library is called *foreign*.
//!
//! Releases 0.1 to 0.3 of NoKV's Rust client do not send the header, and neither does release 0.4 before it knows the
//! cluster id. They are recognized by their user agent instead: tonic 0.14 on streams, and none on unary calls.
//! `--no-old-clients` disables this fallback.

use nokv_transport::Recipient;
use tonic::Request;

use crate::executor::ClientKind;

/// The user agent of the releases of NoKV's Rust client that send no `nokv-cluster-id` header.
const OLD_RELEASES: &str = "tonic/0.14.";

/// The request extension that `--no-old-clients` adds. The type is zero-sized, so attaching it allocates nothing.
#[derive(Clone, Copy)]
pub(in crate::service) struct NoOldClients;

/// The client library that sent `request`.
pub(super) fn client_kind<T>(request: &Request<T>) -> ClientKind {
    if request.metadata().contains_key(Recipient::CLUSTER_HEADER)
        || request.metadata().contains_key(Recipient::STORE_HEADER)
    {
        return ClientKind::Own;
    }
    let guesses = request.extensions().get::<NoOldClients>().is_none();
    let Some(agent) = request.metadata().get("user-agent") else {
        return if guesses { ClientKind::Own } else { ClientKind::Foreign };
    };
    // Check each word of the user agent, because an application or a proxy may add its own name.
    let products = || agent.to_str().unwrap_or_default().split(' ');
    if products().any(|it| it.starts_with("tonic/") && !(guesses && it.starts_with(OLD_RELEASES))) {
        ClientKind::ClientRust
    } else if products().any(|it| it.starts_with(OLD_RELEASES)) && !products().any(|it| it.starts_with("grpc-")) {
        ClientKind::Own
    } else {
        ClientKind::Foreign
    }
}

#[cfg(test)]
mod tests {
    use ClientKind::{ClientRust, Foreign, Own};

    use super::*;

    #[test]
    fn a_client_is_foreign_unless_it_declares_itself_or_may_be_an_old_release() {
        for (agent, guessed, unguessed) in [
            (None, Own, Foreign),
            (Some("tonic/0.14.9"), Own, ClientRust),
            (Some("grpc-app tonic/0.10.2"), ClientRust, ClientRust),
            (Some("tonic/0.15.0"), ClientRust, ClientRust),
            (Some("tonic/1.0.0"), ClientRust, ClientRust),
            (Some("app grpc-java-netty/1.48.0"), Foreign, Foreign),
            (Some("connect-go/1.16"), Foreign, Foreign),
        ] {
            let mut request = Request::new(());
            agent.into_iter().for_each(|agent| _ = request.metadata_mut().insert("user-agent", agent.parse().unwrap()));
            assert_eq!(client_kind(&request), guessed, "{agent:?}");
            request.extensions_mut().insert(NoOldClients);
            assert_eq!(client_kind(&request), unguessed, "{agent:?}");
            request.metadata_mut().insert(Recipient::CLUSTER_HEADER, 0.into());
            assert_eq!(client_kind(&request), Own, "{agent:?}");
        }
    }
}
