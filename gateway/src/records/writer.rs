//! Writes an export as CSV, as JSON Lines or in the binary format. [`RecordReader`](super::RecordReader) reads each
//! format back as the same entries, without options.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nokv_spaces::{ExportEncoder, ExportError, Value};

use super::Format;
use super::escaped::{KEY, VALUE, escape, is_invisible};
use super::fields::{CONTENT_TYPE, EXPIRES_AT};

/// An export in progress. Each method appends to `out`.
pub struct ExportWriter {
    encoding: Encoding,
    /// True for a space or a bucket, whose entries may have an expiry time and a content type.
    has_entries: bool,
    keys: u64,
}

enum Encoding {
    Binary(Box<ExportEncoder>),
    Csv,
    JsonLines,
}

impl ExportWriter {
    /// Writes the header. `has_entries` is true for a space or a bucket.
    pub fn begin(format: Format, has_entries: bool, out: &mut Vec<u8>) -> Self {
        let encoding = match format {
            Format::Export if has_entries => Encoding::Binary(ExportEncoder::begin_entries(out).into()),
            Format::Export => Encoding::Binary(ExportEncoder::begin(out).into()),
            Format::Json => Encoding::JsonLines,
            Format::Csv => {
                let more = if has_entries { format!(",{EXPIRES_AT},{CONTENT_TYPE}") } else { String::new() };
                // Without a byte-order mark, Excel reads the file in a legacy encoding.
                out.extend_from_slice(format!("\u{feff}{KEY},{VALUE}{more}\n").as_bytes());
                Encoding::Csv
            }
        };
        Self { encoding, has_entries, keys: 0 }
    }

    /// Writes one key.
    ///
    /// # Errors
    /// The key or the value is too large for the binary format.
    pub fn add(&mut self, key: &[u8], value: &Value, out: &mut Vec<u8>) -> Result<(), ExportError> {
        match &mut self.encoding {
            Encoding::Binary(encoder) if self.has_entries => encoder.add(key, &value.encode(), out)?,
            Encoding::Binary(encoder) => encoder.add(key, &value.payload, out)?,
            Encoding::Csv => out.extend_from_slice(csv_row(key, value, self.has_entries).as_bytes()),
            Encoding::JsonLines => out.extend_from_slice(json_line(key, value).as_bytes()),
        }
        self.keys += 1;
        Ok(())
    }

    /// Completes the export, and returns the number of keys.
    pub fn finish(self, out: &mut Vec<u8>) -> u64 {
        match self.encoding {
            Encoding::Binary(encoder) => return encoder.finish(out),
            // A load rejects empty input, which is what a failed command leaves in a pipe.
            Encoding::JsonLines if self.keys == 0 => out.extend_from_slice(b"[]\n"),
            Encoding::JsonLines | Encoding::Csv => {}
        }
        self.keys
    }

    /// Removes the bytes that can be written before the export is complete from `out`, and returns them. The bytes
    /// end inside a record, so a load rejects an export that has stopped there. A binary export lacks its trailer.
    pub fn take_unfinished(&self, out: &mut Vec<u8>) -> Vec<u8> {
        let mut end = out.len();
        if !matches!(self.encoding, Encoding::Binary(_)) {
            let last_line = out.split_inclusive(|byte| *byte == b'\n').next_back().unwrap_or_default();
            let first = last_line.utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next());
            end -= last_line.len() - first.map_or(0, char::len_utf8);
        }
        let rest = out.split_off(end);
        std::mem::replace(out, rest)
    }
}

fn csv_row(key: &[u8], value: &Value, has_entries: bool) -> String {
    let mut cells = vec![escape(key), escape(&value.payload)];
    if has_entries {
        cells.push(escape(value.ends_at_ms.map(|ms| ms.to_string()).unwrap_or_default().as_bytes()));
        cells.push(escape(value.media_type.as_deref().unwrap_or_default().as_bytes()));
    }
    for cell in cells.iter_mut().filter(|cell| cell.contains([',', '"'])) {
        *cell = format!("\"{}\"", cell.replace('"', "\"\""));
    }
    cells.join(",") + "\n"
}

fn json_line(key: &[u8], value: &Value) -> String {
    let field = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => format!("\"{name}\":{}", json_string(text)),
        Err(_) => format!("\"{name}_base64\":\"{}\"", STANDARD.encode(bytes)),
    };
    let mut fields = vec![field("key", key), field("value", &value.payload)];
    fields.extend(value.ends_at_ms.map(|ms| format!("\"{EXPIRES_AT}\":{ms}")));
    fields.extend(value.media_type.as_ref().map(|text| field(CONTENT_TYPE, text.as_bytes())));
    format!("{{{}}}\n", fields.join(","))
}

/// `serde_json` escapes only ASCII control characters. Terminals and programs that split lines act on others too.
fn json_string(text: &str) -> String {
    let mut string = String::with_capacity(text.len() + 2);
    for character in serde_json::Value::from(text).to_string().chars() {
        match is_invisible(character) {
            true => string.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => string.push(character),
        }
    }
    string
}
