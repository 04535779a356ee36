//! The file of the audit log, and the thread that writes it.
//! Tools that rotate logs move the file away: then a new one is begun in its place. What a full disk does not take
//! waits until there is room, and so do the records behind it.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use nokv_engine::for_log;
use slog::{Logger, error, info};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Record;

/// How often it is looked whether the file is still in its place, and whether the disk takes more.
const LOOK: Duration = Duration::from_secs(1);
/// Records are written together up to about so many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// An open log.
#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    node: u64,
    file: File,
    inode: u64,
    looked: Instant,
    /// Whole lines, of which so many bytes are in the file.
    lines: Vec<u8>,
    written: usize,
}

impl LogFile {
    pub(super) fn open(path: &Path, node: u64) -> io::Result<Self> {
        let (file, inode) = open(path)?;
        let looked = Instant::now();
        Ok(Self { path: path.to_owned(), node, file, inode, looked, lines: Vec::new(), written: 0 })
    }

    /// Writes records until there can be no more, or nobody is left who would want them. `stuck` is true while the disk
    /// takes none.
    pub(super) fn write_all_of(&mut self, records: &Receiver<Record>, stuck: &Weak<AtomicBool>, log: &Logger) {
        while let Ok(first) = records.recv() {
            self.add(first);
            while self.lines.len() < WRITE_BYTES
                && let Ok(next) = records.try_recv()
            {
                self.add(next);
            }
            let mut complaint = String::new();
            while let Err(why) = self.follow().and_then(|()| self.write()) {
                let Some(stuck) = stuck.upgrade() else { return };
                stuck.store(true, Ordering::Relaxed);
                if complaint != why.to_string() {
                    complaint = why.to_string();
                    error!(log, "failed to write the audit log; queuing records and refusing changes to users and \
                         settings"; "file" => %self.path.display(), "why" => &complaint);
                }
                drop(stuck);
                std::thread::sleep(LOOK);
            }
            if !complaint.is_empty() {
                info!(log, "resumed writing the audit log"; "file" => %self.path.display());
                stuck.upgrade().iter().for_each(|stuck| stuck.store(false, Ordering::Relaxed));
            }
        }
    }

    fn add(&mut self, record: Record) {
        let time = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
        let [call, outcome, change] =
            [&record.call, &record.outcome, &record.change].map(|text| for_log(text).into_owned());
        let keys = record.keys.iter().map(|key| for_log(key).into_owned()).collect();
        let record = Record { time, node: self.node, call, outcome, change, keys, ..record };
        // Texts and numbers can always be written, and memory takes them.
        if serde_json::to_writer(&mut self.lines, &record).is_ok() {
            self.lines.push(b'\n');
        }
    }

    /// Writes the rest of the lines. What a disk has taken of them before it was full is not repeated.
    fn write(&mut self) -> io::Result<()> {
        while let Some(rest) = self.lines.get(self.written..).filter(|rest| !rest.is_empty()) {
            match self.file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(taken) => self.written += taken,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.lines.clear();
        self.written = 0;
        Ok(())
    }

    /// Begins a new file if this one is not in its place any more.
    fn follow(&mut self) -> io::Result<()> {
        // Nobody can read one that was removed.
        let is_removed = self.file.metadata()?.nlink() == 0;
        if !is_removed && self.looked.elapsed() < LOOK {
            return Ok(());
        }
        self.looked = Instant::now();
        if !is_removed && std::fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            return Ok(());
        }
        match open(&self.path) {
            Ok((file, inode)) => (self.file, self.inode) = (file, inode),
            Err(error) if is_removed => return Err(error),
            // The one that was moved away takes them as well.
            Err(_) => return Ok(()),
        }
        // The new file begins with a whole line.
        let before = self.lines.get(..self.written).unwrap_or_default();
        self.written = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let inode = file.metadata()?.ino();
    Ok((file, inode))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use slog::{Discard, o};

    use super::*;

    fn write(log: &mut LogFile, user: &str) {
        let (sender, records) = channel();
        sender.send(Record { user: user.to_owned(), ..Record::default() }).unwrap();
        drop(sender);
        log.write_all_of(&records, &Weak::new(), &Logger::root(Discard, o!()));
    }

    fn line(path: &Path) -> serde_json::Value {
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn a_log_goes_on_in_a_new_file_once_it_was_moved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut log = LogFile::open(&path, 7).unwrap();
        write(&mut log, "alice \"a\"\n");
        let moved = dir.path().join("audit.log.1");
        std::fs::rename(&path, &moved).unwrap();
        log.looked = Instant::now().checked_sub(2 * LOOK).unwrap();
        write(&mut log, "bob");
        let (first, second) = (line(&moved), line(&path));
        assert_eq!((&first["user"], &second["user"]), (&"alice \"a\"\n".into(), &"bob".into()));
        assert_eq!(first["node"], 7);
        assert!(first["time"].as_str().is_some_and(|time| time.ends_with('Z')));
        // One that was removed, or moved to another disk, is followed at once.
        std::fs::remove_file(&path).unwrap();
        write(&mut log, "eve");
        assert_eq!(line(&path)["user"], "eve");
    }

    #[test]
    fn what_a_full_disk_has_taken_in_part_is_whole_in_the_next_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut log = LogFile::open(&path, 7).unwrap();
        for user in ["alice", "bob"] {
            log.add(Record { user: user.to_owned(), ..Record::default() });
        }
        let first = log.lines.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        log.written = first + 10;
        std::fs::remove_file(&path).unwrap();
        log.follow().unwrap();
        log.write().unwrap();
        assert_eq!(line(&path)["user"], "bob");
    }

    #[test]
    fn records_wait_while_the_disk_takes_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        // A disk that is always full.
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let mut log = LogFile::open(&path, 7).unwrap();
        let (sender, records) = channel();
        let is_stuck = Arc::new(AtomicBool::new(false));
        let weak = Arc::downgrade(&is_stuck);
        let writes = std::thread::spawn(move || log.write_all_of(&records, &weak, &Logger::root(Discard, o!())));
        sender.send(Record { user: "alice".to_owned(), ..Record::default() }).unwrap();
        let becomes = |stuck| {
            let deadline = Instant::now() + Duration::from_secs(20);
            while is_stuck.load(Ordering::Relaxed) != stuck {
                assert!(Instant::now() < deadline, "is not {stuck}");
                std::thread::sleep(Duration::from_millis(10));
            }
        };
        becomes(true);
        std::fs::remove_file(&path).unwrap();
        becomes(false);
        drop(sender);
        writes.join().unwrap();
        assert_eq!(line(&path)["user"], "alice");
    }
}
