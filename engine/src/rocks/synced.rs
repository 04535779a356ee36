//! What a database's watermark says: the sequence number of the last synced write, and the manifest as far as it is
//! known to be on disk. RocksDB itself accepts a write-ahead log or a manifest that ends early.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use rocksdb::DB;

use super::engine::Shared;
use super::manifest_size::synced_manifest_size;
use crate::raft_keys::UNUSED_KEY;
use crate::watermark::Marks;
use crate::{Cf, Error, Result, WriteBatch};

/// The beginning of a manifest. Manifests are only appended to, and each has a higher number than the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ManifestPrefix {
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// CRC-32 of these bytes.
    checksum: u32,
}

impl ManifestPrefix {
    /// The one in a watermark.
    pub(super) fn of([_, number, bytes, checksum]: Marks) -> Self {
        Self { number, bytes, checksum: checksum as u32 }
    }

    /// The empty beginning of the manifest that `CURRENT` names; `None` if it names none.
    pub(super) fn current(directory: &Path) -> io::Result<Option<Self>> {
        let content = fs::read(directory.join("CURRENT"))?;
        let number = || str::from_utf8(&content).ok()?.strip_prefix("MANIFEST-")?.strip_suffix('\n')?.parse().ok();
        Ok(number().map(|number| Self { number, ..Self::default() }))
    }

    /// The name of its file.
    pub(super) fn name(&self) -> String {
        format!("MANIFEST-{:06}", self.number)
    }

    /// This prefix and up to `bytes_max` of what follows it in `file`.
    pub(super) fn extended(mut self, mut file: &File, bytes_max: u64) -> io::Result<Self> {
        file.seek(SeekFrom::Start(self.bytes))?;
        let (mut rest, mut buffer) = (file.take(bytes_max), vec![0; 64 << 10]);
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        loop {
            let read = rest.read(&mut buffer)?;
            if read == 0 {
                return Ok(Self { checksum: hasher.finalize(), ..self });
            }
            hasher.update(buffer.get(..read).unwrap_or_default());
            self.bytes += read as u64;
        }
    }

    /// A watermark with this prefix.
    pub(super) fn marks(&self, sequence: u64) -> Marks {
        [sequence, self.number, self.bytes, self.checksum.into()]
    }
}

impl Shared {
    /// Records that all writes up to `sequence` are on disk.
    pub(super) fn note_sequence(&self, sequence: u64) {
        self.watermark.raise(|[noted, ..]| *noted = sequence.max(*noted));
    }

    /// Records that tables were ingested: no write-ahead log has them, so the manifest is their only record.
    ///
    /// # Errors
    /// [`Error::Disk`]; the engine then accepts no further writes.
    pub(super) fn note_ingestion(&self) -> Result<()> {
        // Their sequence number would hide a loss of the log before them, unless the log has a higher one.
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Raft, &UNUSED_KEY);
        self.write(&batch, true)?;
        self.note_manifest().map_err(|error| self.failure.remember(error))
    }

    /// Records the synced part of the manifest, and syncs the watermark.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub(super) fn note_manifest(&self) -> Result<()> {
        if !self.watermark.is_kept() {
            return Ok(());
        }
        let disk =
            |error| Error::Disk(format!("the manifest or the watermark in {}: {error}", self.db.path().display()));
        match synced_manifest(&self.db, ManifestPrefix::of(self.watermark.marks())) {
            Ok(prefix) => self.watermark.raise(|marks| {
                let [sequence, ..] = *marks;
                *marks = prefix.max(ManifestPrefix::of(*marks)).marks(sequence);
            }),
            // RocksDB has just replaced it by a newer one.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(disk(error)),
        }
        self.watermark.sync().map_err(disk)
    }
}

/// The part of the manifest that RocksDB has synced. `known` is an earlier result.
///
/// Only RocksDB knows that part. If a background sync has failed, the file still appears to contain the lost bytes,
/// and a second sync succeeds without writing those bytes.
fn synced_manifest(db: &DB, known: ManifestPrefix) -> io::Result<ManifestPrefix> {
    // An earlier result is still a valid lower bound.
    let Some((number, bytes)) = synced_manifest_size(db) else { return Ok(known) };
    let prefix = if number == known.number { known } else { ManifestPrefix { number, ..ManifestPrefix::default() } };
    prefix.extended(&File::open(db.path().join(prefix.name()))?, bytes.saturating_sub(prefix.bytes))
}
