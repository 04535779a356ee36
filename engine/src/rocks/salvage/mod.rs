//! Reads what is left of a damaged database, and changes none of its files. RocksDB does the reading and verifies every
//! checksum, so no damaged record is returned.
//!
//! A scan that fails continues behind the damage. If the cause is a table, the gap is read again without that table:
//! other tables may have older or newer records there.
//!
//! `scratch.rs` is the directory that RocksDB opens instead; `rocks_manifest.rs` edits the manifest there.

mod scratch;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use rocksdb::{DB, DBRawIterator, ReadOptions};

use self::scratch::{Mode, Scratch, disk};
use super::synced::ManifestPrefix;
use crate::marker::{self, Lock};
use crate::rocks_manifest::Manifest;
use crate::watermark::{Location, Marks};
use crate::{Cf, Error, Result};

/// Longest prefix of a key from which the search for the end of a gap starts.
const PREFIX_BYTES_MAX: usize = 256;

/// Something that a damaged database lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The manifest was rebuilt from the files: any record may be missing or outdated.
    Manifest(String),
    /// Writes of a write-ahead log are lost.
    Log(String),
    /// Records in a range are missing or outdated.
    Range {
        /// Their column family.
        cf: Cf,
        /// The first key that may be affected.
        first: Vec<u8>,
        /// No key above this one is affected; empty if there is no such bound.
        last: Vec<u8>,
        /// The error, which names the file if RocksDB knows it.
        cause: String,
    },
}

/// Receives the records of a column family, in no particular order.
type Sink<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

/// The keys from the first, up to and excluding the second.
type Span<'a> = (&'a [u8], Option<&'a [u8]>);

/// A database that is being salvaged.
#[derive(Debug)]
pub struct DamagedDatabase {
    scratch: Scratch,
    opened: Opened,
    losses: Vec<Loss>,
    _lock: Option<Lock>,
}

#[derive(Debug)]
struct Opened {
    db: DB,
    manifest: Manifest,
    /// In the order of their ids.
    families: Vec<String>,
}

impl DamagedDatabase {
    /// Opens `directory`; `is_nested` as for [`RocksEngine::open_nested`](super::RocksEngine::open_nested). The
    /// directory `scratch` is created, and the caller removes it.
    ///
    /// # Errors
    /// [`Error::InUse`]; [`Error::Disk`]; [`Error::CorruptFile`] if not even a repair can read the files.
    pub fn open(directory: &Path, is_nested: bool, scratch: &Path) -> Result<Self> {
        let location = if is_nested { Location::nested(directory) } else { Location::of(directory) }?;
        let lock = match marker::lock(&location.directory, true) {
            Ok(None) => return Err(Error::InUse { path: location.name, reason: "it is open for writing".to_owned() }),
            locked => locked.ok().flatten(),
        };
        let (marks, scratch) = (location.marks()?, Scratch::create(&location.directory, scratch).map_err(disk)?);
        let mut losses = Vec::new();
        let opened = read_manifest(&location.directory, &scratch, marks)
            .and_then(|manifest| Opened::checking_logs(&scratch, manifest, marks, &mut losses));
        let opened = match opened {
            Err(Error::CorruptFile(cause)) => {
                losses.push(Loss::Manifest(cause));
                Opened::new(&scratch, scratch.repair()?, Mode::Tolerant)?
            }
            opened => opened?,
        };
        Ok(Self { scratch, opened, losses, _lock: lock })
    }

    /// Passes every record of `cf` that can be read to `sink`.
    ///
    /// # Errors
    /// Those of `sink`; [`Error::Disk`].
    pub fn read(&mut self, cf: Cf, sink: &mut Sink<'_>) -> Result<()> {
        let mut losses = Vec::new();
        self.read_span(&self.opened, cf, (&[], None), sink, &mut losses)?;
        self.losses.extend(losses);
        Ok(())
    }

    /// After [`Loss::Manifest`], passes the records of imported tables to `sink`. Their column family is unknown.
    ///
    /// # Errors
    /// As [`DamagedDatabase::read`].
    pub fn read_imported(&self, sink: &mut Sink<'_>) -> Result<()> {
        self.scratch.read_imported(sink)
    }

    /// The value of one key, if it can be read. A value between two damaged ones may be found only this way.
    pub fn get(&self, cf: Cf, key: &[u8]) -> Option<Bytes> {
        self.opened.db.get_cf(self.opened.db.cf_handle(cf.name())?, key).ok()?.map(Bytes::from)
    }

    /// The losses that have been found so far.
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    fn read_span(
        &self,
        opened: &Opened,
        cf: Cf,
        span: Span<'_>,
        sink: &mut Sink<'_>,
        losses: &mut Vec<Loss>,
    ) -> Result<()> {
        let (mut start, end) = (span.0.to_vec(), span.1);
        while let Some(mut records) = opened.records(cf, (&start, end)) {
            records.seek_to_first();
            while let Some((key, value)) = records.item() {
                sink(key, value)?;
                start = [key, &[0]].concat();
                records.next();
            }
            let cause = match records.status().map_err(|error| self.scratch.explain(error)) {
                Err(Error::CorruptFile(cause)) => cause,
                status => return status,
            };
            let resume = opened.find_readable(cf, (&start, end));
            // The search may have skipped intact records.
            let mut gap_end = resume.clone().or_else(|| end.map(<[u8]>::to_vec));
            if let Some(mut records) = opened.records(cf, (&start, gap_end.as_deref())) {
                records.seek_to_last();
                while let Some((key, value)) = records.item() {
                    sink(key, value)?;
                    gap_end = Some(key.to_vec());
                    records.prev();
                }
            }
            self.read_gap(opened, (cf, cause), (&start, gap_end.as_deref()), sink, losses)?;
            let Some(resume) = resume else { break };
            start = resume;
        }
        Ok(())
    }

