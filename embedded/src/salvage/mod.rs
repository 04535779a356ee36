//! Copies what can still be read from a damaged directory into a new one. The damaged directory is not changed, and the
//! new one gets its name only when it is complete.
//!
//! `repair.rs` makes the copied records fit together; `report.rs` describes what is missing.
//! `README.md` lists what survives the damage of each kind of file.

mod repair;
mod report;

use std::fs::{self, DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nokv_engine::{Cf, DamagedDatabase, EmbeddedRecord, Engine, MemoryEngine, RocksEngine, RocksOptions, WriteBatch};
use nokv_engine::{Cursor as _, KeyRange, ReadView as _, raft_keys};

pub use self::report::{Affected, Finding, SalvageReport};
use crate::{Error, Result};

const BATCH_BYTES_MAX: usize = 1 << 20;
/// Only the owner has access to the new directory, so it is never more open than the old one.
const DIRECTORY_MODE: u32 = 0o700;
/// Files that only the directory of a node has.
const OF_NODES: [&str; 6] = ["raft-log", "placement", "access", "access.copy", "SYNCED.raft-log", "SYNCED.placement"];

/// Copies what can still be read from the embedded database `from` into the new directory `to`, and reports what is
/// missing or may be stale. No damaged value is copied, and no file of `from` is changed.
///
/// # Errors
/// [`Error::Open`] if `from` is not a database or `to` exists; [`Error::InUse`]; [`Error::Disk`];
/// [`Error::BelongsToCluster`] for the directory of a node, which needs `nokv db salvage`. `to` is not created then.
pub fn salvage(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<SalvageReport> {
    let mut salvage = Salvage::begin(from.as_ref(), to.as_ref())?;
    if salvage.is_of_node {
        return Err(Error::BelongsToCluster { path: from.as_ref().display().to_string(), store: 0, cluster: 0 });
    }
    salvage.repair(EmbeddedRecord::default())?;
    salvage.finish()
}

/// A salvage in progress. `nokv db salvage` adds a node's other files between its steps.
#[doc(hidden)]
#[derive(Debug)]
pub struct Salvage {
    /// The new database.
    pub engine: RocksEngine,
    /// What is left of the old database's internal records.
    pub records: MemoryEngine,
    /// The old directory is a node's.
    pub is_of_node: bool,
    /// The findings so far.
    pub report: SalvageReport,
    damaged: DamagedDatabase,
    to: PathBuf,
    work: WorkDirectory,
}

/// Holds the new directory and scratch files, and is removed when it is dropped.
#[derive(Debug)]
struct WorkDirectory(PathBuf);

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        // If it stays, the next salvage names it.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Salvage {
    /// Copies the readable records of `from`.
    ///
    /// # Errors
    /// As [`salvage`].
    pub fn begin(from: &Path, to: &Path) -> Result<Self> {
        let (to, work) = check_paths(from, to)?;
        let mut damaged = DamagedDatabase::open(from, false, &work.0.join("scratch"))?;
        let (engine, records) =
            (RocksEngine::open_embedded(work.0.join("new"), &RocksOptions::default())?, MemoryEngine::new());
        repair::copy_imported(&damaged, &engine)?;
        Cf::DATA.into_iter().try_for_each(|cf| Self::copy(&mut damaged, cf, &engine))?;
        Self::copy(&mut damaged, Cf::Raft, &records)?;
        let is_of_node = OF_NODES.iter().any(|name| from.join(name).exists())
            || records.get(Cf::Raft, &raft_keys::store_ident_key())?.is_some();
        let report = SalvageReport { keys: 0, findings: damaged.losses().iter().filter_map(Finding::of).collect() };
        Ok(Self { engine, records, is_of_node, report, damaged, to, work })
    }

    /// Copies the readable records of one column family.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub fn copy(damaged: &mut DamagedDatabase, cf: Cf, to: &impl Engine) -> Result<()> {
        let mut batch = WriteBatch::new();
        damaged.read(cf, &mut |key, value| {
            batch.put(cf, key, value);
            write_if_full(to, &mut batch)
        })?;
        Ok(to.write(&batch, true)?)
    }

    /// The new directory, under its temporary name.
    pub fn directory(&self) -> PathBuf {
        self.work.0.join("new")
    }

    /// Makes the new database consistent, and writes its record, whose numbers are at least those of `floor`.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub fn repair(&mut self, floor: EmbeddedRecord) -> Result<EmbeddedRecord> {
        let newest = self.repair_commits()?.max(self.repair_locks()?);
        let old = EmbeddedRecord::load(&self.records)?.unwrap_or_default();
        let bound_ms = old.bound_ms.max(floor.bound_ms).max(newest.physical_ms() + 1);
        let record = EmbeddedRecord { serves: false, bound_ms, safe_point: old.safe_point.max(floor.safe_point) };
        let (view, mut batch) = (self.engine.view(), WriteBatch::new());
        for cf in [Cf::Raw, Cf::RawV2] {
            let mut cursor = view.walk(cf, KeyRange::ALL)?;
            cursor.seek_to_first()?;
            while cursor.key().is_some() {
                self.report.keys += 1;
                cursor.next()?;
            }
        }
        record.put(&mut batch);
        self.engine.write(&batch, true)?;
        Ok(record)
    }

    /// Closes the new database, and gives the directory its name.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub fn finish(self) -> Result<SalvageReport> {
        let directory = self.directory();
        self.engine.flush()?;
        self.engine.close()?;
        drop(self.engine);
        let sync = |path: &Path| File::open(path)?.sync_all();
        let closed = fs::set_permissions(&directory, Permissions::from_mode(DIRECTORY_MODE));
        let named = closed.and_then(|()| sync(&directory)).and_then(|()| fs::rename(&directory, &self.to));
        let named = named.and_then(|()| self.to.parent().map_or(Ok(()), sync));
        named.map_err(|error| Error::Disk(format!("{}: {error}", self.to.display())))?;
        Ok(self.report)
    }
}

