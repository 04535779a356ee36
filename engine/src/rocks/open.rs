//! Opening a database, with a clear reason if it cannot be opened: a person reads it, at the one moment when nothing
//! else works yet.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rocksdb::{Cache, DB, ErrorKind, WriteOptions};

use super::engine::{RocksEngine, Shared};
use super::flusher::Flusher;
use super::options::RocksOptions;
use super::short_disk::options_without_room;
use super::{families, import};
use crate::failure::Failure;
use crate::{Cf, Engine as _, Error, Result, marker, raft_keys};

/// The format of a node's new directory.
const OF_NODES: &str = "nokv engine, format 2\n";
/// The format from before the raw keys of API V2 had a column family: a directory goes on without it, so that the
/// program that made it can still open it.
const WITHOUT_RAW_V2: &str = "nokv engine, format 1\n";
/// The same as a node's, but it has data before it has an identity. An older node, which would take it for an empty one
/// and begin a cluster on top, does not read this format.
const EMBEDDED: &str = "nokv engine, format 3\n";

/// What a directory is opened for.
#[derive(Clone, Copy, Debug)]
enum Access {
    Read,
    Write,
    /// What the log holds stays there, and in memory.
    WriteWithoutRoom,
}

impl RocksEngine {
    /// Opens the database in `directory`, or makes one there if the directory is missing or empty.
    ///
    /// # Errors
    /// [`Error::InUse`]. [`Error::Open`] with a reason for the user: the directory holds something else, cannot be
    /// written. [`Error::Disk`] if the disk is full. [`Error::CorruptFile`] if RocksDB finds its own files damaged.
    pub fn open(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        Self::open_one(directory.as_ref(), options, &[OF_NODES, WITHOUT_RAW_V2, EMBEDDED]).map(|(engine, _)| engine)
    }

    /// The same for a program that uses the directory without a server: a new one gets a format of its own. One that
    /// belongs to a node is opened, too, so that the caller can see whose it is: look for an identity before writing.
    ///
    /// # Errors
    /// As [`RocksEngine::open`]; [`Error::Open`], too, if a node has made the directory and has not begun to use it.
    pub fn open_embedded(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        let directory = directory.as_ref();
        let (engine, format) = Self::open_one(directory, options, &[EMBEDDED, OF_NODES, WITHOUT_RAW_V2])?;
        if format != EMBEDDED && engine.get(Cf::Raft, &raft_keys::store_ident_key())?.is_none() {
            let reason = "made by a server that never got to use it; remove it, or choose another directory".to_owned();
            return Err(Error::Open { path: directory.display().to_string(), reason });
        }
        Ok(engine)
    }

    /// Opens a directory that is there, without changing anything in it: writes fail. There can be any number of such
    /// openings, but none beside one that writes. For directories without a server, where the database has everything
    /// that was written.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn open_read_only(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        let directory = directory.as_ref();
        let refuse = |reason: String| Error::Open { path: directory.display().to_string(), reason };
        let format = marker::read(directory, &[EMBEDDED, OF_NODES, WITHOUT_RAW_V2]).map_err(refuse)?;
        let lock = marker::lock(directory, true).map_err(|error| refuse(format!("cannot lock it: {error}")))?;
        let lock = lock.ok_or_else(|| in_use(directory, "it is being written".to_owned()))?;
        Self::open_database(directory, options, format, Some(lock), Access::Read)
    }

    /// Opens a directory of one of `formats`, or makes one of the first.
    fn open_one(directory: &Path, options: &RocksOptions, formats: &[&'static str]) -> Result<(Self, &'static str)> {
        let refuse = |reason: String| Error::Open { path: directory.display().to_string(), reason };
        let format = marker::claim_one(directory, formats).map_err(refuse)?;
        // Where files cannot be locked, RocksDB's own lock is enough among those who write.
        let lock = match marker::lock(directory, false) {
            Ok(None) => return Err(in_use(directory, "it is open".to_owned())),
            locked => locked.ok().flatten(),
        };
        forget_unfinished(directory).map_err(|error| refuse(error.to_string()))?;
        let engine = match options_without_room(directory, options) {
            Some(options) => Self::open_database(directory, &options, format, lock, Access::WriteWithoutRoom)?,
            None => Self::open_database(directory, options, format, lock, Access::Write)?,
        };
        import::clean(directory)?;
        Ok((engine, format))
    }

    /// Opens a node's database as if there were no room on the disk.
    #[cfg(test)]
    pub(super) fn open_without_room(directory: &Path, options: &RocksOptions) -> Result<Self> {
        Self::open_database(directory, options, OF_NODES, None, Access::WriteWithoutRoom)
    }

    fn open_database(
        directory: &Path,
        options: &RocksOptions,
        format: &str,
        lock: Option<File>,
        access: Access,
    ) -> Result<Self> {
        let refuse = |reason: String| Error::Open { path: directory.display().to_string(), reason };
        let explain = |error: rocksdb::Error| match error.kind() {
            ErrorKind::Corruption => Error::CorruptFile(error.into_string()),
            _ if is_lock_held(error.as_ref()) => in_use(directory, error.into_string()),
            _ if error.as_ref().contains("No space left") => Error::Disk(error.into_string()),
            _ => refuse(error.into_string()),
        };
        let keeps_log = matches!(access, Access::WriteWithoutRoom);
        let database_options = families::database_options(options, keeps_log).map_err(explain)?;
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let there = Cf::ALL.into_iter().filter(|cf| *cf != Cf::RawV2 || format != WITHOUT_RAW_V2).collect::<Vec<_>>();
        let descriptors = families::descriptors(&there, options, &cache).map_err(explain)?;
        let db = match access {
            Access::Write | Access::WriteWithoutRoom => {
                DB::open_cf_descriptors(&database_options, directory, descriptors)
            }
            Access::Read => DB::open_cf_descriptors_read_only(&database_options, directory, descriptors, false),
        };
        let db = Arc::new(db.map_err(explain)?);
        let flusher = Flusher::start(db.clone()).map_err(|error| refuse(format!("no thread for it: {error}")))?;

        let unsynced = WriteOptions::default();
        let mut unwaiting = WriteOptions::default();
        unwaiting.set_no_slowdown(true);
        let shared = Shared {
            db,
            flusher,
            reclaimer: Default::default(),
            failure: Failure::default(),
            writer: Mutex::default(),
            published: RwLock::default(),
            unsynced,
            unwaiting,
            options: options.clone(),
            cache,
            _lock: lock,
        };
        // Which takes its locks into memory.
        shared.bring_all()?;
        Ok(Self { shared: Arc::new(shared) })
    }
}

/// Has a database made anew whose making was cut short. RocksDB's first manifest is empty, and another one is in its
/// place before the first opening ends; but if there is no log yet beside it, RocksDB misses it, and never opens.
fn forget_unfinished(directory: &Path) -> io::Result<()> {
    let current = directory.join("CURRENT");
    if !fs::read(&current).is_ok_and(|name| name == b"MANIFEST-000001\n") {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        if entry?.path().extension().is_some_and(|extension| extension == "log") {
            return Ok(());
        }
    }
    fs::remove_file(current)
}

fn in_use(directory: &Path, reason: String) -> Error {
    Error::InUse { path: directory.display().to_string(), reason }
}

/// True if RocksDB could not take the lock file: its words when another process, and when this one, holds it.
fn is_lock_held(message: &str) -> bool {
    message.contains("While lock file") || message.contains("lock hold by current process")
}
