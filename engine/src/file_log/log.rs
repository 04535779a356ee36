//! Writes, syncs and reads the log. Records are appended in memory. The first caller that needs a sync writes them to
//! disk, together with the records that other callers have appended by then (group commit).

use std::collections::VecDeque;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::FileLogOptions;
use super::file::LogFile;
use super::index::{Index, Slot};
use super::record::{self, FRAME_BYTES, Head, PADDING_GROUP, PAGE};
use super::tail::{Tail, Taken};
use crate::failure::Failure;
use crate::watermark::Watermark;
use crate::{Error, LogEntry, LogOp, Result};

/// A write forces a sync if more than this many bytes are unwritten.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;

/// The log, shared by its callers and the background thread (the keeper) that prepares and recycles files.
#[derive(Debug)]
pub struct Log {
    pub(super) directory: PathBuf,
    pub(super) options: FileLogOptions,
    pub(super) state: Mutex<State>,
    /// Wakes the keeper, the background thread that prepares and recycles files, when there may be work.
    pub(super) work: Condvar,
    /// Held while a file is recycled. A thread that also needs `writing` must lock this mutex first.
    pub(super) freeing: Mutex<()>,
    /// Held during disk writes. A thread that also needs `state` must lock this mutex first.
    writing: Mutex<()>,
    failure: Failure,
    watermark: Watermark,
}

/// Mutable state of the log.
#[derive(Debug)]
pub struct State {
    pub(super) index: Index,
    /// The files in use, oldest first. Records are appended to the last file.
    pub(super) files: VecDeque<UsedFile>,
    tail: Tail,
    salt: u32,
    /// Unwritten pages of earlier files, which must be written before the tail.
    waiting: Vec<(Arc<LogFile>, Taken)>,
    /// File and offset up to which everything is on disk.
    synced: (u32, u64),
    /// Number of the next record.
    next_record: u64,
    /// Preallocated files that are ready for use.
    pub(super) spare: Vec<LogFile>,
    /// Files that are no longer in use, but perhaps still being read.
    pub(super) retired: Vec<Arc<LogFile>>,
    /// Number in the name of the next new file.
    pub(super) next_name: u64,
    pub(super) is_closing: bool,
    payload: Vec<u8>,
}

/// A file that is part of the log.
#[derive(Debug)]
pub struct UsedFile {
    pub(super) number: u32,
    pub(super) file: Arc<LogFile>,
}

impl Log {
    /// Creates the log from the recovered `index` and `files`, and starts a new file for appends.
    ///
    /// # Errors
    /// [`Error::Disk`] if the file cannot be created.
    pub(super) fn begin(
        directory: PathBuf,
        options: FileLogOptions,
        (index, files): (Index, VecDeque<UsedFile>),
        next_record: u64,
        next_name: u64,
        watermark: Watermark,
    ) -> Result<Log> {
        let state = State {
            index,
            files,
            tail: Tail::new(),
            salt: 0,
            waiting: Vec::new(),
            synced: (0, 0),
            next_record,
            spare: Vec::new(),
            retired: Vec::new(),
            next_name,
            is_closing: false,
            payload: Vec::new(),
        };
        let failure = Failure::default();
        let (state, work, writing) = (Mutex::new(state), Condvar::new(), Mutex::new(()));
        let log = Log { directory, options, state, work, freeing: Mutex::new(()), writing, failure, watermark };
        log.begin_file(&mut log.state.lock())?;
        Ok(log)
    }

    /// Appends `ops` as one record. With `sync`, returns only when the record is on disk.
    ///
    /// # Errors
    /// [`Error::Disk`]. All later writes fail too.
    pub fn write(&self, ops: &[LogOp], sync: bool) -> Result<()> {
        let mut state = self.state.lock();
        self.failure.check()?;
        let mut payload = std::mem::take(&mut state.payload);
        payload.clear();
        for (place, op) in ops.iter().enumerate() {
            if let LogOp::Append { group, entries, .. } = op
                && let Some(first) = entries.first().map(|entry| entry.index)
                && state.index.bounds(*group).is_some_and(|(_, last)| last + 1 < first)
                && !ops.iter().take(place).any(|earlier| earlier.group() == *group)
            {
                // A group's entries must be contiguous. The new entries would leave a gap after the existing entries,
                // so discard the existing entries.
                record::put_compact(&mut payload, *group, first);
            }
            record::put_op(&mut payload, op);
        }
        let added = self.add(&mut state, &payload);
        state.payload = payload;
        added?;
        if ops.iter().any(|op| matches!(op, LogOp::Compact { .. } | LogOp::Remove { .. })) && self.has_surplus(&state) {
            self.work.notify_one();
        }
        let (end, waits) = (state.end(), state.tail.waiting() > UNWRITTEN_BYTES_MAX);
        let is_keeper_behind = self.is_keeper_behind(&state);
        drop(state);
        if is_keeper_behind {
            self.free_oldest().map_err(|error| self.fail(error))?;
        }
        if sync || waits { self.sync(end) } else { Ok(()) }
    }