fn write_if_full(engine: &impl Engine, batch: &mut WriteBatch) -> nokv_engine::Result<()> {
    if batch.encoded_bytes() < BATCH_BYTES_MAX { Ok(()) } else { engine.write(&std::mem::take(batch), false) }
}

/// Returns the absolute path of `to`, and creates the work directory beside it.
fn check_paths(from: &Path, to: &Path) -> Result<(PathBuf, WorkDirectory)> {
    let refuse = |path: &Path, reason: &dyn ToString| Error::Open {
        path: path.display().to_string(),
        reason: reason.to_string(),
    };
    let old = from.canonicalize().map_err(|error| refuse(from, &error))?;
    let is_ours = |name: &str| ["NOKV", "SYNCED", "CURRENT"].contains(&name) || OF_NODES.contains(&name);
    let mut entries = fs::read_dir(&old).map_err(|error| refuse(from, &error))?;
    if !entries.any(|entry| entry.is_ok_and(|entry| is_ours(&entry.file_name().to_string_lossy()))) {
        return Err(refuse(from, &"not a NoKV database"));
    }
    let absolute = std::path::absolute(to).map_err(|error| refuse(to, &error))?;
    let (Some(parent), Some(name), Err(_)) = (absolute.parent(), absolute.file_name(), to.symlink_metadata()) else {
        return Err(refuse(to, &"it already exists; choose a new directory"));
    };
    let parent = parent.canonicalize().map_err(|error| refuse(parent, &error))?;
    if parent.starts_with(&old) {
        return Err(refuse(to, &"it is inside the damaged directory; choose a directory outside of it"));
    }
    let work = parent.join(name).with_added_extension("partial");
    if work.exists() {
        return Err(refuse(&work, &"another salvage is running or was interrupted; if none is running, remove it"));
    }
    DirBuilder::new().mode(DIRECTORY_MODE).create(&work).map_err(|error| refuse(&work, &error))?;
    Ok((parent.join(name), WorkDirectory(work)))
}
