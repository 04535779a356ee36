//! A certificate revocation list (CRL): read, compared with others, and signed.
//! A list is valid as long as its CA: one that had to be renewed could lock all users out.

use std::collections::BTreeMap;
use std::path::Path;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use time::OffsetDateTime;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Version};

use super::authority::Authority;
use super::certificate::{bytes, hex};
use super::create::BACK;
use super::pem_file::{self, encode};
use super::{CertError, Certificate};

/// How a list begins in its file.
const TAG: &str = "X509 CRL";

/// A list of revoked certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RevocationList {
    der: Vec<u8>,
    issuer_der: Vec<u8>,
    /// The number of the list that follows it, big-endian.
    next_number: Vec<u8>,
    /// False for a list that nodes refuse: one of version 1, or without a next update or extensions.
    pub(super) is_loadable: bool,
    /// Serial numbers, with the time of their revocation.
    pub(super) revoked: BTreeMap<String, OffsetDateTime>,
}

impl RevocationList {
    fn parse(der: Vec<u8>) -> Result<Self, String> {
        let (_, list) =
            CertificateRevocationList::from_der(&der).map_err(|error| format!("invalid revocation list: {error}"))?;
        let revoked = list.iter_revoked_certificates();
        Ok(Self {
            issuer_der: list.issuer().as_raw().to_vec(),
            is_loadable: list.version() == Some(X509Version::V2)
                && list.next_update().is_some()
                && !list.extensions().is_empty(),
            next_number: list.crl_number().map(|number| (number + 1_u32).to_bytes_be()).unwrap_or_else(|| vec![1]),
            revoked: revoked.map(|one| (hex(one.raw_serial()), one.revocation_date.to_datetime())).collect(),
            der: der.clone(),
        })
    }

    /// A list of `revoked` whose number is above those of all `earlier` ones.
    pub(super) fn sign(
        authority: &Authority,
        earlier: &[&Self],
        revoked: &BTreeMap<String, OffsetDateTime>,
        now: OffsetDateTime,
    ) -> Result<Self, CertError> {
        let number = earlier.iter().map(|list| &list.next_number).max_by_key(|number| (number.len(), *number));
        let revoked_certs = revoked.iter().map(|(serial, revocation_time)| RevokedCertParams {
            serial_number: SerialNumber::from(bytes(serial)),
            revocation_time: *revocation_time,
            reason_code: None,
            invalidity_date: None,
        });
        // The name by which the CA's own certificate calls its key.
        let key_identifier = authority.certificate.key_identifier.clone();
        let list = CertificateRevocationListParams {
            this_update: now - BACK,
            next_update: authority.certificate.not_after,
            crl_number: number.cloned().unwrap_or_else(|| vec![1]).into(),
            issuing_distribution_point: None,
            revoked_certs: revoked_certs.collect(),
            key_identifier_method: key_identifier.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        let list = Self::parse(list.signed_by(&authority.issuer)?.der().to_vec()).map_err(CertError::Refused)?;
        authority.check_issuer(&list.issuer_der)?;
        Ok(list)
    }

    /// Whether it names this CA as its issuer.
    pub(super) fn names(&self, ca: &Certificate) -> bool {
        self.issuer_der == ca.subject_der
    }

    /// Whether both name the same CA.
    pub(super) fn has_issuer_of(&self, other: &Self) -> bool {
        self.issuer_der == other.issuer_der
    }

    /// Whether it names this CA and has its signature.
    pub(super) fn is_of(&self, ca: &Certificate) -> bool {
        let (Ok((_, list)), Ok((_, parsed))) =
            (CertificateRevocationList::from_der(&self.der), X509Certificate::from_der(&ca.der))
        else {
            return false;
        };
        self.names(ca) && list.verify_signature(parsed.public_key()).is_ok()
    }

    /// Whether it has this certificate.
    pub(super) fn has(&self, certificate: &Certificate) -> bool {
        self.issuer_der == certificate.issuer_der && self.revoked.contains_key(&certificate.serial)
    }

    /// Whether it has all serial numbers of `other`.
    pub(super) fn includes(&self, other: &Self) -> bool {
        other.revoked.keys().all(|serial| self.revoked.contains_key(serial))
    }
}

/// The lists in a file; `None` if it does not exist.
pub(super) fn read_lists(path: &Path) -> Result<Option<Vec<RevocationList>>, CertError> {
    let Some(blocks) = pem_file::read(path, &[TAG])? else { return Ok(None) };
    let lists: Result<_, _> = blocks.into_iter().map(RevocationList::parse).collect();
    lists.map(Some).map_err(|reason| CertError::file(path, reason))
}

/// The text of a file with these lists.
pub(super) fn encode_lists(lists: &[RevocationList]) -> String {
    encode(TAG, lists.iter().map(|list| list.der.as_slice()))
}