    /// Records the loss, and reads the gap without the table that `cause` names.
    fn read_gap(
        &self,
        opened: &Opened,
        (cf, cause): (Cf, String),
        gap: Span<'_>,
        sink: &mut Sink<'_>,
        losses: &mut Vec<Loss>,
    ) -> Result<()> {
        let (mut first, mut last) = (gap.0.to_vec(), gap.1.unwrap_or_default().to_vec());
        let mut tables = opened.db.live_files().map_err(disk)?.into_iter();
        let table =
            tables.find(|it| it.column_family_name == cf.name() && cause.contains(it.name.trim_start_matches('/')));
        let Some(table) = table else {
            losses.push(Loss::Range { cf, first, last, cause });
            return Ok(());
        };
        first = first.max(table.start_key.unwrap_or_default());
        last = table.end_key.filter(|end| last.is_empty() || *end < last).unwrap_or(last);
        if last.is_empty() || first <= last {
            losses.push(Loss::Range { cf, first, last, cause });
        }
        let number = table.name.trim_start_matches('/').trim_end_matches(".sst").parse().map_err(disk)?;
        let family = opened.families.iter().position(|name| name == cf.name()).unwrap_or_default() as u64;
        let manifest = opened.manifest.without_table(family, table.level.unsigned_abs().into(), number);
        self.read_span(&Opened::new(&self.scratch, manifest, Mode::Tolerant)?, cf, gap, sink, losses)
    }
}

impl Opened {
    fn new(scratch: &Scratch, manifest: Manifest, mode: Mode) -> Result<Self> {
        let (db, families) = scratch.open(&manifest, mode)?;
        Ok(Self { db, manifest, families })
    }

    /// Opens the database, and adds a loss if its write-ahead logs lack writes.
    fn checking_logs(scratch: &Scratch, manifest: Manifest, marks: Marks, losses: &mut Vec<Loss>) -> Result<Self> {
        let [synced, ..] = marks;
        let short = |opened: &Self| {
            let found = opened.db.latest_sequence_number();
            let cause = format!("writes up to number {synced} were synced, but the *.log files end at {found}");
            (found < synced).then_some(cause)
        };
        let cause = match Self::new(scratch, manifest.clone(), Mode::Strict) {
            Ok(opened) if short(&opened).is_none() => return Ok(opened),
            Ok(opened) => short(&opened),
            Err(Error::CorruptFile(cause)) => Some(cause).filter(|it| it.contains(".log") || it.contains("WAL")),
            Err(error) => return Err(error),
        };
        let opened = Self::new(scratch, manifest, Mode::Tolerant)?;
        let damaged = scratch.damaged_log().map(|name| format!("{name} has a damaged record"));
        losses.extend(damaged.or(cause).or_else(|| short(&opened)).map(Loss::Log));
        Ok(opened)
    }

    /// `None` if the database has no such column family, or the span is empty.
    fn records(&self, cf: Cf, (start, end): Span<'_>) -> Option<DBRawIterator<'_>> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.set_iterate_lower_bound(start);
        end.into_iter().for_each(|end| options.set_iterate_upper_bound(end));
        let family = self.db.cf_handle(cf.name()).filter(|_| end.is_none_or(|end| start < end))?;
        Some(self.db.raw_iterator_cf_opt(family, options))
    }

    /// A key in the span, above its start and close to it, at which a scan can begin.
    fn find_readable(&self, cf: Cf, (start, end): Span<'_>) -> Option<Vec<u8>> {
        let is_readable = |key: &[u8]| {
            self.records(cf, (key, end)).is_none_or(|mut records| {
                records.seek_to_first();
                records.status().is_ok()
            })
        };
        let found = (0..=start.len().min(PREFIX_BYTES_MAX)).rev().find_map(|length| {
            let (prefix, rest) = start.split_at(length);
            let key = |byte: &u8| [prefix, &[*byte]].concat();
            let bytes: Vec<u8> = (rest.first().map_or(Some(0), |byte| byte.checked_add(1))?..=u8::MAX).collect();
            let first = is_readable(&key(&u8::MAX)).then(|| bytes.partition_point(|byte| !is_readable(&key(byte))))?;
            bytes.get(first).map(key)
        });
        found.filter(|key| end.is_none_or(|end| key.as_slice() < end))
    }
}

/// The manifest in use, or [`Error::CorruptFile`] if it lacks edits that were synced.
fn read_manifest(directory: &Path, scratch: &Scratch, marks: Marks) -> Result<Manifest> {
    let synced = ManifestPrefix::of(marks);
    let current = ManifestPrefix::current(directory).ok().flatten();
    let current = current.filter(|it| it.number >= synced.number && scratch.names.contains(&it.name()));
    let numbers = scratch.names.iter().filter_map(|name| name.strip_prefix("MANIFEST-")?.parse().ok());
    let number = current.map_or_else(|| numbers.max().unwrap_or(0), |it| it.number).max(synced.number);
    let empty = ManifestPrefix::of([0, number, 0, 0]);
    let (name, path) = (empty.name(), directory.join(empty.name()));
    let bytes = fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Error::CorruptFile("the file MANIFEST-* is missing".to_owned()),
        _ => disk(format!("{}: {error}", path.display())),
    })?;
    let manifest = Manifest::decode(&bytes);
    let is_whole = if number == synced.number {
        File::open(&path).and_then(|file| empty.extended(&file, synced.bytes)).is_ok_and(|found| found == synced)
    } else {
        Manifest::is_intact(&bytes)
    };
    if is_whole { Ok(manifest) } else { Err(Error::CorruptFile(format!("{name} is damaged or out of date"))) }
}
