//! The checks that come before a database is used: the manifest and the write-ahead log reach as far as the watermark
//! says, and every table and blob file is there with its size. They change nothing, and do not read the tables.

use std::fs::{self, File};
use std::io::{self, ErrorKind};

use rocksdb::{DB, Options};

use super::engine::Shared;
use super::error::from_rocks;
use super::synced::ManifestPrefix;
use crate::watermark::{Location, Marks};
use crate::{Cf, Error, Result};

/// Most tables that an error lists by name.
const NAMED_TABLES_MAX: usize = 40;

/// Whether a file is a write-ahead log, which RocksDB names by a number. Other `*.log` files are the operator's.
pub fn is_wal(name: &str) -> bool {
    name.strip_suffix(".log").is_some_and(|number| number.parse::<u64>().is_ok())
}

/// A locked directory, as it was found.
pub(super) struct Inspection<'a> {
    pub(super) location: &'a Location,
    marks: Marks,
    /// Names and sizes, in order.
    files: Vec<(String, u64)>,
}

impl<'a> Inspection<'a> {
    /// Lists the directory and reads its watermark.
    pub(super) fn begin(location: &'a Location) -> Result<Self> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&location.directory).map_err(|error| location.refuse(error))? {
            let entry = entry.map_err(|error| location.refuse(error))?;
            // A link that leads nowhere counts as a missing file.
            if let Ok(metadata) = fs::metadata(entry.path()) {
                files.push((entry.file_name().to_string_lossy().into_owned(), metadata.len()));
            }
        }
        files.sort_unstable();
        Ok(Self { location, marks: location.marks()?, files })
    }

    /// The watermark.
    pub(super) fn marks(&self) -> Marks {
        self.marks
    }

    /// False if the directory is new, its creation was cut short, or nothing was ever written to it.
    pub(super) fn has_data(&self) -> bool {
        let [sequence, ..] = self.marks;
        // RocksDB creates `CURRENT` before the first log.
        let lacks_current = self.size_of("CURRENT").is_none();
        let is_data = |(name, bytes): &(String, u64)| {
            name.ends_with(".sst") || name.ends_with(".blob") || (is_wal(name) && (*bytes > 0 || lacks_current))
        };
        sequence > 0 || self.files.iter().any(is_data)
    }

    /// Checks that `CURRENT` names a manifest that is no older and no shorter than the watermark's.
    pub(super) fn check_manifest(&self) -> Result<()> {
        if !self.has_data() {
            return Ok(());
        }
        let directory = &self.location.directory;
        let failed = |name: &str, error: io::Error| match error.kind() {
            ErrorKind::NotFound => self.damaged(&format!("the file {name} is missing")),
            _ => self.location.refuse(format!("{name}: {error}")),
        };
        let current = ManifestPrefix::current(directory).map_err(|error| failed("CURRENT", error))?;
        let current = current.ok_or_else(|| self.damaged("the file CURRENT does not name a manifest"))?;
        let (name, noted) = (current.name(), ManifestPrefix::of(self.marks));
        if current.number < noted.number {
            return Err(self.damaged(&format!("the file CURRENT names {name}, but {} is newer", noted.name())));
        }
        let file = File::open(directory.join(&name));
        let file = file.map_err(|error| failed(&format!("{name}, which CURRENT names,"), error))?;
        if current.number == noted.number
            && current.extended(&file, noted.bytes).map_err(|error| failed(&name, error))? != noted
        {
            return Err(self.damaged(&format!("{name} does not begin with the {} bytes that were synced", noted.bytes)));
        }
        Ok(())
    }

    /// Checks that the database has no column family that its format lacks.
    pub(super) fn check_lacks_family(&self, cf: Cf) -> Result<()> {
        let families = DB::list_cf(&Options::default(), &self.location.directory).map_err(from_rocks)?;
        if families.iter().any(|name| name == cf.name()) {
            return Err(self.damaged("the file NOKV names an older format than the database has"));
        }
        Ok(())
    }

    /// Checks the database, opened read-only, against the watermark and the directory.
    pub(super) fn check_contents(&self, shared: &Shared) -> Result<()> {
        let ([synced, ..], found) = (self.marks, shared.db.latest_sequence_number());
        if found < synced {
            let logs = self.names(|name| is_wal(name) || name.starts_with("MANIFEST-"));
            return Err(self.damaged(&format!(
                "writes up to number {synced} were synced, but those after {found} cannot be read: one of {logs} is \
                 damaged or out of date, or a *.log file is missing"
            )));
        }
        let tables = shared.db.live_files().map_err(from_rocks)?.into_iter();
        let tables = tables.map(|table| (table.name.trim_start_matches('/').to_owned(), table.size as u64));
        let blobs = shared.blob_files()?.into_iter().map(|blob| (blob.name(), blob.bytes));
        for (name, expected) in tables.chain(blobs) {
            match self.size_of(&name) {
                None => return Err(self.damaged(&format!("the file {name} is missing"))),
                Some(bytes) if bytes != expected => {
                    return Err(self.damaged(&format!("{name} has {bytes} bytes instead of {expected}")));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Adds the files that may be meant to an error of RocksDB's that names no table.
    pub(super) fn name_files(&self, error: Error) -> Error {
        match error {
            Error::CorruptFile(text) if !text.contains(".sst") => {
                let files = self.names(|name| name == "NOKV" || is_wal(name) || name.starts_with("MANIFEST-"));
                // RocksDB blames the manifest for a table whose index or properties it cannot read.
                let is_table = |name: &str| name.ends_with(".sst");
                let are_few = self.files.iter().filter(|(name, _)| is_table(name)).count() <= NAMED_TABLES_MAX;
                let tables = if are_few { self.names(is_table) } else { "*.sst".to_owned() };
                let suspects = [files, tables].join(", ");
                let suspects = suspects.trim_end_matches(", ");
                self.damaged(&format!("{text} (one of {suspects} is damaged, or a *.log file is missing)"))
            }
            other => other,
        }
    }

    fn size_of(&self, name: &str) -> Option<u64> {
        let at = self.files.binary_search_by(|(other, _)| other.as_str().cmp(name)).ok()?;
        self.files.get(at).map(|(_, bytes)| *bytes)
    }

    fn names(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let names = self.files.iter().map(|(name, _)| name.as_str());
        names.filter(|name| is_wanted(name)).collect::<Vec<_>>().join(", ")
    }

    fn damaged(&self, what: &str) -> Error {
        Error::CorruptFile(format!("{}: {what}", self.location.directory.display()))
    }
}
