//! The watermark file `SYNCED`, which records how much of a database or Raft log is known to be on disk. A truncated
//! log looks the same after a power failure as after corruption. If the log ends below the watermark, synced data was
//! lost.
//!
//! ```text
//! "NoKVsyn" 01 · four numbers u64le · CRC-32 of the preceding bytes, u32le
//! ```
//!
//! The file is overwritten in place after each sync. It is rarely synced itself, because that would double the cost of
//! a commit. After a process crash, the watermark is exact. A power failure may leave an older watermark, which is
//! still a lower bound, or a torn one, which is ignored. Releases that do not update the file also leave a valid lower
//! bound.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use parking_lot::Mutex;

use crate::{Error, Result};

const NAME: &str = "SYNCED";
const MAGIC: &[u8; 8] = b"NoKVsyn\x01";

/// The numbers in a watermark. The database or log defines their meaning. All are 0 if nothing is known.
pub type Marks = [u64; 4];

/// The paths of a directory and of its watermark file.
#[derive(Clone, Debug)]
pub struct Location {
    /// An absolute path, so that a change of the working directory does not affect it.
    pub directory: PathBuf,
    pub watermark: PathBuf,
    /// The directory as the caller named it, for errors.
    pub name: String,
}

impl Location {
    /// The location of a directory that contains its own watermark file.
    pub fn of(directory: &Path) -> Result<Self> {
        let name = directory.display().to_string();
        let directory = std::path::absolute(directory)
            .map_err(|error| Error::Open { path: name.clone(), reason: error.to_string() })?;
        Ok(Self { watermark: directory.join(NAME), directory, name })
    }

    /// The location of a subdirectory whose watermark is in the parent directory, as `SYNCED.name`. This detects the
    /// loss of the whole subdirectory, or its replacement by an older copy.
    pub fn nested(directory: &Path) -> Result<Self> {
        let location = Self::of(directory)?;
        let name = location.directory.file_name().unwrap_or_default().to_string_lossy();
        Ok(Self { watermark: location.directory.with_file_name(format!("{NAME}.{name}")), ..location })
    }

    /// The error for a directory that cannot be opened.
    pub fn refuse(&self, reason: impl ToString) -> Error {
        Error::Open { path: self.name.clone(), reason: reason.to_string() }
    }

    /// Reads the watermark.
    pub fn marks(&self) -> Result<Marks> {
        match fs::read(&self.watermark) {
            Ok(bytes) => Ok(decode(&bytes).unwrap_or_default()),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(Marks::default())
            }
            Err(error) => Err(self.refuse(format!("{}: {error}", self.watermark.display()))),
        }
    }

    /// The error for a directory that is missing or empty although its watermark says that it had data.
    pub fn lost(&self) -> Error {
        let (directory, watermark) = (self.directory.display(), self.watermark.display());
        Error::CorruptFile(format!("{directory} is missing or empty, but it had data according to {watermark}"))
    }
}

/// An open watermark. The default value has no file, and is used for read-only directories.
#[derive(Debug, Default)]
pub struct Watermark {
    file: Option<File>,
    marks: Mutex<Marks>,
}

impl Watermark {
    /// Opens the file and writes `marks`. Errors are ignored, because the directory must open even on a full disk.
    pub fn open(path: &Path, marks: Marks) -> Self {
        let (file, bytes) = (OpenOptions::new().write(true).create(true).truncate(false).open(path), encode(&marks));
        let file = file.and_then(|file| {
            file.write_all_at(&bytes, 0)?;
            file.set_len(bytes.len() as u64).map(|()| file)
        });
        Self { file: file.ok(), marks: Mutex::new(marks) }
    }

    /// True if there is a file.
    #[cfg(feature = "rocksdb")]
    pub fn is_kept(&self) -> bool {
        self.file.is_some()
    }

    /// The current numbers.
    #[cfg(feature = "rocksdb")]
    pub fn marks(&self) -> Marks {
        *self.marks.lock()
    }

    /// Updates the numbers. Write errors are ignored, because the old contents remain a valid lower bound.
    pub fn raise(&self, change: impl FnOnce(&mut Marks)) {
        let mut marks = self.marks.lock();
        let before = *marks;
        change(&mut marks);
        if let Some(file) = self.file.as_ref().filter(|_| *marks != before) {
            let _ = file.write_all_at(&encode(&marks), 0);
        }
    }

    /// Writes and syncs the current numbers.
    pub fn sync(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let marks = self.marks.lock();
        file.write_all_at(&encode(&marks), 0)?;
        drop(marks);
        file.sync_data()
    }
}

/// The contents of a watermark file.
pub fn encode(marks: &[u64; 4]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(MAGIC.len() + size_of::<Marks>() + 4);
    bytes.extend(MAGIC);
    marks.iter().for_each(|mark| bytes.extend(mark.to_le_bytes()));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The numbers in a watermark file; `None` if it is torn or damaged.
pub fn decode(bytes: &[u8]) -> Option<[u64; 4]> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let mut next = || rest.try_get_u64_le().ok();
    let marks = [next()?, next()?, next()?, next()?];
    (encode(&marks) == bytes).then_some(marks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_torn_watermarks_are_ignored() {
        let bytes = encode(&[1, 2, 3, 0x0405]);
        assert_eq!((bytes.len(), &bytes[..9], &bytes[32..34]), (44, &b"NoKVsyn\x01\x01"[..], &[5, 4][..]));
        assert_eq!(decode(&bytes), Some([1, 2, 3, 0x0405]));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            assert_eq!((decode(&flipped), decode(&bytes[..at])), (None, None), "{at}");
        }
    }
}
