//! A scratch directory that RocksDB opens in place of a damaged one. It has links to the tables, blob files and logs,
//! which are only read, and a manifest of its own.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use rocksdb::{Cache, ColumnFamilyDescriptor, DB, DBRecoveryMode, IteratorMode, Options};

use crate::rocks::inspect::is_wal;
use crate::rocks::{RocksOptions, families};
use crate::rocks_manifest::Manifest;
use crate::{Cf, Error, Result};

const CACHE_BYTES: usize = 8 << 20;
const BLOB_HEADER_BYTES: usize = 30;
const BLOB_FOOTER_BYTES: usize = 32;

/// How the files are opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// As at a start: a missing log or table is an error, and a log ends at its first damaged record.
    Strict,
    /// Damaged records and missing logs are skipped. A table that cannot be opened fails only the reads that need it.
    Tolerant,
}

#[derive(Debug)]
pub(super) struct Scratch {
    directory: PathBuf,
    /// The names in the damaged directory, in order.
    pub(super) names: Vec<String>,
}

pub(super) fn disk(error: impl ToString) -> Error {
    Error::Disk(error.to_string())
}

impl Scratch {
    /// Creates `directory` with links into `damaged`, which is absolute and may be missing.
    pub(super) fn create(damaged: &Path, directory: &Path) -> io::Result<Self> {
        fs::create_dir(directory)?;
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = match fs::read_dir(damaged).and_then(|entries| entries.map(name).collect()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        names.sort();
        for name in names.iter().filter(|name| name.ends_with(".sst") || name.ends_with(".blob") || is_wal(name)) {
            symlink(damaged.join(name), directory.join(name))?;
        }
        Ok(Self { directory: directory.to_owned(), names })
    }

    /// Opens the files read-only, as `manifest` describes them. Also returns the column families, in the order of their
    /// ids.
    pub(super) fn open(&self, manifest: &Manifest, mode: Mode) -> Result<(DB, Vec<String>)> {
        fs::write(self.directory.join("MANIFEST-000001"), manifest.encode()).map_err(disk)?;
        fs::write(self.directory.join("CURRENT"), "MANIFEST-000001\n").map_err(disk)?;
        let mut options = families::database_options(&RocksOptions::default(), true).map_err(disk)?;
        if mode == Mode::Tolerant {
            options = options.get_options_from_string("track_and_verify_wals=false").map_err(disk)?;
            options.set_track_and_verify_wals_in_manifest(false);
            options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        }
        options.create_if_missing(false);
        options.set_paranoid_checks(mode == Mode::Strict);
        let names = DB::list_cf(&options, &self.directory).map_err(|error| self.explain(error))?;
        let cache = Cache::new_lru_cache(CACHE_BYTES);
        let describe = |name: &String| {
            let cf = Cf::ALL.into_iter().find(|cf| cf.name() == name);
            let cf = cf.ok_or_else(|| disk(format!("column family {name} was written by a newer version of NoKV")))?;
            let family = families::family_options(cf, &RocksOptions::default(), &cache);
            let family = family.and_then(|mut it| it.get_options_from_string("force_consistency_checks=false"));
            Ok(ColumnFamilyDescriptor::new(name, family.map_err(disk)?))
        };
        let descriptors = names.iter().map(describe).collect::<Result<Vec<_>>>()?;
        let db = DB::open_cf_descriptors_read_only(&options, &self.directory, descriptors, false);
        Ok((db.map_err(|error| self.explain(error))?, names))
    }

    /// The first write-ahead log that has a damaged record.
    pub(super) fn damaged_log(&self) -> Option<&String> {
        let is_intact = |name: &String| fs::read(self.directory.join(name)).is_ok_and(|log| Manifest::is_intact(&log));
        self.names.iter().find(|name| is_wal(name) && !is_intact(name))
    }

    /// [`Error::CorruptFile`], unless the error is the machine's and another attempt could read more.
    pub(super) fn explain(&self, error: rocksdb::Error) -> Error {
        let text = error.into_string().replace(&format!("{}/", self.directory.display()), "");
        if crate::is_out_of_files(&text) || text.contains("Permission denied") || text.contains("No space left") {
            return Error::Disk(text);
        }
        Error::CorruptFile(text)
    }

    /// Builds a manifest from the tables and logs that can be read. RocksDB moves the links of the others away.
    pub(super) fn repair(&self) -> Result<Manifest> {
        for name in ["CURRENT", "MANIFEST-000001"] {
            // They exist only if an opening was attempted.
            let _ = fs::remove_file(self.directory.join(name));
        }
        self.seed_families()?;
        let options = Options::default().get_options_from_string("force_consistency_checks=false").map_err(disk)?;
        DB::repair(&options, &self.directory).map_err(|error| self.explain(error))?;
        let current = fs::read_to_string(self.directory.join("CURRENT")).map_err(disk)?;
        let mut manifest = Manifest::decode(&fs::read(self.directory.join(current.trim_end())).map_err(disk)?);
        for name in &self.names {
            let Some(number) = name.strip_suffix(".blob").and_then(|number| number.parse().ok()) else { continue };
            if let Some((cf, values, bytes)) = describe_blob_file(&self.directory.join(name)) {
                manifest.add_blob_file((cf as u64, cf.name()), number, values, bytes);
            }
        }
        Ok(manifest)
    }

    /// Reads the imported tables, which a repair sets aside because they do not name their column family.
    pub(super) fn read_imported(&self, sink: &mut super::Sink<'_>) -> Result<()> {
        let tables = self.names.iter().filter(|name| name.ends_with(".sst"));
        for table in tables.map(|name| self.directory.join("lost").join(name)).filter(|table| table.exists()) {
            let directory = self.directory.join("imported");
            let db = DB::open_default(&directory).map_err(disk)?;
            // RocksDB gets a copy. It refuses a table that is damaged or was not imported.
            let copy = directory.join("copy");
            fs::copy(table, &copy).map_err(disk)?;
            let read = db.ingest_external_file(vec![copy]).and_then(|()| {
                let mut pairs = db.iterator(IteratorMode::Start);
                pairs.find_map(|pair| pair.map(|(key, value)| sink(&key, &value).err()).transpose()).transpose()
            });
            match read.map_err(|error| self.explain(error)) {
                Ok(None) | Err(Error::CorruptFile(_)) => drop(db),
                Ok(Some(error)) | Err(error) => return Err(error),
            }
            fs::remove_dir_all(directory).map_err(disk)?;
        }
        Ok(())
    }

    /// A repair finds column families by their tables, and drops the log records of the others. So each gets a table,
    /// which deletes the empty key.
    fn seed_families(&self) -> Result<()> {
        let (seed, mut options) = (self.directory.join("seed"), Options::default());
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        let db = DB::open_cf(&options, &seed, Cf::ALL.map(Cf::name)).map_err(disk)?;
        for family in Cf::ALL.iter().filter_map(|cf| db.cf_handle(cf.name())) {
            db.delete_cf(family, []).and_then(|()| db.flush_cf(family)).map_err(disk)?;
        }
        let number = |name: &String| name.split('.').next()?.parse::<u64>().ok();
        let first = self.names.iter().filter_map(number).max().unwrap_or(0) + 1;
        for (number, table) in (first..).zip(db.live_files().map_err(disk)?) {
            let from = seed.join(table.name.trim_start_matches('/'));
            fs::copy(from, self.directory.join(format!("{number:06}.sst"))).map_err(disk)?;
        }
        Ok(())
    }
}

/// The column family of a blob file, the number of its values, and their bytes.
fn describe_blob_file(path: &Path) -> Option<(Cf, u64, u64)> {
    let (file, mut header, mut footer) = (File::open(path).ok()?, [0; BLOB_HEADER_BYTES], [0; BLOB_FOOTER_BYTES]);
    let footer_at = file.metadata().ok()?.len().checked_sub(BLOB_FOOTER_BYTES as u64)?;
    file.read_exact_at(&mut header, 0).and_then(|()| file.read_exact_at(&mut footer, footer_at)).ok()?;
    // Column families are created in the order of their tags, which therefore are their ids.
    let cf = Cf::from_tag(u8::try_from(header.get(8..)?.try_get_u32_le().ok()?).ok()?)?;
    Some((cf, footer.get(4..)?.try_get_u64_le().ok()?, footer_at.checked_sub(BLOB_HEADER_BYTES as u64)?))
}
