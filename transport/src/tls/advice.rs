//! What is wrong with certificates and keys, in words that say what to do. The libraries below say what they have
//! found, for who knows how certificates are made up.

use std::path::Path;

use rustls::pki_types::pem::Error as PemError;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};
use x509_parser::time::ASN1Time;

use super::files::TlsError;

/// How a file in DER form begins: a sequence of more than 127 bytes.
const DER: [&[u8]; 2] = [b"\x30\x81", b"\x30\x82"];
const UTF_16: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Why a private key cannot sign.
pub(super) const UNSUPPORTED_KEY: &str = "the key is damaged, or its type is not supported; use ECDSA P-256 or P-384, \
                                          RSA with 2048 to 4096 bits, or Ed25519";

/// What is wrong with the X.509 version of a certificate, if anything.
pub(super) fn of_version(certificate: &CertificateDer<'_>) -> Option<String> {
    let version = X509Certificate::from_der(certificate).ok()?.1.version();
    (version != X509Version::V3).then(|| {
        format!(
            "it is an X.509 version {} certificate, and version 3 is required; sign it again with extensions (`openssl \
             x509 -req -extfile FILE`), such as extendedKeyUsage",
            version.0.saturating_add(1)
        )
    })
}

/// Why there is nothing to use in a file with this text.
pub(super) fn of_pem(path: &Path, text: &[u8], error: &PemError) -> TlsError {
    let file = path.display();
    let reason = match error {
        PemError::NoItemsFound => nothing_in(path, text),
        PemError::MissingSectionEnd { .. } => {
            "it is truncated: the last \"-----END …\" is missing; copy it again".to_owned()
        }
        PemError::IllegalSectionStart { line } => {
            format!("{:?} is not a valid start of a PEM block; copy {file} again", String::from_utf8_lossy(line))
        }
        error => format!("it is damaged ({error}); copy it again"),
    };
    TlsError::unusable(path, reason)
}

fn nothing_in(path: &Path, text: &[u8]) -> String {
    let file = path.display();
    let begins = |with: &[&[u8]]| with.iter().any(|it| text.starts_with(it));
    let blocks = String::from_utf8_lossy(text);
    let mut blocks = blocks.lines().filter_map(|line| line.trim().strip_prefix("-----BEGIN ")?.strip_suffix("-----"));
    let nothing = "it contains no PEM data (\"-----BEGIN …\")";
    match blocks.next() {
        Some("ENCRYPTED PRIVATE KEY") => {
            format!(
                "the key is encrypted with a password, which is not supported; decrypt it with `openssl pkey -in \
                 {file} -out NEW`"
            )
        }
        Some(other) => format!("it contains a PEM block of type {other}; it is the wrong file"),
        None if begins(&DER) => {
            let kind = match path.extension().and_then(|it| it.to_str()) {
                Some("key") => "pkey",
                Some("crl") => "crl",
                _ => "x509",
            };
            format!("{nothing}, but DER: convert it with `openssl {kind} -inform DER -in {file} -out NEW`")
        }
        None if begins(&UTF_16) => format!("{nothing}, but UTF-16: save it as plain text (ASCII)"),
        None => nothing.to_owned(),
    }
}

/// Why the own certificate would not be accepted by others that trust the authorities in `ca`.
pub(super) fn of_own(error: &Error, ca: &Path) -> String {
    let ca = ca.display();
    let clock = |now| format!("the system clock reads {}", date(now));
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            format!("it expired on {}; create a new one (`nokv cert`); {}", date(not_after), clock(time))
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            format!(
                "it is not valid before {}; {}: correct the clock, or create a new certificate",
                date(not_before),
                clock(time)
            )
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            format!(
                "it is not signed by any certificate authority in {ca}; copy that file again from where certificates \
                 are issued"
            )
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!(
            "its signature algorithm is not supported; the certificate authority in {ca} must sign with ECDSA P-256 or \
             P-384, RSA or Ed25519, and with SHA-256 or SHA-384"
        ),
        Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. }) => {
            "its extended key usage lacks clientAuth, which users and nodes both need".to_owned()
        }
        error => format!("{error}; it must be a client certificate signed by a certificate authority in {ca}"),
    }
}

/// A moment as certificates have it.
fn date(at: &UnixTime) -> String {
    let date = i64::try_from(at.as_secs()).ok().and_then(|at| ASN1Time::from_timestamp(at).ok());
    date.map_or_else(|| at.as_secs().to_string(), |date| date.to_string())
}
