//! Imports as tables of RocksDB's own format, written aside and linked in.
//!
//! ```text
//!   imports/NAME.tmp/ 2-000000.sst …      being prepared; removed when the database is opened
//!   imports/NAME/                         finished: renamed, and every file and directory synced
//!   imports/NAME/tables-2/                their number; a directory, so it outlasts a deletion of files
//!   imports/NAME.counted/                 it has that number, unlike the imports of releases before 0.4
//!   imports/NAME/taking-in/               links that RocksDB moves into its own directory
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::IngestExternalFileOptions;

use super::engine::{RocksEngine, Shared};
use super::error::from_rocks;
use super::table_writer::TableWriter;
use crate::import::{NO_SUCH_IMPORT, OrderCheck};
use crate::{Cf, Error, Importer, KeyRange, Result, WriteBatch};

const FOLDER: &str = "imports";
const UNFINISHED: &str = ".tmp";
const COUNTED: &str = ".counted";
const LINKS: &str = "taking-in";
const COUNT: &str = "tables-";

const INCOMPLETE: Error = Error::Corrupt { what: "import: files are missing from the folder `imports`" };

/// Size of added keys and values at which they go to the thread that writes tables.
const PART_BYTES: usize = 1 << 20;

/// An import that is being prepared.
struct RocksImporter {
    shared: Arc<Shared>,
    name: String,
    order: OrderCheck,
    /// Puts that are on their way to no table yet.
    waiting: WriteBatch,
    writer: Option<TableWriter>,
}

impl RocksEngine {
    pub(super) fn begin_import(&self, name: &str) -> Result<Box<dyn Importer>> {
        self.remove_import(name)?;
        fs::create_dir_all(self.shared.unfinished(name)).map_err(|error| disk(&error))?;
        Ok(Box::new(RocksImporter {
            shared: Arc::clone(&self.shared),
            name: name.to_owned(),
            order: OrderCheck::default(),
            waiting: WriteBatch::new(),
            writer: None,
        }))
    }

    pub(super) fn remove_import(&self, name: &str) -> Result<()> {
        remove(&self.shared.unfinished(name))?;
        remove(&self.shared.finished(name))?;
        remove(&self.shared.counted(name))
    }

    pub(super) fn finished_imports(&self) -> Result<Vec<String>> {
        let folder = self.shared.imports();
        // If it was removed, the next import creates it again.
        if folder.try_exists().is_ok_and(|exists| !exists) {
            return Ok(Vec::new());
        }
        let mut names = entries(&folder)?;
        names.retain(|name| !name.ends_with(UNFINISHED) && !name.ends_with(COUNTED));
        names.sort_unstable();
        Ok(names)
    }

    /// The tables of a finished import, if all are there.
    pub(super) fn tables_of_import(&self, name: &str) -> Result<Vec<String>> {
        let finished = self.shared.finished(name);
        if !finished.is_dir() {
            return Err(NO_SUCH_IMPORT);
        }
        let tables = tables_in(&finished)?;
        let is_whole = finished.join(format!("{COUNT}{}", tables.len())).is_dir();
        if is_whole || !self.shared.counted(name).is_dir() { Ok(tables) } else { Err(INCOMPLETE) }
    }

