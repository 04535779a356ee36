//! Turns the fields of a JSON object or of a CSV row into a record.
//! Without the key and value options every field must belong to a pair, so that none is dropped unnoticed.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use nokv_spaces::is_reserved;

use super::options::NO_TTL;
use super::{FileEntry, InvalidFile, Options, Record, Result};
use crate::http::TTL_MAX;

/// The limits of a cluster and of an embedded store.
const KEY_BYTES_MAX: usize = 64 << 10;
const VALUE_BYTES_MAX: usize = 4 << 20;
const CONTENT_TYPE_BYTES_MAX: usize = 255;
/// The fields that the export of a space or a bucket adds. The prefix keeps them apart from the fields of other files.
pub(super) const EXPIRES_AT: &str = "nokv_expires_at_ms";
pub(super) const CONTENT_TYPE: &str = "nokv_content_type";
/// The fields of a pair. The first four are in the order of a pair that is written as a JSON array.
pub(super) const PAIR_FIELDS: [&str; 7] =
    ["key", "key_base64", "value", "value_base64", "ttl", EXPIRES_AT, CONTENT_TYPE];
/// How much of the input an error message quotes.
const SHOWN_CHARS: usize = 40;
const SHOWN_NAMES: usize = 10;

/// The content of a field.
pub(super) enum Cell {
    Null,
    Text(String),
    /// A JSON number, boolean, array or object.
    Json(String),
    /// A cell of a CSV export, unescaped.
    Bytes(Vec<u8>),
}

impl Cell {
    /// The content as text; `None` if it is null or blank.
    fn into_text(self) -> Option<String> {
        let text = match self {
            Self::Null => return None,
            Self::Text(text) | Self::Json(text) => text,
            Self::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        };
        Some(text).filter(|text| !text.trim().is_empty())
    }
}

/// Where the parts of a record are, as indexes of its fields.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// In the order of [`PAIR_FIELDS`].
    fields: [Option<usize>; 7],
    /// True if the value is the whole record.
    is_whole: bool,
    /// True if options name the fields. Others are then ignored, unless they say that a named one is hexadecimal.
    is_named: bool,
}

impl Layout {
    /// The layout of records with these fields. `noun` is what the format calls one. Empty names are ignored.
    pub(super) fn of(names: &[impl AsRef<str>], noun: &str, options: &Options) -> Result<Self> {
        let mut layout = Self { is_whole: options.key.is_some() && options.value.is_none(), ..Self::default() };
        if options.key.is_some() || options.value.is_some() {
            let key = require(names, options.key.as_deref().unwrap_or("key"), noun)?;
            let value = options.value.as_deref().map(|name| require(names, name, noun)).transpose()?;
            let base64_of = |at: usize| {
                let name = names.get(at)?.as_ref();
                names.iter().position(|other| other.as_ref().strip_suffix("_base64") == Some(name))
            };
            layout.fields = [Some(key), base64_of(key), value, value.and_then(base64_of), None, None, None];
            layout.is_named = true;
            return Ok(layout);
        }
        for (field, name) in layout.fields.iter_mut().zip(PAIR_FIELDS) {
            *field = find(names, name, noun)?;
        }
        let mut others = names.iter().map(AsRef::as_ref).enumerate();
        let other = others.find(|(at, name)| !name.is_empty() && !layout.fields.contains(&Some(*at)));
        Err(match (layout.fields, other) {
            ([None, None, ..], _) => {
                format!(
                    "{}; name the {noun} that holds the key with {}",
                    missing(names, "key", noun),
                    options.named("key")
                )
            }
            (_, Some((_, other))) => format!(
                "unexpected {noun} {}: a pair has only key, value and ttl; name the key with {} to store whole \
                 records, or one {noun} to store with {}",
                shown(other),
                options.named("key"),
                options.named("value")
            ),
            ([_, _, None, None, ..], None) => missing(names, "value", noun),
            _ => return Ok(layout),
        }
        .into())
    }

    /// The index of the field with the key as text.
    pub(super) fn key(&self) -> Option<usize> {
        self.fields[0]
    }

    /// The record whose fields `cell` returns. `whole` returns all of them as a JSON object.
    pub(super) fn record(
        &self,
        cell: impl Fn(usize) -> Result<Cell>,
        whole: impl FnOnce() -> Result<Vec<u8>>,
        options: &Options,
    ) -> Result<FileEntry> {
        let [key, key_base64, value, value_base64, ttl, expires_at, content_type] =
            self.fields.map(|at| at.map_or(Ok(Cell::Null), &cell));
        let (key, is_json) = self.part("key", key?, key_base64?)?;
        if is_json && !key.first().is_some_and(|first| *first == b'-' || first.is_ascii_digit()) {
            let advice = "name a nested field as in user.id, or write one object per row (pandas: orient=\"records\")";
            return Err(format!("the key must be a string or a number; {advice}").into());
        }
        let (value, is_json) =
            if self.is_whole { (whole()?.into(), true) } else { self.part("value", value?, value_base64?)? };
        let ttl = ttl?.into_text().map(|text| parse_ttl(text.trim())).transpose()?;
        let expires_at_ms = expires_at?.into_text().map(|text| parse_expiry(text.trim())).transpose()?;
        let record = Record { key, value, ttl, is_json };
        finish(FileEntry { record, expires_at_ms, media_type: content_type?.into_text() }, options)
    }

