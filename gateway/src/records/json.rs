//! JSON objects, one after another (NDJSON, or indented) or as the elements of an array; or the members of a map.
//! This file only finds where each one ends, so that an array need not be in memory; `serde_json` parses it.

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::fields::{Cell, Layout, PAIR_FIELDS, find};
use super::numbers::altered_id;
use super::text::{Position, Text};
use super::{FIELDS_MAX, FileEntry, InvalidFile, Options, RECORD_BYTES_MAX, Result};

#[derive(Debug, Default)]
pub(super) struct JsonReader {
    place: Place,
    /// Elements of the current array or map that are read.
    elements: u64,
    scan: Scan,
    /// About the first key that looks altered.
    pub(super) warning: Option<String>,
}

/// What is expected next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    /// A record or an array of records.
    #[default]
    Top,
    Element,
    /// A comma, or the end of the array.
    AfterElement,
}

/// How far the unread text is scanned.
#[derive(Debug, Default)]
struct Scan {
    bytes: usize,
    depth: usize,
    strings: Strings,
}

/// Tells the bytes of strings from the others.
#[derive(Debug, Default)]
struct Strings {
    is_inside: bool,
    is_escaped: bool,
}

impl Strings {
    /// True if the next byte belongs to a string, quotes included.
    fn contain(&mut self, byte: u8) -> bool {
        let was_inside = self.is_inside;
        self.is_inside ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = was_inside && byte == b'\\' && !self.is_escaped;
        was_inside || self.is_inside
    }
}

impl Scan {
    /// The length of the object or array at the start of `input`, if it ends there.
    fn end(&mut self, input: &[u8]) -> Option<usize> {
        for byte in input.split_at(self.bytes).1 {
            self.bytes += 1;
            match (self.strings.contain(*byte), byte) {
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') => self.depth -= 1,
                // Invalid, and the parser will say so.
                (true, b'\n') => self.depth = 0,
                _ => {}
            }
            if self.depth == 0 {
                return Some(std::mem::take(self).bytes);
            }
        }
        None
    }

    /// The length of the `"name": value` at the start of `input`, if it ends there.
    fn end_of_member(&mut self, input: &[u8]) -> Option<usize> {
        for byte in input.split_at(self.bytes).1 {
            match (self.strings.contain(*byte), byte) {
                (false, b',' | b'}' | b']') if self.depth == 0 => return Some(std::mem::take(self).bytes),
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') => self.depth -= 1,
                _ => {}
            }
            self.bytes += 1;
        }
        None
    }
}

impl JsonReader {
    pub(super) fn next(&mut self, text: &mut Text, options: &Options) -> Result<Option<FileEntry>> {
        self.read(text, options).map_err(|error| match (self.place, text.position.line) {
            (Place::Top, line) => error.at(format_args!("line {line}")),
            (_, line) => error.at(format_args!("line {line}, element {}", self.elements + 1)),
        })
    }

    fn read(&mut self, text: &mut Text, options: &Options) -> Result<Option<FileEntry>> {
        let find = if options.is_map { Self::find_member } else { Self::find_record };
        if self.scan.bytes == 0 && !find(self, text)? {
            return Ok(None);
        }
        let input = text.unread_up_to(RECORD_BYTES_MAX);
        let end = if options.is_map { self.scan.end_of_member(input) } else { self.scan.end(input) };
        let Some(bytes) = end else {
            if input.len() < RECORD_BYTES_MAX && !text.is_complete() {
                return Ok(None);
            }
            return Err(match serde_json::from_slice::<&RawValue>(input) {
                Err(error) if !error.is_eof() && !options.is_map => invalid(&error, input, text.position),
                _ if input.len() < RECORD_BYTES_MAX => "invalid JSON: the input ends inside this record".into(),
                _ => format!("the record is longer than {RECORD_BYTES_MAX} bytes").into(),
            });
        };
        let record = record(input.split_at(bytes).0, text.position, options, &mut self.warning)?;
        text.advance(bytes);
        if self.place == Place::Element {
            (self.place, self.elements) = (Place::AfterElement, self.elements + 1);
        }
        Ok(Some(record))
    }

