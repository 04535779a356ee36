//! Opening a database, with a clear reason if it cannot be opened: a person reads it, at the one moment when nothing
//! else works yet.
//!
//! Opening to write is destructive: RocksDB drops what follows a bad record of its log, and deletes the tables that its
//! manifest does not name. So a database that has data is opened read-only first, and checked (`inspect.rs`).

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rocksdb::{Cache, DB, ErrorKind, WriteOptions};

use super::block_cache::READ_CACHE_SHARE;
use super::engine::{RocksEngine, Shared};
use super::flusher::Flusher;
use super::growth::Growth;
use super::inspect::{Inspection, is_wal};
use super::options::RocksOptions;
use super::short_disk::{options_without_room, sync_logs};
use super::{families, import, summary_file};
use crate::failure::Failure;
use crate::marker::{self, Lock};
use crate::watermark::{Location, Marks, Watermark};
use crate::{Cf, EmbeddedRecord, Engine as _, Error, ReadCache, ReadCacheOptions, Result, raft_keys};

/// The format of a node's new directory.
const OF_NODES: &str = "nokv engine, format 2\n";
/// The format from before the raw keys of API V2 had a column family: a directory goes on without it, so that the
/// program that made it can still open it.
const WITHOUT_RAW_V2: &str = "nokv engine, format 1\n";
/// The same as a node's, but it has data before it has an identity. An older node, which would take it for an empty one
/// and begin a cluster on top, does not read this format.
const EMBEDDED: &str = "nokv engine, format 3\n";

/// The formats that a node reads; a new directory gets the first.
const FOR_NODES: [&str; 3] = [OF_NODES, WITHOUT_RAW_V2, EMBEDDED];

/// What a directory is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Read,
    /// It has no data: what is missing of the database is created.
    Create,
    Write,
    /// What the log holds stays there, and in memory.
    WriteWithoutRoom,
}

impl RocksEngine {
    /// Opens the database in `directory`, or makes one there if the directory is missing or empty.
    ///
    /// # Errors
    /// [`Error::InUse`]. [`Error::Open`] with a reason for the user: the directory holds something else, cannot be
    /// written. [`Error::Disk`] if the disk is full. [`Error::CorruptFile`] if a file is damaged or missing; no file
    /// has been changed then.
    pub fn open(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        Self::open_checked(directory, options, |_| Ok(())).map(|(engine, ())| engine)
    }

    /// Marks a missing or empty directory as a node's, so that other files may be created in it before it is opened.
    ///
    /// # Errors
    /// Those that [`RocksEngine::open`] would return for the directory's marker.
    #[doc(hidden)]
    pub fn claim_directory(directory: &Path) -> Result<()> {
        claim(&Location::of(directory)?, &FOR_NODES).map(drop)
    }

    /// As [`RocksEngine::open`], but only if `check` succeeds. It is called when the directory is locked and none of
    /// its data has been changed, with the database opened read-only (`None` if it has no data), and must not keep it.
    ///
    /// # Errors
    /// As [`RocksEngine::open`], and those of `check`.
    pub fn open_checked<T, E: From<Error>>(
        directory: impl AsRef<Path>,
        options: &RocksOptions,
        check: impl FnOnce(Option<&Self>) -> std::result::Result<T, E>,
    ) -> std::result::Result<(Self, T), E> {
        let location = Location::of(directory.as_ref())?;
        let (engine, (checked, saved)) = Self::open_one(&location, options, &FOR_NODES, |_, engine| {
            check(engine).map(|checked| (checked, engine.and_then(|engine| engine.shared.saved_summaries())))
        })?;
        let started = engine.shared.keep_summaries(saved);
        started.map_err(|error| location.refuse(format!("failed to start a thread: {error}")))?;
        Ok((engine, checked))
    }

