//! The directory with the certificates of a cluster, made and changed as files. No node has to run, and none is asked.
//!
//! ```text
//!   ca.key (elsewhere) ──signs──▶ ca.crt  node.crt + .key  gateway.crt + .key  client.NAME.crt + .key  ca.crl
//!      ├─ ca.key.issued: what it has signed, so that certificates can be revoked whose files are lost
//!      └─ ca.key.revoked: what it has revoked, so that every directory gets the complete ca.crl
//! ```
//!
//! | file | what it does |
//! | --- | --- |
//! | `create.rs` | makes an authority, and certificates of nodes, gateways and users |
//! | `revoke.rs`, `drop_ca.rs` | takes certificates back; ends a CA |
//! | `revocations.rs`, `revocation_list.rs` | keeps `ca.crl` complete in every directory; one CA's list |
//! | `list.rs` | what is there, and whether it is usable |
//! | `certificate.rs` | what a certificate says |
//! | `authority.rs` | a CA with its key: who signs |
//! | `names.rs` | hosts and users as people write them |
//! | `pem_file.rs` | reading files in PEM form, and replacing them in one step |
//!
//! Invariants: a private key is never readable by others, not even while it is written; a file is there as a whole or
//! not at all; nothing is replaced that was not meant to be; a revocation is only dropped with its CA.

mod authority;
mod certificate;
mod create;
mod drop_ca;
mod list;
mod names;
mod pem_file;
mod revocation_list;
mod revocations;
mod revoke;

use std::fs::File;
use std::path::{Path, PathBuf};

pub(crate) use self::certificate::Certificate;
pub(crate) use self::create::Created;
pub(crate) use self::names::{Host, UserName};

/// Common name of nodes.
pub(crate) const NODE: &str = "node";
/// Name of a gateway's files.
const GATEWAY: &str = "gateway";

/// Why nothing was done. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertError {
    /// A file or a directory cannot be used as it is.
    #[error("{}: {reason}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// What is wrong with it, and what to do.
        reason: String,
    },
    /// What was asked for does not go, or not yet.
    #[error("{0}")]
    Refused(String),
    /// Signing failed: the system gives no random numbers, or the CA's certificate is an odd one.
    #[error("failed to sign: {0}; check that the CA certificate allows signing")]
    Signing(#[from] rcgen::Error),
}

impl CertError {
    fn file(path: &Path, reason: impl ToString) -> Self {
        CertError::File { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// See the module's head.
#[derive(Clone, Debug)]
pub(crate) struct CertsDir {
    path: PathBuf,
}

impl CertsDir {
    /// The directory `path`, which need not be there yet.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Certificates of the CAs that are trusted, the newest first; none if there is no `ca.crt`.
    fn authorities(&self) -> Result<Vec<Certificate>, CertError> {
        certificates(&self.authorities_file())
    }

    /// Has other commands wait that change what all share, until this is dropped.
    fn lock(&self) -> Result<File, CertError> {
        let folder = File::open(&self.path).map_err(|error| CertError::file(&self.path, error))?;
        // Not every file system has locks; people rarely run two of these commands at once.
        let _ = folder.lock();
        Ok(folder)
    }

    fn authorities_file(&self) -> PathBuf {
        self.path.join("ca.crt")
    }

    fn revoked_file(&self) -> PathBuf {
        self.path.join("ca.crl")
    }
}

/// All certificates in a file; none if it is not there.
fn certificates(path: &Path) -> Result<Vec<Certificate>, CertError> {
    let parsed = pem_file::read(path, pem_file::CERTIFICATE)?.unwrap_or_default().into_iter().map(Certificate::parse);
    parsed.collect::<Result<_, _>>().map_err(|reason| CertError::file(path, reason))
}