    /// Appends a record in memory and updates the index.
    pub(super) fn add(&self, state: &mut State, payload: &[u8]) -> Result<()> {
        if payload.is_empty() {
            return Ok(());
        }
        let bytes = (FRAME_BYTES + payload.len()) as u64;
        if state.tail.end() > PAGE as u64 && state.tail.end() + bytes > self.options.file_bytes {
            self.begin_file(state)?;
        }
        let frame = record::frame(state.salt, state.next_record, payload);
        state.tail.extend(&frame);
        let at = u32::try_from(state.tail.end()).map_err(|_| too_large())?;
        let number = state.number();
        state.index.apply(payload, number, at).map_err(|error| self.fail(error))?;
        state.tail.extend(payload);
        state.next_record += 1;
        Ok(())
    }

    /// Fills the rest of the last page with a padding record, so that the next write starts on a new page and does not
    /// rewrite this page. The page is padded only if its free space is smaller than the current write: a next write of
    /// similar size would not fit there anyway, and the padding never wastes more than the write's own size.
    fn pad(&self, state: &mut State) -> Result<()> {
        let page_end = state.tail.end().next_multiple_of(PAGE as u64);
        let rest = (page_end - state.tail.end()) as usize;
        if rest >= state.tail.waiting() || page_end > self.options.file_bytes || state.index.has(PADDING_GROUP) {
            return Ok(());
        }
        record::padding(rest).map_or(Ok(()), |payload| self.add(state, &payload))
    }

    /// Switches to a new file. The next sync writes the unwritten records of the previous file first.
    fn begin_file(&self, state: &mut State) -> Result<()> {
        if let (Some(taken), Some(last)) = (state.tail.take(), state.files.back()) {
            state.waiting.push((last.file.clone(), taken));
        }
        let file = match state.spare.pop() {
            Some(file) => file,
            None => {
                let name = state.new_name();
                self.create(name, |_| Ok(()))?
            }
        };
        let number = state.number() + 1;
        state.salt = RandomState::new().hash_one(number) as u32;
        state.files.push_back(UsedFile { number, file: Arc::new(file) });
        state.index.begin_file(number);
        state.tail = Tail::new();
        state.tail.extend(&Head { number, salt: state.salt, first_record: state.next_record }.encode());
        self.work.notify_one();
        Ok(())
    }