    /// Advances to the name of a map's next member. False if there is none yet.
    fn find_member(&mut self, text: &mut Text) -> Result<bool> {
        loop {
            text.skip_while(u8::is_ascii_whitespace);
            self.place = match (self.place, text.unread().first()) {
                (Place::Element | Place::AfterElement, None) if text.is_complete() => {
                    return Err("invalid JSON: the input ends inside the map".into());
                }
                (_, None) => return Ok(false),
                (Place::Top, Some(b'{')) => {
                    self.elements = 0;
                    Place::Element
                }
                (Place::Element, Some(b'"')) => return Ok(true),
                (Place::Element, Some(b'}')) if self.elements == 0 => Place::Top,
                (Place::AfterElement, Some(b'}')) => Place::Top,
                (Place::AfterElement, Some(b',')) => Place::Element,
                _ => return Err(r#"expected a JSON map such as {"a":"1","b":"2"}"#.into()),
            };
            text.advance(1);
        }
    }

    /// Advances to the first byte of the next record. False if there is none yet.
    fn find_record(&mut self, text: &mut Text) -> Result<bool> {
        loop {
            text.skip_while(u8::is_ascii_whitespace);
            self.place = match (self.place, text.unread().first()) {
                (Place::Element | Place::AfterElement, None) if text.is_complete() => {
                    return Err("invalid JSON: the input ends inside the array".into());
                }
                (_, None) => return Ok(false),
                (Place::Top | Place::Element, Some(b'{')) => return Ok(true),
                (Place::Top, Some(b'[')) => match text.window().iter().skip(1).find(|it| !it.is_ascii_whitespace()) {
                    None if !text.is_window_final() => return Ok(false),
                    Some(b'"' | b'n') => return Ok(true),
                    _ => {
                        self.elements = 0;
                        Place::Element
                    }
                },
                (Place::Element, Some(b']')) if self.elements == 0 => Place::Top,
                (Place::Element, Some(b']')) => return Err("invalid JSON: trailing comma".into()),
                (Place::AfterElement, Some(b']')) => Place::Top,
                (Place::AfterElement, Some(b',')) => Place::Element,
                (Place::AfterElement, _) => return Err("invalid JSON: expected a comma or the end of the array".into()),
                (_, Some(_)) => return Err(not_an_object(text.unread())),
            };
            text.advance(1);
        }
    }
}

fn not_an_object(input: &[u8]) -> InvalidFile {
    let first = input.utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next()).unwrap_or_default();
    format!("expected a JSON object such as {{\"key\":\"a\",\"value\":\"1\"}}, but found {first:?}").into()
}

