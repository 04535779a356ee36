//! Numbers in CSV as spreadsheets, pandas and R write them, turned into JSON. Digits are copied, never rounded.
//! Thousands separators are read only if the decimal mark is named: `1.200` is a different number in each locale.

use serde_json::Number;

use super::fields::shown;

/// What these programs and databases write for a missing number, in any letter case.
const MISSING: [&str; 9] = ["", "null", "none", "na", "nan", "n/a", "#n/a", "<na>", "\\n"];
/// Thousands separators other than the point and the comma.
const SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The JSON text of a cell; `None` if it is not a number.
pub(super) fn as_json(cell: &str, decimal_mark: Option<char>) -> Option<String> {
    if MISSING.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        return Some("null".to_owned());
    }
    let (sign, unsigned) = split_sign(cell);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once(decimal_mark.unwrap_or('.')).unwrap_or((digits, ""));
    let whole = match whole.chars().find(|it| !it.is_ascii_digit()) {
        None if whole.is_empty() && !fraction.is_empty() => "0".to_owned(),
        None => whole.to_owned(),
        Some(separator) => {
            let is_separator = matches!(separator, '.' | ',') || SEPARATORS.contains(&separator);
            let is_valid = decimal_mark.is_some() && is_separator && is_grouped(whole, separator);
            is_valid.then(|| whole.replace(separator, ""))?
        }
    };
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{sign}{whole}{point}{fraction}{exponent}")).filter(|json| json.parse::<Number>().is_ok())
}

/// True if the point of a number may be a thousands separator.
pub(super) fn is_ambiguous(number: &str) -> bool {
    is_grouped(split_sign(number).1, '.')
}

/// A warning if a key looks like what R, pandas or a spreadsheet has made of an id: `NA`, `7.0`, `1.23457E+15`.
pub(super) fn altered_id(cell: &str) -> Option<String> {
    let is_float = cell.ends_with(".0") || cell.contains("e+") || cell.contains("E+");
    let is_altered = cell == "NA" || (is_float && cell.replace(',', ".").parse::<Number>().is_ok());
    let advice = "if it is a missing or reformatted id, save the ids as text";
    is_altered.then(|| format!("the key {} is stored as written; {advice}", shown(cell)))
}

fn split_sign(cell: &str) -> (&str, &str) {
    cell.strip_prefix(['-', '−']).map_or_else(|| ("", cell.strip_prefix('+').unwrap_or(cell)), |rest| ("-", rest))
}

fn is_grouped(text: &str, separator: char) -> bool {
    let Some((first, rest)) = text.split_once(separator) else { return false };
    text.chars().all(|it| it == separator || it.is_ascii_digit())
        && (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && rest.split(separator).all(|group| group.len() == 3)
}
