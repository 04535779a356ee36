//! The files of an identity, by the names that `nokv cert` gives them, or by any others; and errors that name the file
//! and what to do about it.

use std::io;
use std::path::{Path, PathBuf};

use nokv_proto::values::{PathKind, path_variable};
use thiserror::Error;

/// What is wrong with certificates. The text says what to do.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{}: {reason}; use `nokv cert` to create certificates", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        reason: String,
    },
    /// A file is there, and of no use.
    #[error("{}: {reason}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// Why, and what to do.
        reason: String,
    },
}

impl TlsError {
    pub(super) fn unreadable(path: &Path, error: &io::Error) -> Self {
        TlsError::Unreadable { path: path.to_owned(), reason: error.to_string() }
    }

    pub(super) fn unusable(path: &Path, reason: impl ToString) -> Self {
        TlsError::Unusable { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// The files of one identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertFiles {
    /// Certificates of the authorities that are trusted.
    pub ca: PathBuf,
    /// Own certificate, with those between it and the authority's behind it. Empty, as the key then is: there is none,
    /// and a token has to say who asks.
    pub cert: PathBuf,
    /// Its private key, readable by its owner alone.
    pub key: PathBuf,
    /// Lists of revoked certificates; the file need not be there.
    pub crl: Option<PathBuf>,
}

impl CertFiles {
    /// The files of a node in `directory`: `ca.crt`, `node.crt`, `node.key` and, if it is there, `ca.crl`. A mounted
    /// Kubernetes secret has `tls.crt` and `tls.key` instead.
    #[must_use]
    pub fn of_node(directory: &Path) -> Self {
        let is_secret = !directory.join("node.crt").exists() && directory.join("tls.crt").exists();
        Self::named(directory, if is_secret { "tls" } else { "node" })
    }

    /// The files of a gateway in `directory`: `ca.crt`, `gateway.crt`, `gateway.key`.
    #[must_use]
    pub fn of_gateway(directory: &Path) -> Self {
        Self::named(directory, "gateway")
    }

    /// The files of the user `name` in `directory`: `ca.crt`, `client.NAME.crt`, `client.NAME.key`.
    #[must_use]
    pub fn of_user(directory: &Path, name: &str) -> Self {
        Self::named(directory, &format!("client.{name}"))
    }

    /// The files of the only identity in `directory`: a user's, or else the node's, the gateway's, or `tls.crt`.
    ///
    /// # Errors
    /// [`TlsError`] if there is none, or if there are several users.
    pub fn of_whoever(directory: &Path) -> Result<Self, TlsError> {
        match users_in(directory)?.as_slice() {
            [] if directory.join("node.crt").exists() => Ok(Self::of_node(directory)),
            [] if directory.join("gateway.crt").exists() => Ok(Self::of_gateway(directory)),
            [] if directory.join("tls.crt").exists() => Ok(Self::named(directory, "tls")),
            [] => Err(TlsError::unusable(
                directory,
                "no client.NAME.crt found; create one with `nokv cert create-client` (for a gateway, `create-gateway`)",
            )),
            [name] => Ok(Self::of_user(directory, name)),
            several => Err(TlsError::unusable(
                directory,
                format!("found certificates of several users: {}; choose one with --user", several.join(", ")),
            )),
        }
    }

    /// The same for who shows a token: if the directory has `ca.crt` alone, that is enough.
    ///
    /// # Errors
    /// [`TlsError`] if there are several users.
    pub fn of_whoever_with_token(directory: &Path) -> Result<Self, TlsError> {
        match Self::of_whoever(directory) {
            Err(_) if users_in(directory)?.is_empty() => {
                let crl = Some(directory.join("ca.crl"));
                Ok(Self { ca: directory.join("ca.crt"), cert: PathBuf::new(), key: PathBuf::new(), crl })
            }
            found => found,
        }
    }

    /// Whether there is a certificate that can be shown.
    pub(super) fn has_certificate(&self) -> bool {
        !self.cert.as_os_str().is_empty()
    }

    /// The files of whoever the environment variable `NOKV_CERTS_DIR` names the directory of; `None`: it is not set.
    ///
    /// # Errors
    /// As [`CertFiles::of_whoever`].
    pub fn of_environment() -> Result<Option<Self>, TlsError> {
        Self::environments_directory().map(|directory| Self::of_whoever(&directory)).transpose()
    }

    /// The directory that `NOKV_CERTS_DIR` names.
    #[must_use]
    pub fn environments_directory() -> Option<PathBuf> {
        path_variable("NOKV_CERTS_DIR", PathKind::Directory)
    }

    fn named(directory: &Path, name: &str) -> Self {
        Self {
            ca: directory.join("ca.crt"),
            cert: directory.join(format!("{name}.crt")),
            key: directory.join(format!("{name}.key")),
            crl: Some(directory.join("ca.crl")),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Path> {
        [&self.ca, &self.cert, &self.key].into_iter().chain(&self.crl).map(PathBuf::as_path)
    }
}

/// Names of the users whose certificates are in a directory, sorted.
fn users_in(directory: &Path) -> Result<Vec<String>, TlsError> {
    let entries = directory.read_dir().map_err(|error| TlsError::unreadable(directory, &error))?;
    let mut users: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter_map(|name| Some(name.strip_prefix("client.")?.strip_suffix(".crt")?.to_owned()))
        .collect();
    users.sort();
    Ok(users)
}
