//! The header and the cells of a CSV export. Cells are escaped so that they hold any bytes, and so that a spreadsheet
//! neither runs nor converts them. Only a file with this header is unescaped.
//!
//! | in a cell | meaning |
//! | --- | --- |
//! | `'` at the start | not data: makes a spreadsheet treat the cell as text |
//! | `\\`, `\n`, `\r`, `\t` | backslash, line feed, carriage return, tab |
//! | `\xNN` | one byte |
//! | `\$` at the end | not data: shows that a long cell is complete |
//!
//! White space around a cell and a leading apostrophe are never data, so a program may add or remove them.

use super::Result;
use super::fields::{CONTENT_TYPE, EXPIRES_AT, shown};

/// The names of the key and value columns. Legacy encodings lack the check mark, so its loss shows that the file was
/// saved in an encoding that may have replaced characters of the data too.
pub(super) const KEY: &str = "key (nokv ✓)";
pub(super) const VALUE: &str = "value (nokv ✓)";
const CHECK_MARK: char = '✓';
/// Spreadsheets cut a cell after 32,767 characters.
const LONG_CELL_BYTES: usize = 30_000;
const END: &str = "\\$";
/// Words that spreadsheets convert to booleans in common languages, and that pandas and R read as missing.
const CONVERTED_WORDS: &str =
    "true false wahr falsch vrai faux verdadero verdadeiro vero falso waar onwaar истина ложь na n/a nan null none";

/// True for characters that a terminal or a spreadsheet acts on, hides or replaces.
pub(super) fn is_invisible(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}')
        || matches!(character, '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{ffff}')
}

/// The cell for `bytes`, before CSV quoting.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut cell = String::with_capacity(bytes.len());
    let push_hex = |cell: &mut String, bytes: &[u8]| cell.extend(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' | '\n' | '\r' | '\t' => cell.extend(character.escape_default()),
                '\'' | ' ' if cell.is_empty() => push_hex(&mut cell, &[character as u8]),
                // No row of data may equal the header.
                CHECK_MARK if cell.len() < VALUE.len() && cell.to_ascii_lowercase().ends_with("(nokv ") => {
                    push_hex(&mut cell, CHECK_MARK.encode_utf8(&mut [0; 4]).as_bytes());
                }
                // A spreadsheet that splits at semicolons would begin a cell there, which could be a formula.
                _ if character == ';' || is_invisible(character) => {
                    push_hex(&mut cell, character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => cell.push(character),
            }
        }
        push_hex(&mut cell, chunk.invalid());
    }
    if cell.ends_with(' ') {
        cell.pop();
        push_hex(&mut cell, b" ");
    }
    if needs_apostrophe(&cell) {
        cell.insert(0, '\'');
    }
    if cell.len() >= LONG_CELL_BYTES {
        cell.push_str(END);
    }
    cell
}

/// True if a spreadsheet may run or convert the text.
fn needs_apostrophe(text: &str) -> bool {
    if text.is_empty() || text.starts_with(['{', '[', '/', '_', '\\']) {
        return false;
    }
    // A word before a number may be a month or a currency in some language: MARCH1, Dez-24, CHF 5.
    let after_word = text.trim_start_matches(char::is_alphabetic).trim_start_matches([' ', '-', '/', '.', ',', '$']);
    let lowercase = text.to_lowercase();
    !text.starts_with(char::is_alphabetic)
        || after_word.starts_with(char::is_numeric)
        || CONVERTED_WORDS.split(' ').any(|word| word == lowercase)
}

/// The bytes of a cell.
pub(super) fn unescape(cell: &str) -> Result<Vec<u8>> {
    let cell = cell.trim();
    let is_boolean = ["true", "false"].iter().any(|word| cell.eq_ignore_ascii_case(word));
    if is_boolean || cell.starts_with(|first: char| first.is_ascii_digit() || "=+-@#".contains(first)) {
        let advice = "if the cell is correct, begin it with an apostrophe (type two in a spreadsheet)";
        let cell = shown(cell);
        return Err(format!("{cell} has no leading apostrophe, so a spreadsheet may have changed it; {advice}").into());
    }
    let (mut rest, mut bytes) = (cell.strip_prefix('\'').unwrap_or(cell), Vec::with_capacity(cell.len()));
    while let Some(at) = rest.find('\\') {
        let (text, sequence) = rest.split_at(at);
        bytes.extend_from_slice(text.as_bytes());
        if sequence == END {
            return Ok(bytes);
        }
        let advice = r"write a backslash as \\, and a byte as \x and two hexadecimal digits";
        let invalid = || format!("invalid escape sequence at {}; {advice}", shown(sequence));
        let (byte, length) = escaped_byte(sequence.as_bytes()).ok_or_else(invalid)?;
        bytes.push(byte);
        rest = sequence.split_at(length).1;
    }
    if cell.len() >= LONG_CELL_BYTES {
        let advice = "spreadsheets cut cells after 32,767 characters, so load the original file";
        return Err(format!("a cell of {} bytes does not end with {END}; {advice}", cell.len()).into());
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes)
}

/// The byte of the escape sequence at the start of `text`, and the length of the sequence.
fn escaped_byte(text: &[u8]) -> Option<(u8, usize)> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    match *text {
        [_, b'\\', ..] => Some((b'\\', 2)),
        [_, b'n', ..] => Some((b'\n', 2)),
        [_, b'r', ..] => Some((b'\r', 2)),
        [_, b't', ..] => Some((b'\t', 2)),
        [_, b'x', high, low, ..] => Some((u8::try_from(digit(high)? * 16 + digit(low)?).ok()?, 4)),
        _ => None,
    }
}

/// True if `row` is the header of an export, even a damaged header.
pub(super) fn is_header(row: &[String]) -> bool {
    let begins_with =
        |name: &str, start: &str| name.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start));
    row.iter().map(|name| name.trim()).any(|name| begins_with(name, "key (nokv ") || begins_with(name, "value (nokv "))
}

/// The names of an export's columns as fields of a pair.
pub(super) fn field_names(header: &[String]) -> Result<Vec<String>> {
    if !header.iter().any(|name| name.contains(CHECK_MARK)) {
        let advice = "the data may have lost characters too, so save the original file as UTF-8 (Excel: \"CSV UTF-8\")";
        return Err(format!("the header has lost its {CHECK_MARK} in a change of encoding; {advice}").into());
    }
    let field = |name: &String| match name.trim().to_lowercase().as_str() {
        KEY => Ok("key".to_owned()),
        VALUE => Ok("value".to_owned()),
        known @ ("" | EXPIRES_AT | CONTENT_TYPE) => Ok(known.to_owned()),
        _ => Err(format!("unexpected column {} in an export; remove the column, or restore its name", shown(name))),
    };
    let names = header.iter().map(field).collect::<Result<Vec<_>, String>>()?;
    match [("key", KEY), ("value", VALUE)].iter().find(|(field, _)| !names.iter().any(|name| name == field)) {
        Some((_, column)) => Err(format!("the export has no column {column:?}; restore the column").into()),
        None => Ok(names),
    }
}
