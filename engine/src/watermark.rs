//! The file `SYNCED`: how much a database or a raft log is known to have on disk. A log that ends early looks the same
//! after a power cut and after damage. The watermark is the difference: what ends below it was synced, and is lost.
//!
//! ```text
//! "NoKVsyn" 01 · four numbers u64le · CRC-32 of all before, u32le
//! ```
//!
//! It is overwritten in place after a sync, and is seldom synced itself: that would double the cost of a commit. A
//! killed process leaves it exact. A power cut may leave an older one, which is still a lower bound, or a torn one,
//! which counts as none. Versions that do not know the file leave it behind as a lower bound, too.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use parking_lot::Mutex;

use crate::{Error, Result};

const NAME: &str = "SYNCED";
const MAGIC: &[u8; 8] = b"NoKVsyn\x01";

/// The numbers of a watermark; their meaning is the owner's. All are 0 if nothing is known.
pub type Marks = [u64; 4];

/// A directory, and where its watermark is.
#[derive(Clone, Debug)]
pub struct Location {
    /// Absolute, so that it does not follow the working directory.
    pub directory: PathBuf,
    pub watermark: PathBuf,
    /// The directory as the caller named it, for errors.
    pub name: String,
}

impl Location {
    /// A directory that has its watermark inside.
    pub fn of(directory: &Path) -> Result<Self> {
        let name = directory.display().to_string();
        let directory = std::path::absolute(directory)
            .map_err(|error| Error::Open { path: name.clone(), reason: error.to_string() })?;
        Ok(Self { watermark: directory.join(NAME), directory, name })
    }

    /// A subdirectory whose watermark is beside it, as `SYNCED.name`: that shows if all of it is lost or out of date.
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

/// A watermark that is being kept. The default one has no file, for a directory that is only read.
#[derive(Debug, Default)]
pub struct Watermark {
    file: Option<File>,
    marks: Mutex<Marks>,
}

impl Watermark {
    /// Begins with `marks`. On a full disk there may be no room for the file, and the directory must open without it.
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

    /// The present numbers.
    #[cfg(feature = "rocksdb")]
    pub fn marks(&self) -> Marks {
        *self.marks.lock()
    }

    /// Changes the numbers. If they cannot be written, the file keeps a lower bound.
    pub fn raise(&self, change: impl FnOnce(&mut Marks)) {
        let mut marks = self.marks.lock();
        let before = *marks;
        change(&mut marks);
        if let Some(file) = self.file.as_ref().filter(|_| *marks != before) {
            let _ = file.write_all_at(&encode(&marks), 0);
        }
    }

    /// Waits until the present numbers are on disk.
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
    fn a_watermark_is_these_bytes_and_a_torn_one_is_none() {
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
