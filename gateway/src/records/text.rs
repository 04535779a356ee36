//! The text of a file, converted to UTF-8, and the position in it.
//! Bytes that are invalid in the encoding end the text; the error is reported once everything before them is read.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::{EXPORT_SIGNATURE, Options, Result};

/// Bytes at the start of a file from which its format and its delimiter are recognized.
const WINDOW_BYTES: usize = 64 << 10;
/// Files that are not text, by their first bytes.
const SIGNATURES: [(&[u8], &str); 8] = [
    (b"PAR1\x15", "the input is a Parquet file: save it as CSV or as JSON lines"),
    (b"ARROW1\0", "the input is a Feather or Arrow file: save it as CSV or as JSON lines"),
    (b"PK\x03\x04", "the input is a spreadsheet (.xlsx, .ods) or a ZIP archive: save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "the input is a spreadsheet (.xls): save it as CSV"),
    (b"\x1f\x8b", "the input is compressed with gzip: decompress it first"),
    (b"\x28\xb5\x2f\xfd", "the input is compressed with zstd: decompress it first"),
    (b"\xff\xfe\0\0", "the input is encoded in UTF-32: save it as UTF-8"),
    (EXPORT_SIGNATURE, "the input is an export, but was declared as JSON or CSV"),
];

/// A place in the text. Lines end with LF, CRLF or CR.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// From 1.
    pub(super) line: u64,
    /// Bytes of the line before this place.
    pub(super) column: usize,
    follows_cr: bool,
}

impl Position {
    pub(super) fn after(mut self, bytes: &[u8]) -> Self {
        for byte in bytes {
            match byte {
                b'\n' if self.follows_cr => {}
                b'\n' | b'\r' => (self.line, self.column) = (self.line + 1, 0),
                _ => self.column += 1,
            }
            self.follows_cr = *byte == b'\r';
        }
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Complete,
    Malformed,
}

pub(super) struct Text {
    decoder: Decoder,
    buffer: Vec<u8>,
    /// Bytes at the start of `buffer` that are read.
    consumed: usize,
    /// Of the first unread byte.
    pub(super) position: Position,
    end: Option<End>,
}

impl std::fmt::Debug for Text {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Text").field("position", &self.position).finish_non_exhaustive()
    }
}

impl Text {
    /// The text of a file that begins with `head`. A byte-order mark overrides `encoding`.
    pub(super) fn begin(head: &[u8], encoding: Option<&'static Encoding>) -> Result<Self> {
        if let Some((_, message)) = SIGNATURES.iter().find(|(signature, _)| head.starts_with(signature)) {
            return Err((*message).into());
        }
        let encoding = encoding.unwrap_or(match head {
            [1..=0x7f, 0, _, 0, ..] => UTF_16LE,
            [0, 1..=0x7f, 0, ..] => UTF_16BE,
            _ => UTF_8,
        });
        let position = Position { line: 1, column: 0, follows_cr: false };
        let mut text = Self { decoder: encoding.new_decoder(), buffer: Vec::new(), consumed: 0, position, end: None };
        text.push(head, false);
        Ok(text)
    }

    pub(super) fn push(&mut self, chunk: &[u8], is_last: bool) {
        if self.end.is_some() {
            return;
        }
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        let start = self.buffer.len();
        let room = self.decoder.max_utf8_buffer_length_without_replacement(chunk.len());
        self.buffer.resize(start + room.expect("a chunk in memory is far smaller than usize::MAX"), 0);
        let (_, room) = self.buffer.split_at_mut(start);
        let (result, _, written) = self.decoder.decode_to_utf8_without_replacement(chunk, room, is_last);
        self.buffer.truncate(start + written);
        self.end = match result {
            DecoderResult::InputEmpty => is_last.then_some(End::Complete),
            DecoderResult::Malformed(..) | DecoderResult::OutputFull => Some(End::Malformed),
        };
    }

    pub(super) fn unread(&self) -> &[u8] {
        self.buffer.split_at(self.consumed).1
    }

    /// At most `bytes` of the unread text.
    pub(super) fn unread_up_to(&self, bytes: usize) -> &[u8] {
        self.unread().get(..bytes).unwrap_or(self.unread())
    }

    pub(super) fn window(&self) -> &[u8] {
        self.unread_up_to(WINDOW_BYTES)
    }

    /// True if more input would not change [`Self::window`].
    pub(super) fn is_window_final(&self) -> bool {
        self.end.is_some() || self.unread().len() >= WINDOW_BYTES
    }

    /// True if the unread text reaches to the end of the file.
    pub(super) fn is_complete(&self) -> bool {
        self.end == Some(End::Complete)
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.position = self.position.after(self.unread_up_to(bytes));
        self.consumed += bytes;
    }

    pub(super) fn skip_while(&mut self, is_skipped: impl Fn(&u8) -> bool) {
        self.advance(self.unread().iter().take_while(|byte| is_skipped(byte)).count());
    }

    /// Fails if invalid bytes follow the unread text.
    pub(super) fn check_encoding(&self, options: &Options) -> Result<()> {
        if self.end != Some(End::Malformed) {
            return Ok(());
        }
        let (line, encoding) = (self.position.after(self.unread()).line, self.decoder.encoding().name());
        Err(format!(
            "line {line}: the text is not valid {encoding}; save the file as UTF-8, or name its encoding with {} \
             (Excel's \"CSV\" is windows-1252 in Western Europe and the Americas)",
            options.named("encoding")
        )
        .into())
    }
}
