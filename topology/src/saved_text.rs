//! Text in the encodings of editors and shells: in UTF-8, with a byte order mark or without, or in UTF-16, as Windows
//! has it. The same words are the same text, whoever saved them.

/// The byte order mark, which shows the encoding of a text and is no part of it.
const MARK: char = '\u{feff}';

/// Decodes the text of a file or a pipe.
///
/// # Errors
/// It is in an older encoding, or no text at all: [`NotText`] has the position.
pub fn saved_text(bytes: &[u8]) -> Result<String, NotText> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        // Without a mark: no text begins with a character 0, but every second byte of plain letters in UTF-16 is one.
        [first, 0, ..] if *first != 0 => utf_16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => utf_16(bytes, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| NotText {
            line: 1 + bytes.iter().take(error.valid_up_to()).filter(|byte| **byte == b'\n').count(),
            byte: bytes.get(error.valid_up_to()).copied().unwrap_or_default(),
        }),
    }?;
    if let Some(unmarked) = text.strip_prefix(MARK) {
        return Ok(unmarked.to_owned());
    }
    Ok(text)
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let units = bytes.chunks(2).map(|pair| match pair {
        [first, second] => unit([*first, *second]),
        // Cut in the middle of a character: half of a pair, which decodes to nothing.
        _ => 0xd800,
    });
    let mut text = String::with_capacity(bytes.len() / 2);
    for decoded in char::decode_utf16(units) {
        let line = || 1 + text.matches('\n').count();
        text.push(decoded.map_err(|half| NotText { line: line(), byte: half.unpaired_surrogate().to_be_bytes()[0] })?);
    }
    Ok(text)
}

/// Bytes that are no text that can be read for sure. Save it as UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} contains the byte {byte:#04x}, which is not valid UTF-8 or UTF-16; save the file as UTF-8")]
pub struct NotText {
    /// The line, from 1.
    pub line: usize,
    /// The first byte that is none.
    pub byte: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "put größe 1\r\nput 😀 2\n";

    fn in_utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn whoever_saved_it_it_is_the_same_text() {
        let marked = format!("{MARK}{TEXT}");
        let forms = [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            in_utf_16(&marked, u16::to_le_bytes),
            in_utf_16(&marked, u16::to_be_bytes),
            in_utf_16(TEXT, u16::to_le_bytes),
            in_utf_16(TEXT, u16::to_be_bytes),
        ];
        for form in forms {
            assert_eq!(saved_text(&form).as_deref(), Ok(TEXT), "{form:?}");
        }
        assert_eq!(saved_text(b"").as_deref(), Ok(""));
        assert_eq!(saved_text(b"a").as_deref(), Ok("a"));
    }

    #[test]
    fn what_cannot_be_read_for_sure_is_refused_by_line() {
        let latin_1 = [b"put a 1\nput gr".as_slice(), &[0xf6], b"sse 2"].concat();
        assert_eq!(saved_text(&latin_1), Err(NotText { line: 2, byte: 0xf6 }));
        let torn = in_utf_16(&format!("{MARK}a\n\u{10000}"), u16::to_le_bytes);
        assert_eq!(saved_text(&torn[..torn.len() - 1]).map_err(|error| error.line), Err(2));
    }
}
