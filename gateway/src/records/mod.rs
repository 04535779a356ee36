//! Reads the files that users load: NDJSON, JSON arrays, CSV and exports. Pure, and shared by `POST /load`,
//! `nokv load` and `nokv db import`. Also writes the files of `nokv export`.
//!
//! ```text
//!   chunks ─┬─► text, as UTF-8 ─┬─► JSON objects ─┬─► fields ─► Record
//!           │                   └─► CSV rows ─────┘               ▲
//!           └─► export ───────────────────────────────────────────┘
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `options.rs` | what the user says about a file |
//! | `text.rs` | encodings, line numbers, and files that are not text |
//! | `json.rs` | objects, one after another or in an array; the members of a map |
//! | `csv.rs`, `rows.rs` | the delimiter and the header; rows and their quotes |
//! | `writer.rs`, `escaped.rs` | exports in every format; the header and the cells of a CSV export |
//! | `numbers.rs` | numbers in CSV |
//! | `repeats.rs` | counts repeated keys; the only part that may use a file |
//! | `fields.rs` | which fields become the key, the value and the time to live |
//! | `tests.rs`, `model_tests.rs` | examples and errors; random records in every format |
//!
//! # Invariants
//! 1. Records and errors do not depend on how the input is divided into chunks.
//! 2. All records before an error are returned first.
//! 3. Only one chunk and one record are buffered.
//!
//! # Deliberately absent
//! Guessing an encoding, a key column or the type of a cell: a wrong guess would store wrong data without an error.

mod csv;
mod escaped;
mod fields;
mod json;
mod numbers;
mod options;
mod repeats;
mod rows;
mod text;
mod writer;

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use nokv_spaces::{ExportDecoder, ExportError, Type, Value};

use self::csv::CsvReader;
use self::json::JsonReader;
pub use self::options::{Format, Options};
#[doc(hidden)]
pub use self::repeats::{Repeated, Repeats};
use self::text::Text;
#[doc(hidden)]
pub use self::writer::ExportWriter;

/// Maximum size of a record in the file, as UTF-8. JSON writes some bytes of a value as six.
pub(crate) const RECORD_BYTES_MAX: usize = 26 << 20;
/// Maximum number of fields in a record: as many as a spreadsheet has columns.
const FIELDS_MAX: usize = 16_384;
/// What an export of any version begins with.
pub const EXPORT_SIGNATURE: &[u8] = b"nokv export";

type Result<T, E = InvalidFile> = std::result::Result<T, E>;

/// A key-value pair to write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The key, with the prefix.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The time to live.
    pub ttl: Option<Duration>,
    /// True if the value is a whole record, or a JSON value other than a string.
    pub is_json: bool,
}

/// A record, and what only the export of a space or a bucket adds to it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    pub record: Record,
    pub(crate) expires_at_ms: Option<u64>,
    pub(crate) media_type: Option<String>,
}

impl From<Record> for FileEntry {
    fn from(record: Record) -> Self {
        Self { record, expires_at_ms: None, media_type: None }
    }
}

/// Reason why a file cannot be read any further. Correct the file or the options.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidFile {
    message: String,
    is_too_large: bool,
}

impl InvalidFile {
    /// True if a key or a value exceeds its size limit.
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    fn at(self, place: impl Display) -> Self {
        Self { message: format!("{place}: {}", self.message), ..self }
    }
}

impl From<String> for InvalidFile {
    fn from(message: String) -> Self {
        Self { message, is_too_large: false }
    }
}

impl From<&str> for InvalidFile {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl From<ExportError> for InvalidFile {
    fn from(error: ExportError) -> Self {
        format!("invalid export: {error}").into()
    }
}

/// Reads records from a file that arrives in chunks of any size.
#[derive(Debug)]
pub struct RecordReader {
    options: Options,
    state: State,
    has_ended: bool,
}

#[derive(Debug)]
enum State {
    /// Too few bytes to recognize the file.
    Start(Vec<u8>),
    Export(ExportDecoder),
    /// The syntax is known from the first character that is not white space.
    Text(Box<Text>, Option<Syntax>),
}

#[derive(Debug)]
enum Syntax {
    Json(JsonReader),
    Csv(Box<CsvReader>),
}

impl RecordReader {
    /// A reader at the start of a file.
    pub fn new(options: Options) -> Self {
        Self { options, state: State::Start(Vec::new()), has_ended: false }
    }

