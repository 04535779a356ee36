//! The file that says that a node was stopped in order: everything that it had is in the database. It is there as long
//! as replication has not run since.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use crate::node::NodeError;

const NAME: &str = "STOPPED";
const TEXT: &str = "The node was shut down gracefully. It removes this file when it starts.\n";

/// Notes that the database has everything.
///
/// # Errors
/// If the disk fails: then the directory is as after a crash, which loses nothing.
pub(crate) fn note_rest(workdir: &Path) -> io::Result<()> {
    let mut file = File::create(workdir.join(NAME))?;
    file.write_all(TEXT.as_bytes())?;
    file.sync_all()
}

/// Before replication runs again, and no earlier: after a start that failed, `nokv db` still has to read the directory.
///
/// # Errors
/// If it cannot be removed, or that not be brought to disk.
pub(crate) fn remove_rest_mark(workdir: &Path) -> Result<(), NodeError> {
    let removed = match fs::remove_file(workdir.join(NAME)) {
        Ok(()) => File::open(workdir).and_then(|directory| directory.sync_all()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(|error| NodeError::Workdir { path: workdir.display().to_string(), reason: error.to_string() })
}

pub(crate) fn is_at_rest(workdir: &Path) -> bool {
    workdir.join(NAME).exists()
}
