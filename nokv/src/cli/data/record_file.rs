//! The input of `nokv load` and `nokv db import`: the flags that describe a file, and its records.
//! `nokv_gateway::records` does the reading.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Cursor, ErrorKind, Read};
use std::os::fd::AsFd as _;
use std::path::Path;

use clap::{Args, ValueEnum};
use nokv_gateway::records::{FileEntry, Format, Options, Record, RecordReader, Repeats};
use nokv_proto::errors::{ErrorCode, tag};
use nokv_server::doctor::words::counted;
use nokv_spaces::ExportEncoder;
use nokv_topology::{KeyText, ValueText};
use serde_json::{Map, Value};

use crate::cli::exit::{Answer, Failure};

const CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, Args)]
pub(super) struct FileArgs {
    /// Column or field that holds the key; the whole record becomes the value, as a JSON object [default: the records
    /// are pairs of "key" and "value"]
    #[arg(long, value_name = "NAME")]
    key: Option<String>,
    /// Column or field that holds the value; the others are ignored
    #[arg(long, value_name = "NAME")]
    value: Option<String>,
    /// Prefix to add to every key, as plain text or as hex:6b6579
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<ValueText>,
    /// Format of the file [default: recognized by its content]
    #[arg(long, value_enum)]
    format: Option<FormatArg>,
    /// Encoding of a file without a byte-order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// CSV: comma, semicolon, tab, or one character [default: recognized by the header]
    #[arg(long, value_name = "CHARACTER")]
    delimiter: Option<String>,
    /// CSV: names of the columns of a file that has no header, such as key,value
    #[arg(long, value_name = "NAMES")]
    columns: Option<String>,
    /// CSV: columns to store as JSON numbers instead of strings, such as age,price
    #[arg(long, value_name = "NAMES")]
    numbers: Option<String>,
    /// CSV: number of lines before the header
    #[arg(long, value_name = "LINES")]
    skip: Option<String>,
    /// CSV: decimal mark of --numbers, point or comma; thousands separators are then accepted
    #[arg(long, value_name = "MARK")]
    decimal: Option<String>,
    /// CSV: off if quotes are ordinary text, on if they enclose cells [default: on, unless that is in doubt]
    #[arg(long, value_name = "on|off")]
    quotes: Option<String>,
    /// JSON: each member of an object is a key and its value
    #[arg(long)]
    map: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatArg {
    /// NDJSON, or an array of objects
    #[value(alias = "ndjson", alias = "jsonl")]
    Json,
    /// CSV with any delimiter
    #[value(alias = "tsv")]
    Csv,
    /// The binary format of `nokv export` and `nokv db export`
    Export,
}

impl FileArgs {
    pub(super) fn parse(&self, is_for_bucket: bool) -> Result<Options, Failure> {
        let format = self.format.map(|format| match format {
            FormatArg::Json => Format::Json,
            FormatArg::Csv => Format::Csv,
            FormatArg::Export => Format::Export,
        });
        let mut options = Options::new(format, is_for_bucket).for_command_line();
        let given = [
            ("key", &self.key),
            ("value", &self.value),
            ("encoding", &self.encoding),
            ("delimiter", &self.delimiter),
            ("columns", &self.columns),
            ("numbers", &self.numbers),
            ("skip", &self.skip),
            ("decimal", &self.decimal),
            ("quotes", &self.quotes),
            ("map", &self.map.then(|| "true".to_owned())),
        ];
        for (name, value) in given {
            value.iter().try_for_each(|value| options.set(name, value.as_bytes())).map_err(Failure::usage)?;
        }
        if let Some(prefix) = &self.prefix {
            options.set("prefix", &prefix.clone().into_bytes()).map_err(Failure::usage)?;
        }
        Ok(options)
    }
}

/// Opens a file, or standard input for `-`.
pub(super) fn open(path: &Path) -> Result<File, Failure> {
    let is_stdin = path.as_os_str() == "-";
    let file = if is_stdin { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
    let file = file.and_then(|file| if path.is_dir() { Err(ErrorKind::IsADirectory.into()) } else { Ok(file) });
    file.map_err(|error| Failure::error(format!("{}: {error}", path.display())))
}

/// The failure of a file that was checked before anything was written.
pub(super) fn invalid_input(error: impl Display) -> Failure {
    Failure::error(tag(ErrorCode::InvalidInput, error)).with_advice("nothing was written")
}

/// The records of a file. It must not be used after an error.
pub(super) struct Records<R> {
    /// `None` at the end.
    source: Option<BufReader<R>>,
    reader: RecordReader,
    repeats: Option<Repeats>,
}

impl<R: Read> Records<R> {
    pub(super) fn new(source: R, options: Options) -> Self {
        Self {
            source: Some(BufReader::with_capacity(CHUNK_BYTES, source)),
            reader: RecordReader::new(options),
            repeats: None,
        }
    }

    /// The same, for the pass whose findings are [reported](Self::report).
    pub(super) fn counting_repeats(source: R, options: Options) -> Self {
        Self { repeats: Some(Repeats::with_temporary_file()), ..Self::new(source, options) }
    }

    /// The answer of a command that has written `pairs` of the records, and skipped `expired`.
    pub(super) fn report(self, pairs: u64, expired: u64, json: bool) -> Answer {
        let (repeated, mut notes) = (self.repeats.unwrap_or_default().finish(), self.reader.warnings());
        if repeated.is_lower_bound {
            notes.push("repeated keys that are far apart were not counted: TMPDIR is full or not writable".to_owned());
        }
        if json {
            let mut fields = Map::from_iter([("pairs".to_owned(), Value::from(pairs))]);
            for (name, count) in [("repeated", repeated.records), ("expired", expired)] {
                fields.extend((count > 0).then(|| (name.to_owned(), count.into())));
            }
            fields.extend((!notes.is_empty()).then(|| ("warnings".to_owned(), notes.into())));
            return Answer::json(&fields.into());
        }
        if repeated.records > 0 {
            let example = repeated.example.map(|key| format!(", such as {}", KeyText::from_bytes(key)));
            let (count, example) = (repeated.records, example.unwrap_or_default());
            notes.push(format!("{count} of them overwrote an earlier record of the file with the same key{example}"));
        }
        notes.extend(
            (expired > 0).then(|| format!("{expired} entries have expired since the export, and were skipped")),
        );
        let answer = Answer::ok(format!("{} loaded\n", counted(pairs, "pair")));
        answer.with_notes(notes)
    }

    fn read(&mut self) -> io::Result<Option<FileEntry>> {
        loop {
            let record = self.reader.next_entry().map_err(io::Error::other)?;
            if let (Some(entry), Some(repeats)) = (&record, &mut self.repeats) {
                repeats.add(&entry.record.key);
            }
            let (None, Some(source)) = (&record, &mut self.source) else { return Ok(record) };
            match source.fill_buf() {
                Ok([]) => {
                    self.source = None;
                    self.reader.end();
                }
                Ok(chunk) => {
                    self.reader.push(chunk);
                    source.consume(CHUNK_BYTES);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl<R: Read> Iterator for Records<R> {
    type Item = io::Result<FileEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// The file as an export, which `Db::import` verifies before it writes anything.
pub(super) fn as_export<R: Read>(records: &mut Records<R>) -> impl Read {
    let mut encoded = Vec::new();
    let encoder = Some(ExportEncoder::begin(&mut encoded));
    Converted { records, encoder, encoded: Cursor::new(encoded) }
}

struct Converted<'r, R> {
    records: &'r mut Records<R>,
    /// `None` after the trailer.
    encoder: Option<ExportEncoder>,
    encoded: Cursor<Vec<u8>>,
}

impl<R: Read> Read for Converted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.encoded.fill_buf()?.is_empty() {
            let mut encoded = Vec::new();
            while let Some(encoder) = self.encoder.as_mut().filter(|_| encoded.len() < CHUNK_BYTES) {
                match self.records.read()?.map(|entry| entry.record) {
                    Some(Record { key, value, .. }) => {
                        encoder.add(&key, &value, &mut encoded).map_err(io::Error::other)?
                    }
                    None => drop(self.encoder.take().map(|encoder| encoder.finish(&mut encoded))),
                }
            }
            self.encoded = Cursor::new(encoded);
        }
        self.encoded.read(buffer)
    }
}
