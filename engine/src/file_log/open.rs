//! Recovery: finds the files of the log, reads them from the oldest on, and begins a new one behind the last whole
//! record. A torn tail was never acknowledged as synced, unless it ends below the watermark: then the log is damaged.
//! No file is changed before all of them have been read and checked.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::FileLogOptions;
use super::file::LogFile;
use super::index::Index;
use super::log::{Log, UsedFile};
use super::record::{FRAME_BYTES, Head, PAGE, payload_at};
use crate::watermark::{Location, Marks, Watermark};
use crate::{Error, Result, marker};

const FORMAT: &str = "nokv raft log, format 1\n";
const SUFFIX: &str = ".raft";

/// Name of a file; names do not show the order.
pub fn file_name(name: u64) -> String {
    format!("{name:06}{SUFFIX}")
}

/// A raft log that has been read and checked, and not changed. [`FileRaftLog::resume`](super::FileRaftLog::resume)
/// opens it for writing.
#[derive(Debug)]
pub struct RecoveredLog {
    location: Location,
    marks: Marks,
    exists: bool,
    index: Index,
    /// Oldest first.
    used: Vec<(Head, PathBuf)>,
    /// Spare and half-made files, and those whose head is damaged: they look the same.
    unused: Vec<PathBuf>,
    next_record: u64,
    next_name: u64,
}

impl RecoveredLog {
    /// Reads the log in `directory`, a subdirectory of a store's. The parent directory records how much the log has
    /// synced, so that it is also refused if the whole subdirectory is missing or is an older copy.
    ///
    /// # Errors
    /// [`Error::Open`] if it is no log of ours, [`Error::Disk`], or [`Error::CorruptFile`] if something is missing that
    /// was on disk.
    pub fn read(directory: impl AsRef<Path>) -> Result<Self> {
        Self::at(Location::nested(directory.as_ref())?)
    }

    pub(super) fn at(location: Location) -> Result<Self> {
        let exists = marker::find(&location.directory, &[FORMAT]).map_err(|reason| location.refuse(reason))?.is_some();
        let (marks, index) = (location.marks()?, Index::default());
        let mut log =
            Self { location, marks, exists, index, used: Vec::new(), unused: Vec::new(), next_record: 1, next_name: 1 };
        if exists {
            log.find_files().map_err(|error| log.disk(&error))?;
            log.replay()?;
            log.check_watermark()?;
        } else if marks != Marks::default() {
            return Err(log.location.lost());
        }
        Ok(log)
    }

    /// False if the directory is missing or empty.
    pub fn exists(&self) -> bool {
        self.exists
    }

    /// True if no record was ever written.
    pub fn is_empty(&self) -> bool {
        self.next_record == 1
    }

    /// True if `group` has a state record.
    pub fn has_state(&self, group: u64) -> bool {
        self.index.state(group).is_some()
    }

    /// First and last entry of `group`.
    pub fn bounds(&self, group: u64) -> Option<(u64, u64)> {
        self.index.bounds(group)
    }

    /// The error for a log that lacks something; it names the files that may be the cause.
    pub fn damaged(&self, what: &str) -> Error {
        self.damaged_at(self.used.last().map(|(_, path)| path.as_path()).as_slice(), what)
    }

