//! The keeper: a thread that has a file ready before the log needs it, moves live records out of the oldest files, and
//! recycles these. Always the oldest: then a record that overrides another lies behind it, and goes no sooner.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::log::{Log, State};
use super::record;
use super::tail::Pages;
use crate::{Error, Result};

/// Number of unused files that are kept.
const SPARE_FILES: usize = 2;
/// Number of files that the log may take whatever is in them.
const FILES_MIN: u64 = 4;
/// Maximum size of the log beyond that, as a multiple of its live bytes.
const SURPLUS: u64 = 3;
/// Number of files beyond that size from which writers recycle files themselves.
const LAG_FILES: u64 = 3;
/// Approximate size of the records that are moved at once, so that nobody waits long.
const MOVE_BYTES: u64 = 256 << 10;

/// Pause after each part of a file that is made ready, as a multiple of the time that it took: the disk is left to
/// others.
const REST: u32 = 3;

/// Runs until the log is closed or fails. A record that cannot be read when it has to be moved fails it, too.
pub fn keep(log: &Log) {
    if let Err(error) = log.keep() {
        log.fail(error);
    }
}

impl Log {
    fn keep(&self) -> Result<()> {
        let mut state = self.state.lock();
        while !state.is_closing {
            if state.spare.is_empty() && !self.is_keeper_behind(&state) {
                let name = state.new_name();
                drop(state);
                let file = self.create(name, |file| self.sync_and_rest(file))?;
                state = self.state.lock();
                state.spare.push(file);
            } else if self.has_surplus(&state) {
                drop(state);
                self.free_oldest()?;
                state = self.state.lock();
            } else {
                self.work.wait(&mut state);
            }
        }
        Ok(())
    }

    /// Syncs a part, then pauses, since a sync of the log waits behind all that the disk has been given. There is time:
    /// should a file be needed before this one is ready, the writer makes one by itself.
    fn sync_and_rest(&self, file: &File) -> io::Result<()> {
        let began = Instant::now();
        file.sync_data()?;
        if !self.state.lock().is_closing {
            std::thread::sleep(began.elapsed() * REST);
        }
        Ok(())
    }

    /// True if the oldest file should be dropped.
    pub(super) fn has_surplus(&self, state: &State) -> bool {
        let files = state.files.len() as u64;
        files > 1 && (state.index.live_bytes().0 == 0 || files > self.files_max(state))
    }

    /// True if the log is too large, and about to grow: writers use files up faster than the keeper recycles them.
    pub(super) fn is_keeper_behind(&self, state: &State) -> bool {
        state.spare.is_empty() && state.files.len() as u64 > self.files_max(state) + LAG_FILES
    }

    fn files_max(&self, state: &State) -> u64 {
        FILES_MIN.max(SURPLUS * state.index.live_bytes().1 / self.options.file_bytes)
    }

    /// Recycles the oldest file, if it is still surplus.
    pub(super) fn free_oldest(&self) -> Result<()> {
        let _freeing = self.freeing.lock();
        let state = self.state.lock();
        if !self.has_surplus(&state) {
            return Ok(());
        }
        let groups = if state.index.live_bytes().0 == 0 { Vec::new() } else { state.index.groups() };
        drop(state);
        for group in groups {
            while self.move_run(group)? {}
        }
        // What was moved, and all that undid something, must be there before the old is gone.
        self.sync_all()?;
        let mut state = self.state.lock();
        state.index.end_oldest();
        let Some(oldest) = state.files.pop_front() else { return Ok(()) };
        drop(state);
        self.note_oldest(oldest.number + 1)?;
        oldest.file.write(Pages::of_zeros().whole(), 0).map_err(|error| self.failed(&error))?;
        let mut state = self.state.lock();
        state.retired.push(oldest.file);
        self.reuse(&mut state)
    }

    /// Moves a part of what `group` has in the oldest file. Returns whether there may be more.
    fn move_run(&self, group: u64) -> Result<bool> {
        let (_, run) = self.state.lock().index.oldest_run(group, MOVE_BYTES);
        let read = match run {
            None => None,
            Some((first, slots)) => match self.read(group, first, &slots) {
                Ok(entries) => Some((entries, first, slots)),
                // It was compacted meanwhile.
                Err(Error::Corrupt { .. }) => None,
                Err(error) => return Err(error),
            },
        };
        let mut state = self.state.lock();
        let mut payload = Vec::new();
        let (kept, now) = state.index.oldest_run(group, MOVE_BYTES);
        if let Some(kept) = kept {
            record::put_state(&mut payload, group, &kept);
        }
        let left = now.is_some();
        if let (Some((entries, first, slots)), Some(now)) = (read, now)
            && (first, &slots) == (now.0, &now.1)
        {
            record::put_moved(&mut payload, group, first, entries.iter().map(Bytes::as_ref));
        }
        self.add(&mut state, &payload)?;
        Ok(left)
    }

    /// Recycles or deletes files that have no readers any more.
    fn reuse(&self, state: &mut State) -> Result<()> {
        let retired = std::mem::take(&mut state.retired);
        for file in retired {
            match Arc::try_unwrap(file) {
                Err(read) => state.retired.push(read),
                Ok(file) if state.spare.len() < SPARE_FILES && file.is_of_size(self.options.file_bytes) => {
                    state.spare.push(file);
                }
                Ok(file) => file.remove().map_err(|error| self.failed(&error))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watermark::Location;
    use crate::{FileLogOptions, LogEntry, LogOp, RecoveredLog};

    #[test]
    fn the_log_is_bounded_while_its_keeper_stands_still() {
        let directory = tempfile::tempdir().unwrap();
        let open = || {
            let recovered = RecoveredLog::at(Location::of(&directory.path().join("log")).unwrap()).unwrap();
            recovered.open(FileLogOptions { file_bytes: 64 << 10 }).unwrap()
        };
        let entries = |index| vec![LogEntry { index, encoded: Bytes::from(vec![7; 12_000]) }];
        let append = |group, index| LogOp::Append { group, entries: entries(index), stale_last: 0 };
        let log = open();
        log.write(&[append(1, 1)], true).unwrap();
        for index in 1..200 {
            log.write(&[append(2, index), LogOp::Compact { group: 2, from: 1, to: index }], true).unwrap();
            let files = log.state.lock().files.len() as u64;
            assert!(files <= FILES_MIN + LAG_FILES, "{files} files at entry {index}");
        }
        drop(log);
        assert_eq!(open().entries(1, 1, 2, u64::MAX).unwrap(), entries(1));
    }
}
