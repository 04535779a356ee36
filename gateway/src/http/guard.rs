//! No web page may use a gateway that trusts whoever reaches it. Browsers ask before they send anything but simple
//! requests elsewhere, and get no permission here; simple ones have no JSON, which every path that writes requires.
//! What is left is a page whose own name has been pointed at this machine: its requests carry that name.

use std::net::IpAddr;

use axum::http::{HeaderMap, StatusCode, Uri, header};

use super::problem::{Problem, Result};

/// Refuses requests to a name that is not this machine's own.
pub(super) fn check_host(uri: &Uri, headers: &HeaderMap) -> Result<()> {
    let header = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = uri.authority().map(|authority| authority.as_str()).or(header).unwrap_or_default();
    if is_local(host) {
        return Ok(());
    }
    let text =
        format!("Host {host:?} is not allowed: use the gateway's IP address or localhost, or start it with --open");
    Err(Problem::new(StatusCode::FORBIDDEN, "host", text))
}

fn is_local(host: &str) -> bool {
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_localhost_are_local_and_names_are_not() {
        for host in ["127.0.0.1", "127.0.0.1:8080", "localhost:8080", "LOCALHOST", "[::1]:8080", "10.0.0.7:80"] {
            assert!(is_local(host), "{host}");
        }
        for host in ["", "evil.example", "127.0.0.1.evil.example:8080", "localhost.evil.example", "[evil]:80"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
