//! Network addresses of the form `HOST:PORT`.
//! No name is resolved here.

/// Splits an address at its last colon. The port may be 0, and an IPv6 address keeps its brackets.
///
/// # Errors
/// The host or the port is missing, or the port is not a number.
pub fn host_and_port(address: &str) -> Result<(&str, u16), &'static str> {
    let (host, port) = address.rsplit_once(':').ok_or("the port is missing")?;
    if host.is_empty() {
        return Err("the host is missing");
    }
    Ok((host, port.parse().map_err(|_| "the port must be a number up to 65535")?))
}

/// As [`host_and_port`], for an address that other processes connect to. They put the host into a URL.
///
/// # Errors
/// As [`host_and_port`], or the host is not valid in a URL.
pub fn connectable_address(address: &str) -> Result<(&str, u16), &'static str> {
    let (host, port) = host_and_port(address)?;
    if host.contains(|it: char| it.is_whitespace() || it.is_control() || "/@?#".contains(it)) {
        return Err("the host contains an invalid character");
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err("an IPv6 address must be in brackets");
    }
    Ok((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert_eq!(connectable_address("db-1:0"), Ok(("db-1", 0)));
        assert_eq!(connectable_address("[::1]:20160"), Ok(("[::1]", 20_160)));
        for address in ["", "db-1", ":1", "db-1:", "db-1:65536"] {
            assert!(host_and_port(address).is_err(), "{address}");
        }
        for address in ["::1:20160", "a b:1", "a\0:1", "http://db-1:1"] {
            assert!(host_and_port(address).is_ok() && connectable_address(address).is_err(), "{address}");
        }
    }
}
