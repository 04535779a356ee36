//! One file of the log. Writes use direct I/O and are on disk when they return. Reads use the page cache.
//!
//! A file is created once, filled with zeros, and then reused. A write changes neither the file's length nor its block
//! allocation, so the file system has nothing to journal. Such a synced write is about twice as fast, and half as
//! expensive, as a write that extends a file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::record::PAGE;

/// A new file is filled in chunks of this size, so that other writes wait for at most one chunk.
const FILL_BYTES: usize = 256 << 10;

/// A preallocated file that is written with direct I/O.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    writes: File,
    reads: File,
}

impl LogFile {
    /// Creates a file of `bytes` zeros, and syncs the file and its directory. Calls `filled` after each chunk.
    ///
    /// # Errors
    /// Returns any I/O error, or the error from `filled`.
    pub fn create(path: PathBuf, bytes: u64, filled: impl Fn(&File) -> io::Result<()>) -> io::Result<LogFile> {
        let mut file = OpenOptions::new().write(true).create_new(true).open(&path)?;
        let zeros = vec![0; FILL_BYTES];
        let mut left = bytes;
        while left > 0 {
            let part = left.min(FILL_BYTES as u64);
            file.write_all(zeros.get(..part as usize).unwrap_or(&zeros))?;
            left -= part;
            filled(&file)?;
        }
        file.sync_all()?;
        drop(file);
        if let Some(directory) = path.parent() {
            File::open(directory)?.sync_all()?;
        }
        Self::open(path)
    }

    /// Opens an existing file.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn open(path: PathBuf) -> io::Result<LogFile> {
        let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(&path);
        // Not every file system supports direct I/O.
        let writes = match open(libc::O_DSYNC | O_DIRECT) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => open(libc::O_DSYNC)?,
            opened => opened?,
        };
        let reads = File::open(&path)?;
        Ok(LogFile { path, writes, reads })
    }

    /// The file's path, for error messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes whole pages at offset `at`, and syncs them. `pages` must be page-aligned in memory.
    ///
    /// # Errors
    /// Returns any I/O error. The contents of the pages on disk are then unknown.
    pub fn write(&self, pages: &[u8], at: u64) -> io::Result<()> {
        debug_assert!(pages.len().is_multiple_of(PAGE) && at.is_multiple_of(PAGE as u64), "pages are written whole");
        self.writes.write_all_at(pages, at)
    }

    /// Fills `bytes` from offset `at`.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file is too short.
    pub fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.reads.read_exact_at(bytes, at)
    }

    /// True if the file is `bytes` long. A record larger than the file makes the file grow.
    pub fn is_of_size(&self, bytes: u64) -> bool {
        self.reads.metadata().is_ok_and(|metadata| metadata.len() == bytes)
    }

    /// Deletes the file.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn remove(self) -> io::Result<()> {
        std::fs::remove_file(&self.path)
    }
}

#[cfg(target_os = "linux")]
const O_DIRECT: i32 = libc::O_DIRECT;
#[cfg(not(target_os = "linux"))]
const O_DIRECT: i32 = 0;

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_new_file_is_filled_part_by_part() {
        let directory = tempfile::tempdir().unwrap();
        let (path, bytes) = (directory.path().join("new"), 2 * FILL_BYTES as u64 + 4_096);
        let parts = Cell::new(0);
        let file = LogFile::create(path, bytes, |file| {
            parts.set(parts.get() + 1);
            assert_eq!(file.metadata()?.len(), bytes.min(parts.get() * FILL_BYTES as u64));
            Ok(())
        });
        assert!(file.unwrap().is_of_size(bytes));
        assert_eq!(parts.get(), 3);
    }
}
