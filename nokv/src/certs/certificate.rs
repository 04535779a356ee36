//! What a certificate says: whom it names, what it is for, how long it counts, and who has signed it.
//! Everything else in it is for those who verify it.

use std::net::IpAddr;

use time::OffsetDateTime;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name};

/// See the module's head.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(super) der: Vec<u8>,
    /// User name, [`super::NODE`], or the name of a CA.
    pub(crate) common_name: String,
    /// Host names and addresses for which it counts.
    pub(crate) hosts: Vec<String>,
    /// Common name of the CA.
    pub(crate) issuer: String,
    /// In hexadecimal digits, as `openssl x509 -serial` prints it, but in lower case.
    pub(crate) serial: String,
    pub(crate) not_before: OffsetDateTime,
    pub(crate) not_after: OffsetDateTime,
    pub(super) is_ca: bool,
    pub(super) is_for_servers: bool,
    pub(super) is_for_clients: bool,
    /// The names of both as they are signed.
    pub(super) subject_der: Vec<u8>,
    pub(super) issuer_der: Vec<u8>,
    /// The public key with its algorithm, and what it is called by.
    pub(super) public_key: Vec<u8>,
    pub(super) key_identifier: Option<Vec<u8>>,
}

impl Certificate {
    /// # Errors
    /// What is wrong with it.
    pub(super) fn parse(der: Vec<u8>) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|error| format!("invalid certificate: {error}"))?;
        let usage = parsed.extended_key_usage().map_err(|error| error.to_string())?.map(|usage| usage.value);
        // Without a list of purposes, a certificate is for all of them.
        let is_for = |purpose: Option<bool>| purpose.unwrap_or(true);
        let names = parsed.subject_alternative_name().map_err(|error| error.to_string())?;
        let names = names.map(|names| &names.value.general_names);
        Ok(Self {
            common_name: common_name(parsed.subject()),
            hosts: names.into_iter().flatten().filter_map(host).collect(),
            issuer: common_name(parsed.issuer()),
            serial: hex(parsed.raw_serial()),
            not_before: parsed.validity().not_before.to_datetime(),
            not_after: parsed.validity().not_after.to_datetime(),
            is_ca: parsed.is_ca(),
            is_for_servers: is_for(usage.map(|usage| usage.any || usage.server_auth)),
            is_for_clients: is_for(usage.map(|usage| usage.any || usage.client_auth)),
            subject_der: parsed.subject().as_raw().to_vec(),
            issuer_der: parsed.issuer().as_raw().to_vec(),
            public_key: parsed.public_key().raw.to_vec(),
            key_identifier: parsed.iter_extensions().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier.0.to_vec()),
                _ => None,
            }),
            der: der.clone(),
        })
    }

    /// Whether this CA has signed it.
    pub(super) fn is_signed_by(&self, ca: &Certificate) -> bool {
        let (Ok((_, own)), Ok((_, ca_parsed))) =
            (X509Certificate::from_der(&self.der), X509Certificate::from_der(&ca.der))
        else {
            return false;
        };
        self.issuer_der == ca.subject_der && own.verify_signature(Some(ca_parsed.public_key())).is_ok()
    }

    /// All names in it.
    pub(crate) fn names(&self) -> Vec<String> {
        [&self.common_name].into_iter().chain(&self.hosts).cloned().collect()
    }

    /// What is wrong with its dates at that moment.
    pub(super) fn problem_at(&self, now: OffsetDateTime) -> Option<String> {
        match () {
            () if now > self.not_after => Some("certificate has expired".to_owned()),
            () if now < self.not_before => Some(format!("certificate is not valid before {}", self.not_before.date())),
            () => None,
        }
    }
}

/// A serial number as [`Certificate::serial`] has it.
pub(super) fn hex(serial: &[u8]) -> String {
    let digits: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
    let bare = digits.trim_start_matches("00");
    if bare.is_empty() { "00".to_owned() } else { bare.to_owned() }
}

/// The common name; what else there is if it has none.
fn common_name(name: &X509Name<'_>) -> String {
    let common = name.iter_common_name().next().and_then(|name| name.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// The bytes of hexadecimal digits.
pub(super) fn bytes(digits: &str) -> Vec<u8> {
    let even = if digits.len().is_multiple_of(2) { digits.to_owned() } else { format!("0{digits}") };
    let pairs = even.as_bytes().chunks(2).filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}
