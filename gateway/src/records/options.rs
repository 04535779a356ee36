//! The options of a load. Query parameters and flags have the same names and values, and are parsed here.
//! Error messages name an option with [`Options::named`]: `--key` on the command line, "the key option" elsewhere.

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
    /// The binary format of `nokv export` and `nokv db export`.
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
    pub(super) decimal_mark: Option<char>,
    /// Whether quotes enclose cells. `None`: they do, unless that is in doubt.
    pub(super) quotes: Option<bool>,
    pub(super) is_map: bool,
    are_flags: bool,
}

impl Options {
    /// The names that [`Self::set`] accepts, besides `decimal`, `quotes` and `map`.
    pub const NAMES: [&str; 9] =
        ["key", "value", "prefix", "ttl", "encoding", "delimiter", "columns", "numbers", "skip"];
    /// The length of [`Self::NAMES`] is part of its released type.
    pub(crate) const LATER_NAMES: [&str; 3] = ["decimal", "quotes", "map"];

    /// The default options for a format and a destination.
    pub fn new(format: Option<Format>, is_for_bucket: bool) -> Self {
        Self { format, is_for_bucket, ..Self::default() }
    }

    /// The same options, which error messages name as command-line flags.
    #[doc(hidden)]
    #[must_use]
    pub fn for_command_line(self) -> Self {
        Self { are_flags: true, ..self }
    }

    /// An option as error messages name it.
    pub(super) fn named(&self, name: &str) -> String {
        if self.are_flags { format!("--{name}") } else { format!("the {name} option") }
    }

    /// Sets an option.
    ///
    /// # Errors
    /// A message that says which values the option accepts.
    pub fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
        let text = String::from_utf8_lossy(value);
        let option = self.named(name);
        let invalid = |expected: &str| format!("invalid value {} for {option}: expected {expected}", shown(&text));
        let list = || text.split(',').map(|name| name.trim().to_owned()).collect();
        match name {
            _ if value.is_empty() => return Err(format!("{option} is empty: specify a value, or omit it")),
            "key" => self.key = Some(text.into_owned()),
            "value" => self.value = Some(text.into_owned()),
            "prefix" => self.prefix = value.to_vec(),
            "ttl" if !self.is_for_bucket => return Err(NO_TTL.to_owned()),
            "ttl" => self.ttl = Some(parse_ttl(&text)?),
            "encoding" => {
                let encoding = parse_encoding(&text);
                self.encoding = Some(encoding.ok_or_else(|| invalid("a name such as utf-8 or windows-1252"))?);
            }
            "delimiter" => {
                let expected = "comma, semicolon, tab, or one ASCII character";
                self.delimiter = Some(parse_delimiter(value).ok_or_else(|| invalid(expected))?);
            }
            "columns" => self.columns = list(),
            "numbers" => self.numbers = list(),
            "skip" => self.skip = text.parse().map_err(|_| invalid("a number of lines"))?,
            "decimal" => match &*text {
                "point" | "." => self.decimal_mark = Some('.'),
                "comma" | "," => self.decimal_mark = Some(','),
                _ => return Err(invalid("point or comma")),
            },
            "quotes" => match &*text {
                "on" | "off" => self.quotes = Some(text == "on"),
                _ => return Err(invalid("on or off")),
            },
            "map" => self.is_map = text.parse().map_err(|_| invalid("true or false"))?,
            _ => return Err(format!("unknown option {}", shown(name))),
        }
        Ok(())
    }

    /// Refuses options that would have no effect on `format`.
    pub(super) fn check_for(&self, format: Format) -> Result<()> {
        let (is_text, is_csv) = (format != Format::Export, format == Format::Csv);
        let is_map = self.is_map && format == Format::Json;
        let options = [
            ("key", self.key.is_some(), is_text && !is_map),
            ("value", self.value.is_some(), is_text && !is_map),
            ("encoding", self.encoding.is_some(), is_text),
            ("delimiter", self.delimiter.is_some(), is_csv),
            ("columns", !self.columns.is_empty(), is_csv),
            ("numbers", !self.numbers.is_empty(), is_csv),
            ("skip", self.skip > 0, is_csv),
            ("decimal", self.decimal_mark.is_some(), is_csv),
            ("quotes", self.quotes.is_some(), is_csv),
            ("map", self.is_map, is_map),
        ];
        if let Some((name, ..)) = options.iter().find(|(_, is_set, applies)| *is_set && !applies) {
            let is_guessed = self.are_flags && self.format.is_none() && format == Format::Json && !is_map;
            let or_csv = if is_guessed { ", or add --format csv if the file is CSV" } else { "" };
            let format = match format {
                Format::Json if is_map => "a JSON map",
                Format::Json => "JSON",
                Format::Csv => "CSV",
                Format::Export => "an export",
            };
            return Err(format!("{} does not apply to {format}: omit it{or_csv}", self.named(name)).into());
        }
        let [decimal, numbers, key, value] = ["decimal", "numbers", "key", "value"].map(|name| self.named(name));
        if self.decimal_mark.is_some() && self.numbers.is_empty() {
            return Err(format!("{decimal} applies to the columns of {numbers}: name them").into());
        }
        if !self.numbers.is_empty() && (self.key.is_none() || self.value.is_some()) {
            return Err(format!("{numbers} applies to whole rows: use it with {key}, and without {value}").into());
        }
        Ok(())
    }
}

pub(super) const NO_TTL: &str =
    "a time to live is not supported for plain keys: load the file into a bucket or a space";

/// An encoding by its name on the web, in Python or in R.
fn parse_encoding(name: &str) -> Option<&'static Encoding> {
    let joined = name.to_ascii_lowercase().replace(['-', '_', ' '], "");
    let alias = match joined.as_str() {
        "utf8sig" | "utf8bom" => "utf-8",
        "utf16" | "utf16le" | "ucs2le" => "utf-16le",
        "utf16be" => "utf-16be",
        "latin9" => "iso-8859-15",
        "macroman" => "macintosh",
        "cp932" => "shift_jis",
        "cp936" => "gbk",
        "cp949" => "euc-kr",
        "cp950" => "big5",
        joined => joined,
    };
    [name, &name.replace('_', "-"), alias].iter().find_map(|name| Encoding::for_label_no_replacement(name.as_bytes()))
}

pub(super) fn parse_delimiter(text: &[u8]) -> Option<u8> {
    match text {
        b"comma" => Some(b','),
        b"semicolon" => Some(b';'),
        b"tab" | b"\\t" => Some(b'\t'),
        [byte] if byte.is_ascii() && !b"\"\r\n".contains(byte) => Some(*byte),
        _ => None,
    }
}
