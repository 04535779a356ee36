//! Hosts and users as people write them, and as they stand in certificates.
//! What would make a certificate that nobody accepts is refused here, with what to write instead.

use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use rcgen::SanType;

use super::NODE;

/// Longest common name that X.509 allows.
const USER_CHARS_MAX: usize = 64;

/// By which a node is dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// An address.
    Address(IpAddr),
    /// A DNS name in lower case; its first part may be `*`.
    Name(String),
}

impl Host {
    /// What every machine calls itself.
    pub(super) fn of_any_machine() -> [Host; 3] {
        let v4 = Host::Address(Ipv4Addr::LOCALHOST.into());
        [Host::Name("localhost".to_owned()), v4, Host::Address(Ipv6Addr::LOCALHOST.into())]
    }

    pub(super) fn to_alternative_name(&self) -> Result<SanType, rcgen::Error> {
        Ok(match self {
            Host::Address(address) => SanType::IpAddress(*address),
            Host::Name(name) => SanType::DnsName(name.as_str().try_into()?),
        })
    }
}

impl Display for Host {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address) => address.fmt(f),
            Host::Name(name) => name.fmt(f),
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() || text.contains([' ', '\t', '\n', ',', ';']) {
            return Err("pass each host as a separate argument".to_owned());
        }
        let without_brackets = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = without_brackets.parse::<IpAddr>() {
            let any = address.is_unspecified();
            return if any {
                Err("clients cannot connect to a wildcard address; use the node's own address".to_owned())
            } else {
                Ok(Host::Address(address))
            };
        }
        let bare = bare_host(text);
        if bare != text {
            return Err(format!("a host must not include a port or scheme; use {bare:?}"));
        }
        if !text.is_ascii() {
            return Err("use the ASCII (Punycode) form of the name, which begins with xn--".to_owned());
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if is_dns_name(&name) { Ok(Host::Name(name)) } else { Err("not a valid IP address or host name".to_owned()) }
    }
}

/// The host in a URL or in HOST:PORT.
fn bare_host(text: &str) -> &str {
    let authority = text.split_once("://").map_or(text, |(_, rest)| rest);
    let authority = authority.split(['/', '?', '#']).next().unwrap_or_default();
    let authority = authority.rsplit('@').next().unwrap_or_default();
    if let Some((address, _)) = authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    match authority.split_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

/// Whether those who verify certificates accept it as one.
fn is_dns_name(name: &str) -> bool {
    let (labels, is_pattern) = name.strip_prefix("*.").map_or((name, false), |rest| (rest, true));
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // Else it could be a mistyped address.
    let last = labels.rsplit('.').next().unwrap_or_default();
    let is_number = last.bytes().all(|byte| byte.is_ascii_digit())
        || last.strip_prefix("0x").is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit()));
    name.len() <= 253 && labels.split('.').all(is_label) && !is_number && (!is_pattern || labels.contains('.'))
}

/// Name of a user, which is a part of file names, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserName(String);

impl UserName {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case(NODE) {
            return Err("this name is reserved for nodes; use create-node for a node certificate".to_owned());
        }
        let is_char = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@".contains(&byte);
        let begins_well = text.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        if begins_well && text.len() <= USER_CHARS_MAX && text.bytes().all(is_char) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!(
            "a user name must have 1 to {USER_CHARS_MAX} characters: letters, digits and, after the first, . - _ @"
        ))
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;

    use super::*;

    #[test]
    fn hosts_are_addresses_and_names_that_a_verifier_accepts() {
        let accepted = [
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "::1"),
            ("[2001:DB8::1]", "2001:db8::1"),
            ("DB1.Example.com", "db1.example.com"),
            ("db1.example.com.", "db1.example.com"),
            ("nokv_node-1", "nokv_node-1"),
            ("1and1.com", "1and1.com"),
            ("*.nokv.default.svc", "*.nokv.default.svc"),
        ];
        for (text, meant) in accepted {
            let host: Host = text.parse().unwrap();
            let written = host.to_string();
            assert_eq!(written, meant);
            let dialled = written.replace('*', "node-1");
            assert!(ServerName::try_from(dialled.as_str()).is_ok(), "{dialled}");
        }
    }

    #[test]
    fn what_is_no_host_is_refused_with_what_to_write() {
        let refused = [
            ("10.0.0.1:20160", "\"10.0.0.1\""),
            ("db1:20160", "\"db1\""),
            ("db1:", "\"db1\""),
            ("[::1]:20160", "\"::1\""),
            ("https://db1.example.com:20160/x", "\"db1.example.com\""),
            ("user@db1", "\"db1\""),
            ("db1,db2", "separate argument"),
            ("db 1", "separate argument"),
            ("", "separate argument"),
            ("0.0.0.0", "wildcard address"),
            ("[::]", "wildcard address"),
            ("größe.example", "xn--"),
        ];
        for (text, advice) in refused {
            let said = text.parse::<Host>().unwrap_err();
            assert!(said.contains(advice), "{text}: {said}");
        }
        for text in
            ["10.0.0", "10.0.0.256", "-db", "db-", "a..b", "*", "*.com", "a.*.b", "db/1x", "0x1f", "fe80::1%eth0"]
        {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }

    #[test]
    fn users_are_not_called_as_nodes_are() {
        for good in ["alice", "Alice", "app-1", "a.b@example.com", "7"] {
            assert_eq!(good.parse::<UserName>().unwrap().as_str(), good);
        }
        for bad in ["node", "Node", "", "../x", ".x", "a/b", "a b", "größe", &"x".repeat(65)] {
            assert!(bad.parse::<UserName>().is_err(), "{bad}");
        }
    }
}