    /// As [`bytes_of`]. The command line prints bytes that are no text in both fields, as `hex:…` and as base64.
    fn part(&self, what: &str, plain: Cell, base64: Cell) -> Result<(Bytes, bool)> {
        if let (Cell::Text(text), Cell::Text(encoded)) = (&plain, &base64)
            && let (Some(digits), Ok(bytes)) = (text.strip_prefix("hex:"), STANDARD.decode(encoded).map(Bytes::from))
            && digits == format!("{bytes:x}")
        {
            return Ok((bytes, false));
        }
        bytes_of(what, plain, if self.is_named { Cell::Null } else { base64 })
    }
}

/// The bytes of a key or a value, and whether they are JSON.
fn bytes_of(what: &str, plain: Cell, base64: Cell) -> Result<(Bytes, bool)> {
    match (plain, base64) {
        (Cell::Text(text), Cell::Null) => Ok((text.into(), false)),
        (Cell::Bytes(bytes), Cell::Null) => Ok((bytes.into(), false)),
        (Cell::Json(text), Cell::Null) => Ok((text.into(), true)),
        (Cell::Null, Cell::Text(text)) => match STANDARD.decode(text) {
            Ok(bytes) => Ok((bytes.into(), false)),
            Err(error) => Err(format!("{what}_base64: {error}").into()),
        },
        (Cell::Null, Cell::Json(_)) => Err(format!("{what}_base64 must be a string").into()),
        (Cell::Null, Cell::Null) => {
            Err(format!("the {what} is null; fill it in, or remove the record (pandas: fillna, dropna)").into())
        }
        _ => Err(format!("{what} and {what}_base64 are mutually exclusive: omit one").into()),
    }
}

/// Applies the prefix and the default time to live, and refuses what the destination would refuse.
pub(super) fn finish(mut entry: FileEntry, options: &Options) -> Result<FileEntry> {
    let (record, expires) = (&mut entry.record, entry.expires_at_ms.is_some());
    if record.key.is_empty() {
        return Err("the key is empty".into());
    }
    if !options.prefix.is_empty() {
        record.key = [&options.prefix[..], &record.key].concat().into();
    }
    if expires && record.ttl.is_some() {
        return Err(format!("ttl and {EXPIRES_AT} are mutually exclusive: omit one").into());
    }
    record.ttl = record.ttl.or(options.ttl).filter(|_| !expires);
    check_size("content type", entry.media_type.as_ref().map_or(0, String::len), CONTENT_TYPE_BYTES_MAX)?;
    check_size("key", record.key.len(), KEY_BYTES_MAX)?;
    check_value_size(record.value.len())?;
    match options.is_for_bucket {
        false if expires || record.ttl.is_some() => Err(NO_TTL.into()),
        false if is_reserved(&record.key) => Err("keys that begin with FF 4E 4B are reserved: use another key".into()),
        _ => Ok(entry),
    }
}

pub(super) fn check_value_size(bytes: usize) -> Result<()> {
    check_size("value", bytes, VALUE_BYTES_MAX)
}

fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(InvalidFile { message: format!("the {what} exceeds the limit of {bytes_max} bytes"), is_too_large: true })
}

pub(super) fn parse_ttl(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (1..=TTL_MAX).contains(seconds));
    let invalid = || format!("invalid ttl {}: expected a whole number of seconds from 1 to {TTL_MAX}", shown(text));
    seconds.map(Duration::from_secs).ok_or_else(invalid)
}

fn parse_expiry(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("invalid {EXPIRES_AT} {}: expected a Unix time in milliseconds", shown(text)))
}

/// The index of the field `wanted`; in another letter case only if none has exactly this name.
pub(super) fn find(names: &[impl AsRef<str>], wanted: &str, noun: &str) -> Result<Option<usize>> {
    let is_equal = |name: &str| name == wanted;
    let is_similar = |name: &str| match name.is_ascii() {
        true => name.eq_ignore_ascii_case(wanted),
        false => name.to_lowercase() == wanted.to_lowercase(),
    };
    for matches in [&is_equal as &dyn Fn(&str) -> bool, &is_similar] {
        let mut found = names.iter().enumerate().filter(|(_, name)| matches(name.as_ref()));
        match (found.next(), found.next()) {
            (Some((at, _)), None) => return Ok(Some(at)),
            (Some(_), Some(_)) => return Err(format!("duplicate {noun} {}", shown(wanted)).into()),
            (None, _) => {}
        }
    }
    Ok(None)
}

pub(super) fn require(names: &[impl AsRef<str>], wanted: &str, noun: &str) -> Result<usize> {
    find(names, wanted, noun)?.ok_or_else(|| missing(names, wanted, noun).into())
}

fn missing(names: &[impl AsRef<str>], wanted: &str, noun: &str) -> String {
    let found: Vec<_> = names.iter().take(SHOWN_NAMES).map(|name| shown(name.as_ref())).collect();
    let more = if names.len() > SHOWN_NAMES { ", ..." } else { "" };
    format!("{noun} {} not found in [{}{more}]", shown(wanted), found.join(", "))
}

/// The beginning of `text`, quoted.
pub(super) fn shown(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{:?}...", text.split_at(end).0),
        None => format!("{text:?}"),
    }
}