    /// Creates a file. See [`LogFile::create`] for `filled`.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub(super) fn create(&self, name: u64, filled: impl Fn(&File) -> io::Result<()>) -> Result<LogFile> {
        let path = self.directory.join(super::open::file_name(name));
        LogFile::create(path, self.options.file_bytes, filled).map_err(|error| self.failed(&error))
    }

    /// Syncs the log at least up to `end`, which is a file number and an offset.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub(super) fn sync(&self, end: (u32, u64)) -> Result<()> {
        let _writing = self.writing.lock();
        let mut state = self.state.lock();
        self.failure.check()?;
        if state.synced >= end {
            return Ok(());
        }
        self.pad(&mut state)?;
        let mut waiting = std::mem::take(&mut state.waiting);
        if let (Some(taken), Some(last)) = (state.tail.take(), state.files.back()) {
            waiting.push((last.file.clone(), taken));
        }
        let (end, next_record, oldest) = (state.end(), state.next_record, state.oldest());
        drop(state);
        for (file, taken) in &waiting {
            file.write(taken.pages.whole(), taken.at).map_err(|error| self.failed(&error))?;
        }
        self.watermark.raise(|[records, first, last, _]| {
            (*records, *first, *last) = (next_record, u64::from(oldest).max(*first), end.0.into());
        });
        let mut state = self.state.lock();
        state.synced = end;
        if let Some((_, taken)) = waiting.pop() {
            state.tail.recycle(taken.pages);
        }
        Ok(())
    }

    /// Syncs the whole log.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub fn sync_all(&self) -> Result<()> {
        let end = self.state.lock().end();
        self.sync(end)
    }

    /// Records on disk that the files numbered below `oldest` are no longer needed, so that a restart does not report
    /// them as lost.
    pub(super) fn note_oldest(&self, oldest: u32) -> Result<()> {
        self.watermark.raise(|[_, first, ..]| *first = u64::from(oldest).max(*first));
        self.watermark.sync().map_err(|error| self.failed(&error))
    }

    /// Records an I/O error as the log's permanent failure, and returns the first failure.
    pub(super) fn failed(&self, error: &io::Error) -> Error {
        self.fail(Error::Disk(format!("raft log in {}: {error}", self.directory.display())))
    }

    /// Makes all later writes fail with `error`, unless there was an earlier failure. Returns the first failure.
    pub(super) fn fail(&self, error: Error) -> Error {
        self.failure.remember(error)
    }

    /// Implements `RaftLog::entries`.
    ///
    /// # Errors
    /// Fails if an entry is missing, is corrupt or cannot be read.
    pub fn entries(&self, group: u64, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>> {
        let missing = Error::Corrupt { what: "raft log: an entry is missing" };
        let slots = self.state.lock().index.slots(group, low, high, bytes_max);
        let read = match slots {
            None if low >= high => return Ok(Vec::new()),
            slots => self.read(group, low, &slots.ok_or(missing)?)?,
        };
        Ok((low..).zip(read).map(|(index, encoded)| LogEntry { index, encoded }).collect())
    }

    /// Reads the entries from index `low` on, given their last known positions `slots`.
    pub(super) fn read(&self, group: u64, low: u64, slots: &[Slot]) -> Result<Vec<Bytes>> {
        let mut read = Vec::with_capacity(slots.len());
        for (index, slot) in (low..).zip(slots) {
            read.push(self.read_one(group, index, *slot)?);
        }
        Ok(read)
    }

    fn read_one(&self, group: u64, index: u64, mut slot: Slot) -> Result<Bytes> {
        loop {
            let mut state = self.state.lock();
            let end = (slot.file, u64::from(slot.at) + u64::from(slot.len));
            if state.synced < end {
                drop(state);
                self.sync(end)?;
                state = self.state.lock();
            }
            let Some(file) = state.file(slot.file) else {
                // The file was recycled concurrently. Look up the entry's new position.
                let found = state.index.slots(group, index, index + 1, 0).and_then(|slots| slots.first().copied());
                match found {
                    Some(now) if now != slot => slot = now,
                    _ => return Err(Error::Corrupt { what: "raft log: an entry is missing" }),
                }
                continue;
            };
            drop(state);
            let mut bytes = vec![0; slot.len as usize];
            file.read(&mut bytes, u64::from(slot.at)).map_err(|error| self.failed(&error))?;
            if crc32fast::hash(&bytes) != slot.checksum {
                let path = file.path().display();
                return Err(Error::CorruptFile(format!("{path}: checksum mismatch in entry {index} of group {group}")));
            }
            return Ok(bytes.into());
        }
    }
}

impl State {
    fn number(&self) -> u32 {
        self.files.back().map_or(0, |last| last.number)
    }

    fn oldest(&self) -> u32 {
        self.files.front().map_or(0, |first| first.number)
    }

    /// Allocates the number for the name of a new file.
    pub(super) fn new_name(&mut self) -> u64 {
        self.next_name += 1;
        self.next_name - 1
    }

    pub(super) fn end(&self) -> (u32, u64) {
        (self.number(), self.tail.end())
    }

    fn file(&self, number: u32) -> Option<Arc<LogFile>> {
        let place = number.checked_sub(self.files.front()?.number)?;
        Some(self.files.get(usize::try_from(place).ok()?)?.file.clone())
    }
}

fn too_large() -> Error {
    Error::Disk("raft log: a write is larger than 4 GiB".to_owned())
}
