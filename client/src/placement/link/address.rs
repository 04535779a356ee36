//! Addresses as people write them, and as placement lists them.
//! A link keeps them as HOST:PORT.

/// True if `address` has the form HOST:PORT.
#[doc(hidden)]
pub fn names_a_port(address: &str) -> bool {
    nokv_proto::values::host_and_port(address).is_ok_and(|(host, port)| !host.contains('/') && port > 0)
}

const HTTP: &str = "http://";
pub(super) const HTTPS: &str = "https://";

pub(super) fn has_scheme(address: &str, scheme: &str) -> bool {
    address.get(..scheme.len()).is_some_and(|found| found.eq_ignore_ascii_case(scheme))
}

/// An address as people write it, and as members name theirs, without what belongs to a URL.
pub(super) fn host_and_port(address: &str) -> String {
    let address = address.trim();
    let scheme = [HTTP, HTTPS].into_iter().find(|scheme| has_scheme(address, scheme)).map_or(0, str::len);
    let address = address.get(scheme..).unwrap_or_default();
    address.trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_as_people_write_them() {
        for written in [
            "10.0.0.1:20160",
            "http://10.0.0.1:20160",
            "HTTP://10.0.0.1:20160/",
            "https://10.0.0.1:20160",
            " 10.0.0.1:20160\n",
        ] {
            assert_eq!(host_and_port(written), "10.0.0.1:20160", "{written:?}");
        }
    }
}
