//! Decodes the pairs of a bulk load from a stream that arrives in chunks.
//! The stream is either lines of text or an export, whose format is in `nokv_spaces`.

use bytes::{Bytes, BytesMut};
use nokv_spaces::{ExportDecoder, ExportError};

/// What some editors begin UTF-8 with.
const MARK: &[u8] = b"\xef\xbb\xbf";
/// Bytes of a line: JSON writes some bytes as six.
const LINE_BYTES_MAX: usize = 26 << 20;

/// A key and its value.
pub(crate) type Pair = (Bytes, Bytes);
/// Turns a line into a pair; `None` for one that is blank.
pub(crate) type ReadLine = fn(&[u8]) -> Result<Option<Pair>, String>;

/// Decodes pairs in either format.
#[derive(Debug)]
pub(crate) enum PairDecoder {
    Lines(LineDecoder),
    Export(ExportDecoder),
}

impl PairDecoder {
    pub(crate) fn of_lines(read_line: ReadLine) -> Self {
        Self::Lines(LineDecoder { rest: BytesMut::new(), read_line, searched: 0, lines: 0 })
    }

    pub(crate) fn of_export() -> Self {
        Self::Export(ExportDecoder::default())
    }

    /// Adds the next chunk of the stream.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        match self {
            Self::Lines(lines) => lines.rest.extend_from_slice(chunk),
            Self::Export(export) => export.push(chunk),
        }
    }

    /// The next pair; `None` if more input is needed.
    ///
    /// # Errors
    /// A description of the invalid input.
    pub(crate) fn next(&mut self) -> Result<Option<Pair>, String> {
        match self {
            Self::Lines(lines) => lines.next(),
            Self::Export(export) => {
                let pair = export.next_pair().map_err(describe)?;
                Ok(pair.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
            }
        }
    }

    /// Ends the stream, and returns the pair of a last line that has no line break.
    ///
    /// # Errors
    /// If the stream is incomplete.
    pub(crate) fn end(&mut self) -> Result<Option<Pair>, String> {
        match self {
            Self::Lines(lines) => {
                let line = std::mem::take(&mut lines.rest);
                lines.read(&line)
            }
            Self::Export(export) => export.check_complete().map(|()| None).map_err(describe),
        }
    }
}

fn describe(error: ExportError) -> String {
    format!("invalid export: {error}")
}

/// Decodes one pair per line.
#[derive(Debug)]
pub(crate) struct LineDecoder {
    rest: BytesMut,
    read_line: ReadLine,
    /// Bytes of an unfinished line that have no line end.
    searched: usize,
    /// Lines read.
    lines: u64,
}

impl LineDecoder {
    fn next(&mut self) -> Result<Option<Pair>, String> {
        loop {
            let unread = self.rest.get(self.searched..).unwrap_or_default();
            let Some(end) = unread.iter().position(|byte| *byte == b'\n') else {
                self.searched = self.rest.len();
                return match self.searched > LINE_BYTES_MAX {
                    true => Err(format!("line {}: longer than {LINE_BYTES_MAX} bytes", self.lines + 1)),
                    false => Ok(None),
                };
            };
            let line = self.rest.split_to(self.searched + end + 1);
            self.searched = 0;
            if let Some(pair) = self.read(&line)? {
                return Ok(Some(pair));
            }
        }
    }

    /// One line, by its number if something is wrong with it.
    fn read(&mut self, line: &[u8]) -> Result<Option<Pair>, String> {
        self.lines += 1;
        let line = match self.lines {
            1 if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") => {
                return Err("the lines are encoded in UTF-16; save them as UTF-8".to_owned());
            }
            1 => line.strip_prefix(MARK).unwrap_or(line),
            _ => line,
        };
        (self.read_line)(line).map_err(|why| format!("line {}: {why}", self.lines))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(mut decoder: PairDecoder, bytes: &[u8], piece: usize) -> Result<Vec<Pair>, String> {
        let mut pairs = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.push(piece);
            while let Some(pair) = decoder.next()? {
                pairs.push(pair);
            }
        }
        pairs.extend(decoder.end()?);
        Ok(pairs)
    }

    #[test]
    fn lines_end_as_people_save_them() {
        let read_line: ReadLine = |line| {
            let line = line.trim_ascii();
            Ok((!line.is_empty()).then(|| (Bytes::copy_from_slice(line), Bytes::new())))
        };
        for text in ["a\nb\n", "a\r\n\r\nb", "\na\n\n\nb\n\n", "\u{feff}a\r\nb\r\n"] {
            for piece in [1, 3, 100] {
                let keys: Vec<Bytes> = read(PairDecoder::of_lines(read_line), text.as_bytes(), piece)
                    .unwrap()
                    .into_iter()
                    .map(|it| it.0)
                    .collect();
                assert_eq!(keys, ["a", "b"], "{text:?}");
            }
        }
        let bad: ReadLine = |line| if line.starts_with(b"b") { Err("bad".to_owned()) } else { read_line_of_none(line) };
        for text in ["a\n\nb\nc\n", "a\n\nb"] {
            assert_eq!(read(PairDecoder::of_lines(bad), text.as_bytes(), 2), Err("line 3: bad".to_owned()));
        }
        let utf16 = b"\xff\xfea\0\n\0";
        assert!(read(PairDecoder::of_lines(bad), utf16, 2).unwrap_err().contains("save them as UTF-8"));
    }

    fn read_line_of_none(_: &[u8]) -> Result<Option<Pair>, String> {
        Ok(None)
    }
}