fn record(input: &[u8], start: Position, options: &Options, warning: &mut Option<String>) -> Result<FileEntry> {
    let (mut names, mut values) = if options.is_map {
        (vec!["key".to_owned(), "value".to_owned()], member(input, start)?.to_vec())
    } else if input.starts_with(b"[") {
        // Release 0.2 accepts a pair as an array of its four fields.
        let values: [&RawValue; 4] = serde_json::from_slice(input).map_err(|_| not_an_object(input))?;
        (PAIR_FIELDS.iter().take(values.len()).map(|name| (*name).to_owned()).collect(), values.to_vec())
    } else {
        let parsed = serde_json::Deserializer::from_slice(input).deserialize_map(Fields);
        parsed.map_err(|error| invalid(&error, input, start))?
    };
    for path in [&options.key, &options.value].into_iter().flatten() {
        if find(&names, path, "field")?.is_none()
            && let Some(value) = nested(input, path)?
        {
            names.push(path.clone());
            values.push(value);
        }
    }
    let cell = |at: usize| match values.get(at).map_or("null", |value| value.get()) {
        "null" => Ok(Cell::Null),
        string if string.starts_with('"') => serde_json::from_str(string)
            .map(Cell::Text)
            .map_err(|error| format!("invalid JSON string: {}", cause(&error)).into()),
        other => Ok(Cell::Json(String::from_utf8_lossy(&compact(other.as_bytes())).into_owned())),
    };
    let with_advice = |error| match values.iter().any(|value| value.get().starts_with('[')) {
        true => format!("{error}. If the records are in an array, extract it: jq -c '.NAME[]'"),
        false => format!(
            "{error}. If the names of the fields are the keys, use {}; if they are whole columns, write one object \
             per row (pandas: orient=\"records\")",
            options.named("map")
        ),
    };
    let layout = Layout::of(&names, "field", options).map_err(with_advice)?;
    if let Some(doubt) = layout.key().and_then(|at| altered_id(values.get(at)?.get())) {
        warning.get_or_insert_with(|| format!("line {}: {doubt}", start.line));
    }
    layout.record(cell, || Ok(compact(input)), options)
}

/// The name and the value in `"name": value`.
fn member<'j>(input: &'j [u8], start: Position) -> Result<[&'j RawValue; 2]> {
    let mut strings = Strings::default();
    let colon = input.iter().position(|byte| !strings.contain(*byte) && *byte == b':');
    let colon = colon.ok_or("invalid JSON: expected a colon after the name")?;
    let parse = |part: &'j [u8], start| serde_json::from_slice(part).map_err(|error| invalid(&error, part, start));
    let (before, value) = input.split_at(colon + 1);
    Ok([parse(input.split_at(colon).0, start)?, parse(value, start.after(before))?])
}

/// The field of `object` at a path such as `user.id` or `/user/id`.
fn nested<'j>(mut object: &'j [u8], path: &str) -> Result<Option<&'j RawValue>> {
    let mut found = None;
    for step in path.strip_prefix('/').map_or_else(|| path.split('.'), |pointer| pointer.split('/')) {
        let (names, values) = serde_json::Deserializer::from_slice(object).deserialize_map(Fields).unwrap_or_default();
        found = find(&names, step, "field")?.and_then(|at| values.get(at).copied());
        object = found.map_or("", RawValue::get).as_bytes();
    }
    Ok(found)
}

/// Valid JSON without the white space between its tokens. Numbers and the order of fields are kept.
fn compact(json: &[u8]) -> Vec<u8> {
    let mut strings = Strings::default();
    json.iter().copied().filter(|byte| strings.contain(*byte) || !byte.is_ascii_whitespace()).collect()
}

/// A syntax error in `input`, with its position in the file.
fn invalid(error: &serde_json::Error, input: &[u8], start: Position) -> InvalidFile {
    let lines = input.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let offset = (lines.map(<[u8]>::len).sum::<usize>() + error.column()).saturating_sub(1);
    let Position { line, column, .. } = start.after(input.get(..offset).unwrap_or(input));
    let line = if line == start.line { String::new() } else { format!("line {line} ") };
    format!("invalid JSON: {} at {line}column {}", cause(error), column + 1).into()
}

/// The message of `error` without its position.
fn cause(error: &serde_json::Error) -> String {
    let (message, position) = (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    message.strip_suffix(&position).unwrap_or(&message).to_owned()
}

/// Collects the names and the unparsed values of an object.
struct Fields;

impl<'j> Visitor<'j> for Fields {
    type Value = (Vec<String>, Vec<&'j RawValue>);

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut names, mut values) = (Vec::new(), Vec::new());
        while let Some((name, value)) = map.next_entry()? {
            if names.len() == FIELDS_MAX {
                return Err(A::Error::custom(format_args!("more than {FIELDS_MAX} fields")));
            }
            names.push(name);
            values.push(value);
        }
        Ok((names, values))
    }
}
