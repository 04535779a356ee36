//! A summary of the revocations that a process enforces, by which nodes can be compared.
//! It depends on the revoked certificates alone, not on the order, number or signature of the lists.
//! A reload compares [`Listed`] instead, to recognize an outdated file.

use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use super::identity::Tls;

/// The parameters of the 64-bit FNV-1a hash.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// What one revocation list says.
#[derive(Debug)]
pub(super) struct List {
    pub(super) issuer: Vec<u8>,
    pub(super) serials: BTreeSet<Vec<u8>>,
    issued_unix_s: i64,
}

impl List {
    pub(super) fn parse(list: &CertificateRevocationListDer<'_>) -> Option<Self> {
        let (_, list) = CertificateRevocationList::from_der(list).ok()?;
        let serials = list.iter_revoked_certificates().map(|one| one.raw_serial().to_vec()).collect();
        Some(Self { issuer: list.issuer().as_raw().to_vec(), serials, issued_unix_s: list.last_update().timestamp() })
    }
}

/// What all lists of one trusted authority say.
#[derive(Debug)]
pub(super) struct Listed {
    authority: Vec<u8>,
    serials: BTreeSet<Vec<u8>>,
    /// The date of the newest list; `None` if there is no list.
    issued_unix_s: Option<i64>,
}

impl Listed {
    pub(super) fn of(authority: &CertificateDer<'_>, lists: &[List]) -> Self {
        let name = subject(authority);
        let own: Vec<&List> = lists.iter().filter(|list| Some(&list.issuer) == name.as_ref()).collect();
        Self {
            authority: authority.to_vec(),
            serials: own.iter().flat_map(|list| list.serials.iter().cloned()).collect(),
            issued_unix_s: own.iter().map(|list| list.issued_unix_s).max(),
        }
    }

    /// Whether `next` lacks a revocation and is not newer. A newer list may omit certificates, such as expired ones.
    pub(super) fn is_undone_by(&self, next: &Self) -> bool {
        self.authority == next.authority
            && next.issued_unix_s <= self.issued_unix_s
            && !self.serials.is_subset(&next.serials)
    }
}

fn subject(authority: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(X509Certificate::from_der(authority).ok()?.1.subject().as_raw().to_vec())
}

/// The revoked certificates of the trusted authorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revocations {
    /// How many there are.
    pub count: u64,
    /// A checksum of their issuers and serial numbers, the same in every version. It is not cryptographic.
    pub checksum: u64,
}

impl Revocations {
    pub(super) fn of<'a>(lists: &[List], authorities: impl Iterator<Item = &'a CertificateDer<'static>>) -> Self {
        let trusted: BTreeSet<Vec<u8>> = authorities.filter_map(subject).collect();
        let mut serials: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>> = BTreeMap::new();
        for list in lists {
            serials.entry(list.issuer.clone()).or_default().extend(list.serials.iter().cloned());
        }
        let mut summary = Self { count: 0, checksum: FNV_OFFSET };
        for (issuer, serials) in serials.iter().filter(|(issuer, _)| trusted.contains(*issuer)) {
            for serial in serials {
                let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
                summary.checksum = issuer.iter().chain(serial).fold(summary.checksum, step);
                summary.count += 1;
            }
        }
        summary
    }
}

impl Tls {
    /// The revocations that new connections are checked against.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        self.now().revocations
    }
}
