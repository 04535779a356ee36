//! Where `nokv export` and `nokv db export` write: a new file, a pipe or a device.
//! A file gets its name only when it is complete and synced, and never replaces another.

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempPath;

use crate::cli::exit::Failure;

pub(super) struct ExportFile<'p> {
    path: &'p Path,
    pub(super) file: Arc<File>,
    /// The name of a new file until it is complete. Dropping it removes the file.
    partial: Option<TempPath>,
}

impl<'p> ExportFile<'p> {
    /// The file for a binary export, which must not be a terminal. Standard output for `-`.
    pub(super) fn create(path: &'p Path) -> Result<Self, Failure> {
        let created = Self::create_for_text(path)?;
        if created.file.is_terminal() {
            return Err(Failure::usage("an export is binary by default: name a file, or redirect the output"));
        }
        Ok(created)
    }

    /// The file for CSV or JSON Lines.
    pub(super) fn create_for_text(path: &'p Path) -> Result<Self, Failure> {
        let opened = match path.metadata() {
            _ if matches!(path.to_str(), Some("-" | "/dev/stdout")) => {
                io::stdout().as_fd().try_clone_to_owned().map(|fd| (fd.into(), None))
            }
            Ok(found) if found.is_file() => {
                return Err(
                    Failure::exists(path.display()).with_advice("choose another name, or - for standard output")
                );
            }
            Ok(_) => File::options().write(true).open(path).map(|file| (file, None)),
            Err(_) => {
                let mut builder = tempfile::Builder::new();
                builder.prefix("nokv-export-").suffix(".partial").permissions(Permissions::from_mode(0o666));
                builder.tempfile_in(directory(path)).map(|it| it.into_parts()).map(|(file, name)| (file, Some(name)))
            }
        };
        let (file, partial): (File, _) = opened.map_err(|error| failed(path, &error))?;
        Ok(Self { path, file: Arc::new(file), partial })
    }

    /// False for a pipe or a device, which may be standard output.
    pub(super) fn is_new_file(&self) -> bool {
        self.partial.is_some()
    }

    /// Writes without stopping the runtime, which has a hold to renew while a pipe is full.
    pub(super) async fn write(&self, bytes: Vec<u8>) -> Result<(), Failure> {
        let file = self.file.clone();
        let written = tokio::task::spawn_blocking(move || io::Write::write_all(&mut &*file, &bytes)).await;
        written.unwrap_or_else(|error| Err(error.into())).map_err(|error| failed(self.path, &error))
    }

    pub(super) fn finish(self) -> Result<(), Failure> {
        let Self { path, file, partial } = self;
        let finish = || {
            // Some file systems report a full disk only now.
            if file.metadata()?.is_file() {
                file.sync_all()?;
            }
            let Some(partial) = partial else { return Ok(()) };
            partial.persist_noclobber(path)?;
            File::open(directory(path))?.sync_all()
        };
        finish().map_err(|error| failed(path, &error))
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    let path = if path.as_os_str() == "-" { Path::new("standard output") } else { path };
    Failure::error(format!("failed to write the export to {}: {error}", path.display()))
}