    fn damaged_at(&self, suspects: &[&Path], what: &str) -> Error {
        let names = |paths: &mut dyn Iterator<Item = &Path>| {
            let names: Vec<_> = paths.filter_map(Path::file_name).map(|name| name.to_string_lossy()).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        Error::CorruptFile(format!(
            "{}: {what}; a *{SUFFIX} file is damaged, outdated or missing (read up to: {}; without a valid header: {})",
            self.location.directory.display(),
            names(&mut suspects.iter().copied()),
            names(&mut self.unused.iter().map(PathBuf::as_path)),
        ))
    }

    fn disk(&self, error: &io::Error) -> Error {
        Error::Disk(format!("raft log in {}: {error}", self.location.directory.display()))
    }

    fn find_files(&mut self) -> io::Result<()> {
        for entry in fs::read_dir(&self.location.directory)? {
            let path = entry?.path();
            let Some(name) = name_of(&path) else { continue };
            self.next_name = self.next_name.max(name.saturating_add(1));
            let mut page = [0; PAGE];
            let head = match File::open(&path)?.read_exact(&mut page) {
                Ok(()) => Head::decode(&page),
                // One that is shorter was never used.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => None,
                Err(error) => return Err(error),
            };
            match head {
                Some(head) => self.used.push((head, path)),
                None => self.unused.push(path),
            }
        }
        self.used.sort_by_key(|(head, _)| head.number);
        self.unused.sort();
        Ok(())
    }

    /// Reads all records.
    fn replay(&mut self) -> Result<()> {
        let Some((first, first_path)) = self.used.first() else { return Ok(()) };
        let (mut index, mut next_record, mut before) = (Index::default(), first.first_record, first_path);
        for ((place, number), (head, path)) in (first.number..).enumerate().zip(&self.used) {
            if (head.number, head.first_record) != (number, next_record) {
                let what = format!("records before number {} are missing", head.first_record);
                return Err(self.damaged_at(&[before, path], &what));
            }
            // Behind the first record of the next file is what a crash had torn off, should it be there again.
            let end = self.used.get(place + 1).map_or(u64::MAX, |(next, _)| next.first_record);
            index.begin_file(head.number);
            let bytes = fs::read(path).map_err(|error| Error::Disk(format!("{}: {error}", path.display())))?;
            next_record = replay_file(&bytes, *head, end, &mut index).map_err(|error| match error {
                Error::Corrupt { what } => self.damaged_at(&[path], &format!("corrupt {what}")),
                other => other,
            })?;
            before = path;
        }
        index.check_whole().map_err(|_| self.damaged("an entry is missing"))?;
        (self.index, self.next_record) = (index, next_record);
        Ok(())
    }

    /// Checks that nothing that was synced is missing at either end.
    fn check_watermark(&self) -> Result<()> {
        let ([next_record, oldest, newest, _], found) = (self.marks, self.next_record);
        if found < next_record {
            let (synced, last) = (next_record - 1, found.saturating_sub(1));
            return Err(self.damaged(&format!("records up to number {synced} were synced, but the log ends at {last}")));
        }
        let number = |file: Option<&(Head, PathBuf)>| file.map_or(0, |(head, _)| u64::from(head.number));
        // A version that keeps no watermark may have given files up since; it has then begun a newer one.
        if number(self.used.last()) <= newest && number(self.used.first()) > oldest {
            return Err(self.damaged("the oldest records are missing"));
        }
        Ok(())
    }

    /// Creates the directory if it is missing, removes the files that are not in use, and begins a new one.
    pub(super) fn open(self, options: FileLogOptions) -> Result<Log> {
        marker::claim(&self.location.directory, FORMAT).map_err(|reason| self.location.refuse(reason))?;
        let open = |(head, path): &(Head, PathBuf)| {
            LogFile::open(path.clone()).map(|file| UsedFile { number: head.number, file: Arc::new(file) })
        };
        let files = self.used.iter().map(open).collect::<io::Result<_>>().map_err(|error| self.disk(&error))?;
        self.unused.iter().try_for_each(fs::remove_file).map_err(|error| self.disk(&error))?;
        let watermark = Watermark::open(&self.location.watermark, self.marks);
        Log::begin(self.location.directory, options, (self.index, files), self.next_record, self.next_name, watermark)
    }
}

fn name_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.parse().ok()
}

fn replay_file(bytes: &[u8], head: Head, end: u64, index: &mut Index) -> Result<u64> {
    let (mut at, mut record) = (PAGE, head.first_record);
    while record < end
        && let Some(payload) = bytes.get(at..).and_then(|rest| payload_at(head.salt, record, rest))
    {
        let place =
            u32::try_from(at + FRAME_BYTES).map_err(|_| Error::Corrupt { what: "raft log: invalid file size" })?;
        index.apply(payload, head.number, place)?;
        at += FRAME_BYTES + payload.len();
        record += 1;
    }
    Ok(record)
}
