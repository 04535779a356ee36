//! Identifies the client library of a request. NoKV's Rust client makes the same calls as TiKV's clients, and declares
//! itself with the header `nokv-cluster-id`. Every other caller is foreign, with one exception.
//!
//! Releases 0.1 to 0.3 send no such header, and neither does release 0.4 before it knows the cluster's id. Their
//! streams carry the user agent of tonic 0.14, and their unary calls carry none. `--no-old-clients` ends that guess.

use nokv_transport::Recipient;
use tonic::Request;

use crate::executor::ClientKind;

/// The user agent of the releases that do not declare themselves.
const OLD_RELEASES: &str = "tonic/0.14.";

/// Marks a request to a node that does not guess. It has no size, so attaching it allocates nothing.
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
    // A program or a proxy may add its own name.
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