    /// Adds the next chunk. Call [`Self::next_record`] until it returns `None` before adding another.
    pub fn push(&mut self, chunk: &[u8]) {
        match &mut self.state {
            State::Start(head) => head.extend_from_slice(chunk),
            State::Export(export) => export.push(chunk),
            State::Text(text, _) => text.push(chunk, false),
        }
    }

    /// Marks the end of the file. [`Self::next_record`] then returns the remaining records.
    pub fn end(&mut self) {
        self.has_ended = true;
    }

    /// The next record; `None` if more input is needed or, after [`Self::end`], if the file is complete.
    ///
    /// # Errors
    /// The line and the cause. The reader must not be used afterwards.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        match self.next_entry()? {
            Some(FileEntry { expires_at_ms: Some(_), .. }) => {
                Err("the export has entries that expire: use `nokv load` or POST /load".into())
            }
            entry => Ok(entry.map(|entry| entry.record)),
        }
    }

    /// What the user should know about how the records so far were read.
    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<String> {
        match &self.state {
            State::Text(_, Some(Syntax::Csv(csv))) => csv.warnings(),
            State::Text(_, Some(Syntax::Json(json))) => Vec::from_iter(json.warning.clone()),
            _ => Vec::new(),
        }
    }

    /// Like [`Self::next_record`], with expiry and media type.
    #[doc(hidden)]
    pub fn next_entry(&mut self) -> Result<Option<FileEntry>> {
        match &mut self.state {
            State::Start(head) if head.len() < EXPORT_SIGNATURE.len() && !self.has_ended => Ok(None),
            State::Start(head) => {
                self.state = recognize(head, &self.options)?;
                self.next_entry()
            }
            State::Export(export) => {
                if let Some((key, value)) = export.next_pair()? {
                    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                    return exported(key, value, export.has_entries(), &self.options).map(Some);
                }
                if self.has_ended || export.is_verified() {
                    export.check_complete()?;
                }
                Ok(None)
            }
            State::Text(text, syntax) => {
                if self.has_ended {
                    text.push(&[], true);
                }
                if syntax.is_none() {
                    *syntax = choose_syntax(text, &self.options)?;
                }
                let record = match syntax {
                    Some(Syntax::Json(json)) => json.next(text, &self.options)?,
                    Some(Syntax::Csv(csv)) => csv.next(text, &self.options)?,
                    None => None,
                };
                if record.is_none() {
                    text.check_encoding(&self.options)?;
                }
                Ok(record)
            }
        }
    }
}

/// A pair of an export, whose value `is_encoded` if it is an entry of a space.
fn exported(key: Bytes, value: Bytes, is_encoded: bool, options: &Options) -> Result<FileEntry> {
    let value = if is_encoded { Value::decode(&value) } else { Ok(Value::bytes(value, None)) };
    let Ok(Value { type_: Type::Bytes, ends_at_ms, media_type, payload }) = value else {
        return Err("invalid export: an entry is corrupt".into());
    };
    let record = Record { key, value: payload, ..Record::default() };
    fields::finish(FileEntry { record, expires_at_ms: ends_at_ms, media_type }, options)
}

/// The state for a file that begins with `head`.
fn recognize(head: &[u8], options: &Options) -> Result<State> {
    if options.format.map_or(head.starts_with(EXPORT_SIGNATURE), |format| format == Format::Export) {
        options.check_for(Format::Export)?;
        let mut export = ExportDecoder::accepting_entries();
        export.push(head);
        return Ok(State::Export(export));
    }
    Ok(State::Text(Box::new(Text::begin(head, options.encoding)?), None))
}

fn choose_syntax(text: &mut Text, options: &Options) -> Result<Option<Syntax>> {
    // White space stays unread, because a row of CSV may begin with it.
    let window = text.window();
    let format = match (options.format, window.iter().find(|byte| !byte.is_ascii_whitespace())) {
        (Some(format), _) => format,
        (None, Some(b'{' | b'[')) => Format::Json,
        (None, None) if !text.is_window_final() => return Ok(None),
        (None, _) => Format::Csv,
    };
    options.check_for(format)?;
    Ok(Some(if format == Format::Json { Syntax::Json(JsonReader::default()) } else { Syntax::Csv(Box::default()) }))
}

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;
