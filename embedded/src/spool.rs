//! The copy of an export that an import keeps until it has seen the checksum at the end: in memory while it is small,
//! else in a temporary file that has no name, and so disappears with the process.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Cursor, Read, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

/// Bytes that stay in memory.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// A reader that keeps what was read.
pub(crate) struct Spool<R> {
    source: R,
    /// Where the file is created.
    directory: PathBuf,
    /// The beginning of the stream, and the rest.
    memory: Vec<u8>,
    file: Option<File>,
}

impl<R: Read> Spool<R> {
    pub(crate) fn new(source: R, directory: PathBuf) -> Self {
        Self { source, directory, memory: Vec::new(), file: None }
    }

    /// All that was read, once more.
    pub(crate) fn replay(self) -> io::Result<Box<dyn Read>> {
        let memory = Cursor::new(self.memory);
        let Some(mut file) = self.file else { return Ok(Box::new(memory)) };
        file.rewind()?;
        Ok(Box::new(memory.chain(file)))
    }

    fn keep(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &mut self.file {
            return file.write_all(bytes);
        }
        self.memory.extend_from_slice(bytes);
        if self.memory.len() > MEMORY_BYTES_MAX {
            let path = self.directory.join(format!(".nokv-import-{:016x}", fastrand::u64(..)));
            self.file = Some(OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?);
            fs::remove_file(path)?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Spool<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.keep(buffer.get(..read).unwrap_or_default()).map_err(|error| {
            io::Error::other(format!("failed to write a temporary copy in {}: {error}", self.directory.display()))
        })?;
        Ok(read)
    }
}
