//! The file `SUMMARIES`, which carries range summaries over a restart, and the thread that writes it. It is a cache:
//! it is never synced, and if anything about it is in doubt, the data is read again.
//!
//! ```text
//!   format · contents of IDENTITY and CURRENT · sequence number u64 · summaries · CRC-32 of all that
//! ```
//!
//! Whatever opens the database for writing, an older release too, starts a new manifest and so voids the file. Writes
//! after its sequence number are taken from the write-ahead log, which must still have all of them.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

use rocksdb::{DB, WriteBatchIteratorCf, properties};

use super::engine::Shared;
use super::options::RocksOptions;
use crate::Cf;
use crate::failpoint::{self, SUMMARIES_MISS_LOG};
use crate::raft_keys::UNUSED_KEY;
use crate::summaries::Summaries;

const NAME: &str = "SUMMARIES";
const FORMAT: &[u8] = b"nokv summaries, format 1\n";
/// Records of one summary, while memory suffices.
const RECORDS: u64 = 512;
/// Summaries take at most the block cache's size divided by this, within these bounds.
const CACHE_SHARE: usize = 16;
const BYTES_MIN: usize = 4 << 20;
const BYTES_MAX: usize = 64 << 20;
/// Interval at which the journal is applied, so that writers need not.
const TICK: Duration = Duration::from_millis(200);
/// After saving, the thread waits this many ticks, and one more for each `TICK_BYTES` of the file.
const PAUSE_TICKS: usize = 4;
const TICK_BYTES: usize = 64 << 10;

/// Summaries that know nothing yet.
pub(super) fn new_summaries(options: &RocksOptions) -> Summaries {
    Summaries::new(RECORDS, (options.block_cache_bytes / CACHE_SHARE).clamp(BYTES_MIN, BYTES_MAX))
}

/// Handle of the thread. Dropping it saves once more, and ends the thread.
#[derive(Debug)]
pub(super) struct Saver(Option<(Sender<()>, JoinHandle<()>)>);

impl Drop for Saver {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // If it panicked, its message is on the process's error stream.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// The encoded summaries of a database that is open read-only, if the file and the log account for all its data.
    pub(super) fn saved_summaries(&self) -> Option<Vec<u8>> {
        let file = fs::read(self.db.path().join(NAME)).ok()?;
        let (body, _) = file.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body).to_be_bytes() == **sum)?;
        let (sequence, encoded) = body.strip_prefix(header(self.db.path()).ok()?.as_slice())?.split_first_chunk()?;
        let summaries = new_summaries(&self.options);
        summaries.map().load(encoded)?;
        if !failpoint::is_on(SUMMARIES_MISS_LOG) {
            self.replay(u64::from_be_bytes(*sequence), &summaries)?;
        }
        let mut current = Vec::new();
        summaries.map().encode(&mut current);
        Some(current)
    }

    /// Announces the writes after `sequence`; `None` if any is missing or is not understood.
    fn replay(&self, sequence: u64, summaries: &Summaries) -> Option<()> {
        let last = self.db.latest_sequence_number();
        if sequence == last {
            return Some(());
        }
        let mut replay = Replay { summaries, family: None, sequence };
        let mut probe = rocksdb::WriteBatch::default();
        probe.put_cf(self.family(Cf::Write), b"", b"");
        probe.iterate_cf(&mut replay);
        for update in self.db.get_updates_since(sequence).ok()? {
            let (_, batch) = update.ok().filter(|(first, _)| *first == replay.sequence + 1)?;
            batch.iterate_cf(&mut replay);
        }
        (replay.sequence == last).then_some(())
    }

    /// Takes over what [`Shared::saved_summaries`] returned before this opening, and starts the thread.
    pub(super) fn keep_summaries(&self, saved: Option<Vec<u8>>) -> io::Result<()> {
        let (db, summaries) = (Arc::clone(&self.db), Arc::clone(&self.read_cache.summaries));
        if saved.and_then(|saved| summaries.map().load(&saved)).is_none() {
            // It is void in any case.
            let _ = fs::remove_file(db.path().join(NAME));
        }
        let (stop, stopped) = channel();
        let builder = std::thread::Builder::new().name("rocks-summaries".to_owned());
        let thread = builder.spawn(move || run(&db, &summaries, &stopped))?;
        *self.saver.lock() = Some(Saver(Some((stop, thread))));
        Ok(())
    }
}

/// Counts the operations that it understands. The others leave a gap in the sequence numbers: a range deletion, at
/// which RocksDB ends the iteration, and the mark of an ingestion.
struct Replay<'s> {
    summaries: &'s Summaries,
    /// RocksDB's id of [`Cf::Write`]. Only a batch reveals it, so the first put is a probe.
    family: Option<u32>,
    sequence: u64,
}

impl WriteBatchIteratorCf for Replay<'_> {
    fn put_cf(&mut self, family: u32, key: &[u8], _: &[u8]) {
        if self.family == Some(family) {
            self.summaries.announce(key, 0);
        }
        self.sequence += u64::from(self.family.is_some());
        self.family.get_or_insert(family);
    }

    fn delete_cf(&mut self, _: u32, key: &[u8]) {
        self.sequence += u64::from(key != UNUSED_KEY);
    }

    fn merge_cf(&mut self, _: u32, _: &[u8], _: &[u8]) {}
}

fn header(directory: &Path) -> io::Result<Vec<u8>> {
    Ok([FORMAT.to_vec(), fs::read(directory.join("IDENTITY"))?, fs::read(directory.join("CURRENT"))?].concat())
}

fn run(db: &DB, summaries: &Summaries, stopped: &Receiver<()>) {
    let (mut pause, mut saved_log, mut is_last) = (0usize, None, false);
    while !is_last {
        is_last = stopped.recv_timeout(TICK) != Err(RecvTimeoutError::Timeout);
        if !summaries.is_used() {
            continue;
        }
        let is_changed = summaries.map().is_changed;
        // The log that continues the file may have been deleted.
        let oldest_log = db.property_int_value(properties::MIN_LOG_NUMBER_TO_KEEP).ok().flatten();
        pause = pause.saturating_sub(1);
        if is_last || (pause == 0 && (is_changed || oldest_log != saved_log)) {
            let saved = save(db, summaries).ok();
            saved_log = saved.and(oldest_log);
            pause = PAUSE_TICKS + saved.unwrap_or_else(|| summaries.map().bytes()) / TICK_BYTES;
        }
    }
}

/// Writes the file, and returns its size.
fn save(db: &DB, summaries: &Summaries) -> io::Result<usize> {
    let mut file = header(db.path())?;
    {
        // In this order, no summary comes from a view after the sequence number, and no write up to it is missing.
        let mut map = summaries.map();
        file.extend(db.latest_sequence_number().to_be_bytes());
        summaries.apply_journal(&mut map);
        map.encode(&mut file);
        map.is_changed = false;
    }
    file.extend(crc32fast::hash(&file).to_be_bytes());
    fs::write(db.path().join(NAME), &file).map(|()| file.len())
}
