//! Revokes certificates: finds those that the user names, and adds them to the revocation list of their CA.
//! `revocations.rs` keeps that list complete.

use std::path::Path;

use super::authority::Authority;
use super::certificate::{bytes, hex};
use super::revocations::Update;
use super::{CertError, Certificate, CertsDir, Host, NODE, certificates};

/// Fewest hexadecimal digits of a serial number that names no known certificate.
const SERIAL_DIGITS_MIN: usize = 16;

/// What was revoked.
#[derive(Debug)]
pub(crate) struct Revoked {
    /// Serial number, and the names that are known.
    pub(crate) certificates: Vec<(String, Vec<String>)>,
    /// What is worth knowing.
    pub(crate) notes: Vec<String>,
}

impl CertsDir {
    /// Revokes certificates of the CA whose key this is: each is named by its file, its user, a host of its node, or
    /// its serial number.
    pub(crate) fn revoke(&self, named: &[String], key_file: &Path) -> Result<Revoked, CertError> {
        let authority = Authority::open(self, key_file)?;
        let issued = authority.issued()?;
        let mut certificates: Vec<(String, Vec<String>)> = Vec::new();
        for name in named {
            for found in find(name, &authority, &issued)? {
                if !certificates.contains(&found) {
                    certificates.push(found);
                }
            }
        }
        let serials: Vec<String> = certificates.iter().map(|(serial, _)| serial.clone()).collect();
        let mut notes = authority.notes();
        notes.extend(self.update_revocations(&authority, Update::Record(&serials))?.notes);
        if !authority.others.is_empty() {
            let others: Vec<_> = authority.others.iter().map(|ca| ca.common_name.as_str()).collect();
            let others = others.join(" and ");
            notes.push(format!("certificates signed by {others} were not revoked; revoke them with that CA's key"));
        }
        Ok(Revoked { certificates, notes })
    }
}

/// The certificates that somebody means: their serial numbers, and what is known of their names.
fn find(text: &str, authority: &Authority, issued: &[Certificate]) -> Result<Vec<(String, Vec<String>)>, CertError> {
    let ca = &authority.certificate;
    let path = Path::new(text);
    if path.is_file() {
        let found = certificates(path)?;
        if let Some(other) = found.iter().find(|found| found.is_ca || !found.is_signed_by(ca)) {
            let reason = match other.is_ca {
                true => "this is a CA certificate; remove a CA with `nokv cert drop-ca`".to_owned(),
                false => format!(
                    "certificate was signed by {}, not by {}; specify that CA's key",
                    other.issuer, ca.common_name
                ),
            };
            return Err(CertError::file(path, reason));
        }
        return Ok(found.iter().map(named).collect());
    }
    let all_nodes = text == NODE || text.parse().is_ok_and(|host| Host::of_any_machine().contains(&host));
    if all_nodes {
        let text = format!("{text} matches every node; specify one by its address, file or serial number");
        return Err(CertError::Refused(text));
    }
    let host = text.parse::<Host>().map_or_else(|_| text.to_owned(), |host| host.to_string());
    let serial = text.replace(':', "").to_ascii_lowercase();
    let is_meant = |it: &&Certificate| it.common_name == text || it.hosts.contains(&host) || it.serial == serial;
    let found: Vec<_> = issued.iter().filter(is_meant).map(named).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    if serial.len() >= SERIAL_DIGITS_MIN && serial.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(vec![(hex(&bytes(&serial)), Vec::new())]);
    }
    let name = &ca.common_name;
    let text =
        format!("{name} has signed no certificate for {text:?}; specify a file, a user, a host or a serial number");
    Err(CertError::Refused(text))
}

fn named(certificate: &Certificate) -> (String, Vec<String>) {
    (certificate.serial.clone(), certificate.names())
}
