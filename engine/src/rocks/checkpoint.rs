//! Checkpoints: a copy of the database as of one moment, at hardly any cost, since tables are linked and not copied
//! where both directories are on one file system. It is built in a new directory beside its destination, and renamed
//! when it is complete: RocksDB would use `DESTINATION.tmp`, and delete whatever is in there.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::Path;

use rocksdb::checkpoint::Checkpoint;

use super::engine::RocksEngine;
use super::error::from_rocks;
use super::synced::ManifestPrefix;
use crate::watermark::{Location, Watermark};
use crate::{Error, Result, marker};

impl RocksEngine {
    /// Copies the database into `directory`, which must not exist yet. For directories without a server: of a node's,
    /// the raft log would be missing, with what it has and the database does not. A crash in the middle leaves a
    /// directory `.nokv-checkpoint-*` beside it, which may be deleted.
    ///
    /// # Errors
    /// [`Error::Open`] if there is something already; [`Error::Disk`]. This engine goes on.
    pub fn checkpoint(&self, directory: impl AsRef<Path>) -> Result<()> {
        let location = Location::of(directory.as_ref())?;
        // Without a slash at the end, which would follow a symbolic link.
        let destination = location.directory.components().as_path();
        let parent = destination.parent().filter(|_| destination.symlink_metadata().is_err());
        let parent =
            parent.ok_or_else(|| location.refuse("the path already exists; a checkpoint creates its own directory"))?;
        let disk = |error: io::Error| Error::Disk(format!("checkpoint {}: {error}", location.name));
        fs::create_dir_all(parent).map_err(disk)?;
        let staging = parent.join(format!(".nokv-checkpoint-{:016x}", RandomState::new().hash_one(destination)));
        // It fails if the name is taken, so all that is removed below was created here.
        fs::create_dir(&staging).map_err(disk)?;
        let copy = staging.join("copy");
        let made = self.copy_to(&copy, disk).and_then(|()| fs::rename(&copy, destination).map_err(disk));
        let removed = fs::remove_dir_all(&staging).map_err(disk);
        made.and(removed)?;
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(disk)
    }

    fn copy_to(&self, copy: &Path, disk: impl Fn(io::Error) -> Error) -> Result<()> {
        self.shared.write_deferred()?;
        let sequence = self.shared.db.latest_sequence_number();
        let checkpoint = Checkpoint::new(&*self.shared.db).map_err(from_rocks)?;
        checkpoint.create_checkpoint(copy).map_err(from_rocks)?;
        // RocksDB has synced the whole manifest of the copy.
        let empty = ManifestPrefix::current(copy).map_err(&disk)?.unwrap_or_default();
        let file = File::open(copy.join(empty.name())).map_err(&disk)?;
        let manifest = empty.extended(&file, u64::MAX).map_err(&disk)?;
        Watermark::open(&Location::of(copy)?.watermark, manifest.marks(sequence)).sync().map_err(&disk)?;
        marker::copy(self.shared.db.path(), copy).map_err(disk)
    }
}