    /// As [`RocksEngine::open`], for a database in a subdirectory of another one. The parent directory records how much
    /// it has synced, so that it is also refused if the whole subdirectory is missing or is an older copy.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn open_nested(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        let location = Location::nested(directory.as_ref())?;
        Self::open_one(&location, options, &FOR_NODES, |_, _| Ok(())).map(|(engine, ())| engine)
    }

    /// The same for a program that uses the directory without a server: a new one gets a format of its own. One that
    /// belongs to a node is opened, too, so that the caller can see whose it is: look for an identity before writing.
    ///
    /// # Errors
    /// As [`RocksEngine::open`]; [`Error::Open`], too, if a node has made the directory and has not begun to use it.
    pub fn open_embedded(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        let location = Location::of(directory.as_ref())?;
        let check = |format, engine: Option<&Self>| {
            let has_owner = |engine: &Self| -> Result<bool> {
                let is_store = engine.get(Cf::Raft, &raft_keys::store_ident_key())?.is_some();
                Ok(is_store || EmbeddedRecord::load(engine)?.is_some())
            };
            if format == EMBEDDED || engine.map_or(Ok(false), has_owner)? {
                return Ok(());
            }
            Err(location.refuse("it was created by a server that never used it; choose another directory"))
        };
        Self::open_one(&location, options, &[EMBEDDED, OF_NODES, WITHOUT_RAW_V2], check).map(|(engine, ())| engine)
    }

    /// Opens a directory that is there, without changing anything in it: writes fail. There can be any number of such
    /// openings, but none beside one that writes. For directories without a server, where the database has everything
    /// that was written.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn open_read_only(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Self> {
        let location = Location::of(directory.as_ref())?;
        let format = find_format(&location, &[EMBEDDED, OF_NODES, WITHOUT_RAW_V2])?;
        let format = format.ok_or_else(|| location.refuse("not a NoKV database"))?;
        let lock = lock_to_read(&location)?;
        Self::inspect(&Inspection::begin(&location)?, options, format, Some(lock))
    }

    /// Opens read-only what [`RocksEngine::open_nested`] would open; `None` if it has never had any data.
    ///
    /// # Errors
    /// As [`RocksEngine::open`].
    pub fn open_nested_read_only(directory: impl AsRef<Path>, options: &RocksOptions) -> Result<Option<Self>> {
        let location = Location::nested(directory.as_ref())?;
        let Some(format) = find_format(&location, &FOR_NODES)? else { return Ok(None) };
        let lock = lock_to_read(&location)?;
        let inspection = Inspection::begin(&location)?;
        inspection.has_data().then(|| Self::inspect(&inspection, options, format, Some(lock))).transpose()
    }

    /// Opens a directory of one of `formats`, or makes one of the first.
    fn open_one<T, E: From<Error>>(
        location: &Location,
        options: &RocksOptions,
        formats: &[&'static str],
        check: impl FnOnce(&'static str, Option<&Self>) -> std::result::Result<T, E>,
    ) -> std::result::Result<(Self, T), E> {
        let directory = &location.directory;
        let format = claim(location, formats)?;
        // Where files cannot be locked, RocksDB's own lock is enough among those who write.
        let lock = match marker::lock(directory, false) {
            Ok(None) => return Err(in_use(location, "it is already open".to_owned()).into()),
            locked => locked.ok().flatten(),
        };
        let inspection = Inspection::begin(location)?;
        if !inspection.has_data() {
            let checked = check(format, None)?;
            forget_unfinished(directory).map_err(|error| location.refuse(error))?;
            let engine = Self::open_database(location, options, format, lock, (Access::Create, Marks::default()))?;
            import::clean(directory)?;
            return Ok((engine, checked));
        }
        let checked = check(format, Some(&Self::inspect(&inspection, options, format, None)?))?;
        let marks = inspection.marks();
        let engine = match options_without_room(directory, options) {
            Some(options) => {
                sync_logs(directory).map_err(|error| location.refuse(error))?;
                Self::open_database(location, &options, format, lock, (Access::WriteWithoutRoom, marks))?
            }
            None => Self::open_database(location, options, format, lock, (Access::Write, marks))?,
        };
        // What the log held is in tables, and only the new manifest says so.
        engine.shared.note_manifest()?;
        import::clean(directory)?;
        Ok((engine, checked))
    }

    /// Opens a database read-only, and checks that it has all that was synced.
    fn inspect(inspection: &Inspection<'_>, options: &RocksOptions, format: &str, lock: Option<Lock>) -> Result<Self> {
        inspection.check_manifest()?;
        let opened = Self::open_database(inspection.location, options, format, lock, (Access::Read, Marks::default()));
        let engine = opened.map_err(|error| inspection.name_files(error))?;
        if format == WITHOUT_RAW_V2 {
            inspection.check_lacks_family(Cf::RawV2)?;
        }
        inspection.check_contents(&engine.shared)?;
        Ok(engine)
    }

    /// Opens a node's database as if there were no room on the disk.
    #[cfg(test)]
    pub(super) fn open_without_room(directory: &Path, options: &RocksOptions) -> Result<Self> {
        let location = Location::of(directory)?;
        Self::open_database(&location, options, OF_NODES, None, (Access::WriteWithoutRoom, location.marks()?))
    }

    fn open_database(
        location: &Location,
        options: &RocksOptions,
        format: &str,
        lock: Option<Lock>,
        (access, marks): (Access, Marks),
    ) -> Result<Self> {
        let explain = |error| explain(location, error);
        let mut database_options =
            families::database_options(options, access == Access::WriteWithoutRoom).map_err(explain)?;
        database_options.create_if_missing(access == Access::Create);
        database_options.create_missing_column_families(access == Access::Create);
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let there = Cf::ALL.into_iter().filter(|cf| *cf != Cf::RawV2 || format != WITHOUT_RAW_V2).collect::<Vec<_>>();
        let descriptors = families::descriptors(&there, options, &cache).map_err(explain)?;
        let db = match access {
            Access::Read => {
                DB::open_cf_descriptors_read_only(&database_options, &location.directory, descriptors, false)
            }
            _ => DB::open_cf_descriptors(&database_options, &location.directory, descriptors),
        };
        let db = Arc::new(db.map_err(explain)?);
        let mut growth = Growth::new(options);
        if access == Access::Write {
            growth.adjust(&db);
        }
        let flusher = Flusher::start(db.clone(), growth)
            .map_err(|error| location.refuse(format!("failed to start a thread: {error}")))?;

        let unsynced = WriteOptions::default();
        let mut no_slowdown = WriteOptions::default();
        no_slowdown.set_no_slowdown(true);
        let watermark =
            if access == Access::Read { Watermark::default() } else { Watermark::open(&location.watermark, marks) };
        let newest_bytes = options.block_cache_bytes / READ_CACHE_SHARE;
        let read_cache = ReadCacheOptions { newest_bytes, ..ReadCacheOptions::default() };
        let mut read_cache = ReadCache::new(read_cache, RandomState::new().hash_one(0));
        read_cache.summaries = Arc::new(summary_file::new_summaries(options));
        let shared = Shared {
            db,
            flusher,
            reclaimer: Default::default(),
            saver: Mutex::default(),
            failure: Failure::default(),
            writer: Mutex::default(),
            published: RwLock::default(),
            unsynced,
            no_slowdown,
            options: options.clone(),
            cache,
            cache_counts: Default::default(),
            read_cache,
            watermark,
            locks: Mutex::new(lock.into_iter().collect()),
        };
        // Which takes its locks into memory.
        shared.write_deferred()?;
        Ok(Self { shared: Arc::new(shared) })
    }
}

/// The format of a directory; `None` if it is missing or empty, and has never had data.
fn find_format(location: &Location, formats: &[&'static str]) -> Result<Option<&'static str>> {
    match marker::find(&location.directory, formats).map_err(|reason| location.refuse(reason))? {
        None if location.marks()? != Marks::default() => Err(location.lost()),
        format => Ok(format),
    }
}

/// The format of a directory, which gets the first of `formats` if it is missing or empty, and has never had data.
fn claim(location: &Location, formats: &[&'static str]) -> Result<&'static str> {
    find_format(location, formats)?;
    marker::claim_one(&location.directory, formats).map_err(|reason| location.refuse(reason))
}

fn lock_to_read(location: &Location) -> Result<Lock> {
    let lock = marker::lock(&location.directory, true);
    let lock = lock.map_err(|error| location.refuse(format!("failed to lock it: {error}")))?;
    lock.ok_or_else(|| in_use(location, "it is open for writing".to_owned()))
}

/// RocksDB's reason for not opening a database, as our error.
fn explain(location: &Location, error: rocksdb::Error) -> Error {
    let (kind, text) = (error.kind(), error.into_string());
    match kind {
        _ if is_lock_held(&text) => in_use(location, text),
        _ if text.contains("No space left") || crate::is_out_of_files(&text) => Error::Disk(text),
        // RocksDB calls a table corrupt whatever keeps it from reading it.
        _ if text.contains("Permission denied") => location.refuse(text),
        ErrorKind::Corruption | ErrorKind::NotFound => Error::CorruptFile(text),
        _ if ["No such file", "Column family not found", ".sst"].iter().any(|words| text.contains(words)) => {
            Error::CorruptFile(text)
        }
        _ => location.refuse(text),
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
        if is_wal(&entry?.file_name().to_string_lossy()) {
            return Ok(());
        }
    }
    fs::remove_file(current)
}

fn in_use(location: &Location, reason: String) -> Error {
    Error::InUse { path: location.name.clone(), reason }
}

/// True if RocksDB could not take the lock file: its words when another process, and when this one, holds it.
fn is_lock_held(message: &str) -> bool {
    message.contains("While lock file") || message.contains("lock hold by current process")
}
