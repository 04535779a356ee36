//! The options of a load. Query parameters and flags have the same names and values, and are parsed here.
//! Error messages therefore say "the key option" for both `?key=` and `--key`.

use std::time::Duration;

use encoding_rs::Encoding;

use super::Result;
use super::fields::{parse_ttl, shown};

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// JSON objects, one after another or in an array.
    Json,
    /// Rows with a header.
    Csv,
    /// The binary format of `nokv db export`.
    Export,
}

/// How a file is read. By default its records are key-value pairs for plain keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `None`: recognized by the content.
    pub format: Option<Format>,
    /// True if the records go into a bucket, which has times to live and no reserved keys.
    pub is_for_bucket: bool,
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
    pub(super) prefix: Vec<u8>,
    pub(super) ttl: Option<Duration>,
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) delimiter: Option<u8>,
    pub(super) columns: Vec<String>,
    pub(super) numbers: Vec<String>,
    pub(super) skip: u64,
}

impl Options {
    /// The names that [`Self::set`] accepts.
    pub const NAMES: [&str; 9] =
        ["key", "value", "prefix", "ttl", "encoding", "delimiter", "columns", "numbers", "skip"];

    /// The default options for a format and a destination.
    pub fn new(format: Option<Format>, is_for_bucket: bool) -> Self {
        Self { format, is_for_bucket, ..Self::default() }
    }

    /// Sets an option.
    ///
    /// # Errors
    /// A message that says which values the option accepts.
    pub fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
        let text = String::from_utf8_lossy(value);
        let invalid = |expected: &str| format!("invalid {name} option {}: expected {expected}", shown(&text));
        let list = || text.split(',').map(|name| name.trim().to_owned()).collect();
        match name {
            _ if value.is_empty() => return Err(format!("the {name} option is empty: specify a value, or omit it")),
            "key" => self.key = Some(text.into_owned()),
            "value" => self.value = Some(text.into_owned()),
            "prefix" => self.prefix = value.to_vec(),
            "ttl" if !self.is_for_bucket => return Err(NO_TTL.to_owned()),
            "ttl" => self.ttl = Some(parse_ttl(&text)?),
            "encoding" => {
                let encoding = Encoding::for_label_no_replacement(value);
                self.encoding = Some(encoding.ok_or_else(|| invalid("a name such as utf-8 or windows-1252"))?);
            }
            "delimiter" => {
                let expected = "comma, semicolon, tab, or one ASCII character";
                self.delimiter = Some(parse_delimiter(value).ok_or_else(|| invalid(expected))?);
            }
            "columns" => self.columns = list(),
            "numbers" => self.numbers = list(),
            "skip" => self.skip = text.parse().map_err(|_| invalid("a number of lines"))?,
            _ => return Err(format!("unknown option {}", shown(name))),
        }
        Ok(())
    }

    /// Refuses options that would have no effect on `format`.
    pub(super) fn check_for(&self, format: Format) -> Result<()> {
        let (is_text, is_csv) = (format != Format::Export, format == Format::Csv);
        let options = [
            ("key", self.key.is_some(), is_text),
            ("value", self.value.is_some(), is_text),
            ("encoding", self.encoding.is_some(), is_text),
            ("delimiter", self.delimiter.is_some(), is_csv),
            ("columns", !self.columns.is_empty(), is_csv),
            ("numbers", !self.numbers.is_empty(), is_csv),
            ("skip", self.skip > 0, is_csv),
        ];
        if let Some((name, ..)) = options.iter().find(|(_, is_set, applies)| *is_set && !applies) {
            let format = if is_text { "JSON" } else { "an export" };
            return Err(format!("the {name} option does not apply to {format}: omit it").into());
        }
        if !self.numbers.is_empty() && (self.key.is_none() || self.value.is_some()) {
            return Err("the numbers option applies to whole rows: use it with the key option, without value".into());
        }
        Ok(())
    }
}

pub(super) const NO_TTL: &str = "a time to live is not supported for plain keys: load the file into a bucket";

pub(super) fn parse_delimiter(text: &[u8]) -> Option<u8> {
    match text {
        b"comma" => Some(b','),
        b"semicolon" => Some(b';'),
        b"tab" | b"\\t" => Some(b'\t'),
        [byte] if byte.is_ascii() && !b"\"\r\n".contains(byte) => Some(*byte),
        _ => None,
    }
}