    /// Ingests the `tables` of the import. They lie within `ranges`, which are clear already.
    pub(super) fn take_in(&self, name: &str, tables: &[String], ranges: &[KeyRange<'_>]) -> Result<()> {
        let finished = self.shared.finished(name);
        let links = finished.join(LINKS);
        // What an attempt before a crash left.
        remove(&links)?;
        fs::create_dir(&links).map_err(|error| disk(&error))?;
        for cf in Cf::DATA {
            let prefix = format!("{}-", cf as u8);
            let mut paths = Vec::new();
            for table in tables.iter().filter(|table| table.starts_with(&prefix)) {
                let link = links.join(table);
                fs::hard_link(finished.join(table), &link).map_err(|error| disk(&error))?;
                paths.push(link);
            }
            if !paths.is_empty() {
                let mut ingested = self.ingest_tables(cf, &paths, ranges, false);
                if ingested.as_ref().is_err_and(|error| error.kind() == rocksdb::ErrorKind::InvalidArgument) {
                    // A write buffer has deletions in the range. RocksDB would stop all writes while it flushes them.
                    let flushed = self.shared.db.flush_cf(self.shared.family(cf));
                    ingested = flushed.and_then(|()| self.ingest_tables(cf, &paths, ranges, true));
                }
                ingested.map_err(|error| self.shared.failure.remember(from_rocks(error)))?;
            }
        }
        if !tables.is_empty() {
            self.shared.note_ingestion()?;
        }
        remove(&links)
    }

    /// Stops writes for a few syncs, because an ingestion takes a sequence number as a write does.
    fn ingest_tables(
        &self,
        cf: Cf,
        paths: &[PathBuf],
        ranges: &[KeyRange<'_>],
        may_flush: bool,
    ) -> std::result::Result<(), rocksdb::Error> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        options.set_allow_blocking_flush(may_flush);
        let writer = self.shared.writer.lock();
        let ingest = || self.shared.db.ingest_external_file_cf_opts(self.shared.family(cf), &options, paths.to_vec());
        self.shared.read_cache.replace(ranges, ingest)?;
        self.shared.publish(&writer);
        Ok(())
    }
}

impl Importer for RocksImporter {
    fn add(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<()> {
        self.order.admit(cf, key)?;
        self.waiting.put(cf, key, value);
        if self.waiting.encoded_bytes() < PART_BYTES { Ok(()) } else { self.pass_on() }
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        if !self.waiting.is_empty() {
            self.pass_on()?;
        }
        let written = self.writer.as_mut().map_or(Ok(0), TableWriter::end)?;
        let (from, to) = (self.shared.unfinished(&self.name), self.shared.finished(&self.name));
        if tables_in(&from)?.len() != written {
            return Err(Error::Disk(format!("files were removed from {}", from.display())));
        }
        for mark in [from.join(format!("{COUNT}{written}")), self.shared.counted(&self.name)] {
            fs::create_dir(mark).map_err(|error| disk(&error))?;
        }
        sync_directory(&from)?;
        fs::rename(&from, &to).map_err(|error| disk(&error))?;
        let synced = sync_directory(&self.shared.imports()).and_then(|()| sync_directory(self.shared.db.path()));
        // Nobody would discard it. Unlike a removal, a rename needs no file descriptor.
        synced.inspect_err(|_| drop(fs::rename(&to, &from)))
    }
}

impl RocksImporter {
    /// Gives what waits to the thread that writes tables, which begins with the first of it.
    fn pass_on(&mut self) -> Result<()> {
        let puts = std::mem::replace(&mut self.waiting, WriteBatch::with_capacity_bytes(PART_BYTES + PART_BYTES / 4));
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(TableWriter::start(&self.shared, self.shared.unfinished(&self.name))?),
        };
        writer.write(puts)
    }
}

impl Drop for RocksImporter {
    fn drop(&mut self) {
        self.writer = None;
        // Finished, it has another name; if it cannot be removed now, the next start does.
        let _ = remove(&self.shared.unfinished(&self.name));
        let _ = remove_if_orphaned(&self.shared.counted(&self.name));
    }
}

impl fmt::Debug for RocksImporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksImporter").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Shared {
    fn imports(&self) -> PathBuf {
        self.db.path().join(FOLDER)
    }

    fn finished(&self, name: &str) -> PathBuf {
        self.imports().join(name)
    }

    fn counted(&self, name: &str) -> PathBuf {
        self.imports().join(format!("{name}{COUNTED}"))
    }

    fn unfinished(&self, name: &str) -> PathBuf {
        self.imports().join(format!("{name}{UNFINISHED}"))
    }
}

/// Creates the folder for imports, and removes unfinished ones of an earlier process. The database is open, so that no
/// other process uses it.
///
/// # Errors
/// The reason, for a person.
pub(super) fn clean(directory: &Path) -> Result<()> {
    let folder = directory.join(FOLDER);
    fs::create_dir_all(&folder).map_err(|error| disk(&error))?;
    for name in entries(&folder)? {
        if name.ends_with(UNFINISHED) {
            remove(&folder.join(name))?;
        } else if name.ends_with(COUNTED) {
            remove_if_orphaned(&folder.join(name))?;
        }
    }
    Ok(())
}

fn remove_if_orphaned(counted: &Path) -> Result<()> {
    if counted.with_extension("").is_dir() { Ok(()) } else { remove(counted) }
}

fn tables_in(import: &Path) -> Result<Vec<String>> {
    let mut tables = entries(import)?;
    tables.retain(|table| table.starts_with(|first: char| first.is_ascii_digit()) && table.ends_with(".sst"));
    tables.sort_unstable();
    Ok(tables)
}

fn entries(folder: &Path) -> Result<Vec<String>> {
    let name =
        |entry: std::io::Result<fs::DirEntry>| entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
    fs::read_dir(folder).and_then(|entries| entries.map(name).collect()).map_err(|error| disk(&error))
}

fn remove(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(disk(&error)),
        _ => Ok(()),
    }
}

fn sync_directory(folder: &Path) -> Result<()> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(|error| disk(&error))
}

fn disk(error: &std::io::Error) -> Error {
    Error::Disk(error.to_string())
}
