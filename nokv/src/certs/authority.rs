//! A CA with its private key: who signs certificates and lists of revoked ones.
//! Beside the key lies what it has signed, in `KEY.issued`: a lost node's certificate is in no other file.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rcgen::{Issuer, KeyPair, PublicKeyData as _};
use time::OffsetDateTime;

use super::pem_file::{self, encode};
use super::{CertError, Certificate, CertsDir};

/// How a block in PEM form begins.
const BEGIN: &str = "-----BEGIN ";

/// See the module's head.
pub(super) struct Authority {
    pub(super) certificate: Certificate,
    pub(super) issuer: Issuer<'static, KeyPair>,
    /// Whether `ca.crt` has no newer one.
    pub(super) is_newest: bool,
    /// The other CAs that it has.
    pub(super) others: Vec<Certificate>,
    pub(super) key_file: PathBuf,
}

impl Authority {
    /// The CA in the directory to which this key belongs.
    pub(super) fn open(dir: &CertsDir, key_file: &Path) -> Result<Self, CertError> {
        let file = dir.authorities_file();
        let mut known = dir.authorities()?;
        if known.is_empty() {
            let reason = "file not found; create a CA with `nokv cert create-ca`, or copy the existing CA's file here";
            return Err(CertError::file(&file, reason));
        }
        let key = read_key(key_file)?;
        let public_key = key.subject_public_key_info();
        let Some(at) = known.iter().position(|ca| ca.public_key == public_key) else {
            let names: Vec<_> = known.iter().map(|ca| ca.common_name.as_str()).collect();
            let reason =
                format!("not the key of {} in {}; specify the matching key", names.join(" or "), file.display());
            return Err(CertError::file(key_file, reason));
        };
        let certificate = known.remove(at);
        if let Some(problem) = certificate.problem_at(OffsetDateTime::now_utc()) {
            let text = format!(
                "{} cannot sign: {problem}; create a new CA with `nokv cert create-ca`",
                certificate.common_name
            );
            return Err(CertError::Refused(text));
        }
        let issuer = Issuer::from_ca_cert_der(&certificate.der.as_slice().into(), key)?;
        Ok(Self { certificate, issuer, is_newest: at == 0, others: known, key_file: key_file.to_owned() })
    }

    /// Refuses something just signed whose issuer is not this CA's subject, byte for byte: nodes would reject such a
    /// certificate and ignore such a revocation list. rcgen keeps one value for each type of attribute.
    pub(super) fn check_issuer(&self, issuer_der: &[u8]) -> Result<(), CertError> {
        if issuer_der == self.certificate.subject_der {
            return Ok(());
        }
        Err(CertError::Refused(format!(
            "cannot sign as {}: its subject repeats an attribute, such as DC or OU; use the tool that created this CA",
            self.certificate.common_name
        )))
    }

    /// What is worth knowing about the key that signs.
    pub(super) fn notes(&self) -> Vec<String> {
        let mode = fs::metadata(&self.key_file).map_or(0, |file| file.permissions().mode());
        let key = self.key_file.display();
        (mode & 0o077 != 0)
            .then(|| format!("{key} is readable by other users; run `chmod 600 {key}`"))
            .into_iter()
            .collect()
    }

    /// Keeps a certificate for the day on which it has to be revoked.
    pub(super) fn remember(&self, certificate: &Certificate) -> Result<(), CertError> {
        let path = self.issued_file();
        let text = encode("CERTIFICATE", [certificate.der.as_slice()]);
        let file = OpenOptions::new().append(true).create(true).mode(pem_file::PUBLIC).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        written.map_err(|error| CertError::file(&path, error))
    }

    /// What it has signed, the oldest first.
    pub(super) fn issued(&self) -> Result<Vec<Certificate>, CertError> {
        let path = self.issued_file();
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            text => text.map_err(|error| CertError::file(&path, error))?,
        };
        // Each by itself: what a power cut has left of one must not hide the others.
        let blocks = text.split(BEGIN).skip(1).filter_map(|rest| pem::parse(format!("{BEGIN}{rest}")).ok());
        let found = blocks.filter_map(|block| Certificate::parse(block.into_contents()).ok());
        Ok(found.filter(|found| found.is_signed_by(&self.certificate)).collect())
    }

    fn issued_file(&self) -> PathBuf {
        issued_file(&self.key_file)
    }
}

/// Where it is kept what a key has signed.
pub(super) fn issued_file(key_file: &Path) -> PathBuf {
    beside(key_file, "issued")
}

/// The file `KEY.extension`.
pub(super) fn beside(key_file: &Path, extension: &str) -> PathBuf {
    let mut name = OsString::from(key_file);
    name.push(format!(".{extension}"));
    name.into()
}

fn read_key(path: &Path) -> Result<KeyPair, CertError> {
    let Some(found) = pem_file::read(path, pem_file::PRIVATE_KEY)? else {
        let reason = "CA key not found; use --ca-key to specify the file that create-ca wrote";
        return Err(CertError::file(path, reason));
    };
    let key = found.first().map(|der| KeyPair::try_from(der.as_slice()));
    key.and_then(Result::ok).ok_or_else(|| {
        CertError::file(
            path,
            "the key is damaged or of an unsupported type; supported types are ECDSA P-256 and P-384, RSA and Ed25519",
        )
    })
}
