//! Files in PEM form: read with an eye for what editors do to them, and replaced in one step.
//! Nodes watch these files, and must never see a part of one.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use pem::{EncodeConfig, LineEnding, Pem};
use tempfile::{Builder, NamedTempFile};

use super::CertError;

/// Who may read a file; what the umask takes away is taken from these, too.
pub(super) const PRIVATE: u32 = 0o600;
pub(super) const PUBLIC: u32 = 0o644;

/// How blocks are tagged: certificates; private keys in the form PKCS #8, and in those that nodes read as well.
pub(super) const CERTIFICATE: &[&str] = &["CERTIFICATE"];
pub(super) const PRIVATE_KEY: &[&str] = &["PRIVATE KEY"];
pub(super) const ANY_PRIVATE_KEY: &[&str] = &["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];

/// How files begin that were saved with a byte-order mark, in UTF-8 or UTF-16.
const MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// The contents of all blocks with one of these tags; `None` if the file is not there.
pub(super) fn read(path: &Path, tags: &[&str]) -> Result<Option<Vec<Vec<u8>>>, CertError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CertError::file(path, error)),
    };
    if MARKS.iter().any(|mark| text.starts_with(mark)) {
        let reason = "file begins with a byte-order mark, which some clients reject; save it as plain text (ASCII)";
        return Err(CertError::file(path, reason));
    }
    let blocks = pem::parse_many(&text).map_err(|error| CertError::file(path, format!("file is damaged: {error}")))?;
    let others: Vec<String> = blocks.iter().map(|block| block.tag().to_lowercase()).collect();
    let wanted: Vec<_> =
        blocks.into_iter().filter(|block| tags.contains(&block.tag())).map(Pem::into_contents).collect();
    if wanted.is_empty() {
        let has = if others.is_empty() { "no PEM data".to_owned() } else { others.join(", ") };
        let is_other_key = tags == PRIVATE_KEY && has.contains("private key");
        let advice = if is_other_key { "; convert it: openssl pkcs8 -topk8 -nocrypt -in OLD -out NEW" } else { "" };
        let reason = format!("expected a {} block, found {has}{advice}", tags.join(" or "));
        return Err(CertError::file(path, reason));
    }
    Ok(Some(wanted))
}

/// Text of blocks with this tag.
pub(super) fn encode<'a>(tag: &str, contents: impl IntoIterator<Item = &'a [u8]>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    contents.into_iter().map(|block| pem::encode_config(&Pem::new(tag, block), config)).collect()
}

/// A file that is on disk as a whole, and not yet under its name.
pub(super) struct Prepared {
    file: NamedTempFile,
    path: PathBuf,
}

impl Prepared {
    /// Writes and syncs it, beside the place where it will be.
    pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<Self, CertError> {
        let folder = folder_of(path);
        let file = Builder::new().prefix(".nokv-cert-").permissions(Permissions::from_mode(mode)).tempfile_in(folder);
        let mut file = file
            .map_err(|error| CertError::file(folder, format!("cannot write to the directory: {}", reason(&error))))?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.as_file().sync_all());
        written.map_err(|error| CertError::file(path, format!("failed to write the file: {error}")))?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// Gives it its name; only with `overwrite` if there is a file of that name.
    pub(super) fn place(self, overwrite: bool) -> Result<(), CertError> {
        let Self { file, path } = self;
        let placed = if overwrite { file.persist(&path) } else { file.persist_noclobber(&path) };
        placed.map_err(|failed| match failed.error.kind() {
            ErrorKind::AlreadyExists => exists(&path),
            _ => CertError::file(&path, format!("failed to write the file: {}", failed.error)),
        })?;
        let synced = File::open(folder_of(&path)).and_then(|folder| folder.sync_all());
        synced.map_err(|error| {
            CertError::file(
                &path,
                format!("failed to sync the directory, so the file may not survive a power failure: {error}"),
            )
        })
    }
}

/// That a file would have to be replaced.
pub(super) fn exists(path: &Path) -> CertError {
    CertError::file(path, "file already exists; use --overwrite to replace it")
}

/// The folder in which a file lies.
pub(super) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The system's words alone: the temporary file's name, which comes with them, says nothing.
fn reason(error: &std::io::Error) -> String {
    error
        .raw_os_error()
        .map_or_else(|| error.kind().to_string(), |code| std::io::Error::from_raw_os_error(code).to_string())
}
