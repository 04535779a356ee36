//! Tells the clients of TiKV and TinyKV from NoKV's Rust client, which makes the same calls. Its releases differ from
//! them only in the gRPC library, so this goes by the user agent. An unknown library counts as NoKV's: hiding spaces
//! from their own client would be the worse mistake.

use nokv_transport::Recipient;
use tonic::metadata::MetadataMap;

use crate::executor::ClientKind;

/// The minor version of tonic with which the first release of NoKV was built.
const FIRST_TONIC: u32 = 14;

/// The client library that sent a request with these headers.
pub(super) fn client_kind(headers: &MetadataMap) -> ClientKind {
    // A proxy may replace the agent, but only NoKV's client names the store.
    if headers.contains_key(Recipient::STORE_HEADER) {
        return ClientKind::Own;
    }
    let agent = headers.get("user-agent").and_then(|agent| agent.to_str().ok());
    // A program may put its own name first.
    agent.and_then(|agent| agent.split(' ').map(kind_of_product).max()).unwrap_or(ClientKind::Own)
}

fn kind_of_product(product: &str) -> ClientKind {
    let tonic = product.strip_prefix("tonic/0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    match tonic {
        Some(minor) if minor < FIRST_TONIC => ClientKind::ClientRust,
        _ if product.starts_with("grpc-") => ClientKind::Foreign,
        _ => ClientKind::Own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_libraries_that_nokv_has_never_used_are_foreign() {
        let kind_of = |agent: &str| {
            let mut headers = MetadataMap::new();
            headers.insert("user-agent", agent.parse().unwrap());
            client_kind(&headers)
        };
        let foreign = ["grpc-go/1.63.2", "app grpc-java-netty/1.48.0", "grpc-rust/0.8 grpc-c/14.0"];
        assert_eq!(foreign.map(kind_of), [ClientKind::Foreign; 3]);
        assert_eq!(["tonic/0.10.2", "grpc-app tonic/0.10.2"].map(kind_of), [ClientKind::ClientRust; 2]);
        assert_eq!(["tonic/0.14.9", "tonic/0.15.0", "tonic/1.0.0", "curl/8", ""].map(kind_of), [ClientKind::Own; 5]);
        let mut headers = MetadataMap::new();
        assert_eq!(client_kind(&headers), ClientKind::Own);
        headers.insert("user-agent", "grpc-go/1.63.2".parse().unwrap());
        headers.insert(Recipient::STORE_HEADER, "1".parse().unwrap());
        assert_eq!(client_kind(&headers), ClientKind::Own, "NoKV's client behind a proxy");
    }
}
