//! Tells the clients of TiKV and TinyKV from NoKV's Rust client, which makes the same calls. Its releases differ from
//! them only in the gRPC library, so this goes by the user agent. An unknown library counts as NoKV's: hiding spaces
//! from their own client would be the worse mistake.

use nokv_transport::Recipient;
use tonic::metadata::MetadataMap;

/// The minor version of tonic with which the first release of NoKV was built.
const FIRST_TONIC: u32 = 14;

/// Whether a request with these headers cannot come from any release of NoKV's Rust client.
pub(super) fn is_foreign(headers: &MetadataMap) -> bool {
    uses(headers, |product| product.starts_with("grpc-") || is_early_tonic(product))
}

/// Whether a request with these headers comes from TiKV's Rust client, or from a binding of it.
pub(super) fn is_client_rust(headers: &MetadataMap) -> bool {
    uses(headers, is_early_tonic)
}

fn uses(headers: &MetadataMap, is_library: fn(&str) -> bool) -> bool {
    let agent = headers.get("user-agent").and_then(|agent| agent.to_str().ok());
    // A program may put its own name first. A proxy may replace the agent, but only NoKV's client names the store.
    agent.is_some_and(|agent| agent.split(' ').any(is_library)) && !headers.contains_key(Recipient::STORE_HEADER)
}

fn is_early_tonic(product: &str) -> bool {
    let tonic = product.strip_prefix("tonic/0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    tonic.is_some_and(|minor| minor < FIRST_TONIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_libraries_that_nokv_has_never_used_are_foreign() {
        let is_foreign_agent = |agent: &&'static str| {
            let mut headers = MetadataMap::new();
            headers.insert("user-agent", agent.parse().unwrap());
            is_foreign(&headers)
        };
        let foreign = ["grpc-go/1.63.2", "app grpc-java-netty/1.48.0", "grpc-rust/0.8 grpc-c/14.0", "tonic/0.10.2"];
        assert!(foreign.iter().all(is_foreign_agent));
        assert!(!["tonic/0.14.9", "tonic/0.15.0", "tonic/1.0.0", "curl/8", ""].iter().any(is_foreign_agent));
        let mut headers = MetadataMap::new();
        assert!(!is_foreign(&headers));
        headers.insert("user-agent", "grpc-go/1.63.2".parse().unwrap());
        headers.insert(Recipient::STORE_HEADER, "1".parse().unwrap());
        assert!(!is_foreign(&headers), "NoKV's client behind a proxy");
    }
}
