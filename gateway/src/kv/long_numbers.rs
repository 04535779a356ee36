//! Numbers beyond 64 bits in an index. Its entries hold them as doubles, so several numbers share one entry's value.
//! The entries therefore only select candidates, and the digits in the documents decide.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use nokv_spaces::IndexedValue;
use serde_json::value::RawValue;

use super::json_text::from_saved;

/// More than the relative error of a parsed number: `serde_json` may miss the nearest double by a few steps.
const TOLERANCE: f64 = 8.0 * f64::EPSILON;
/// The numbers between these have an entry's value of their own if they are whole, and are doubles otherwise.
const SHORT: (f64, f64) = (i64::MIN as f64 * (1.0 - TOLERANCE), u64::MAX as f64 * (1.0 - TOLERANCE));

/// Advice for a request that is refused because of such numbers.
pub(super) const ADVICE: &str = "store numbers beyond 64 bits as strings";

/// A JSON number with all its digits: `sign` × 0.`digits` × 10^`exponent`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Exact {
    sign: i8,
    exponent: i64,
    /// Without zeros at either end.
    digits: String,
}

impl Exact {
    /// `None` if `text` is not a JSON number.
    pub(super) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str::<f64>(text).ok()?;
        let (sign, text) = text.trim().strip_prefix('-').map_or((1, text.trim()), |text| (-1, text));
        let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let digits = [whole, fraction].concat();
        let digits = digits.trim_start_matches('0');
        if digits.is_empty() {
            return Some(Self::default());
        }
        // An exponent that overflows is negative, or the number would not have been parsed.
        let exponent = exponent.parse().unwrap_or(i64::MIN).saturating_add(digits.len() as i64 - fraction.len() as i64);
        Some(Self { sign, exponent, digits: digits.trim_end_matches('0').to_owned() })
    }

    /// The number at a JSON Pointer.
    pub(super) fn in_document(document: &[u8], path: &str) -> Option<Self> {
        Self::parse(&text_at(document, path)?)
    }
}

/// The JSON text at a JSON Pointer.
pub(super) fn text_at(document: &[u8], path: &str) -> Option<String> {
    let document: Box<RawValue> = from_saved(document).ok()?;
    let found = path.split('/').skip(1).try_fold(&*document, |parent, step| {
        if parent.get().starts_with('[') {
            let elements: Vec<&RawValue> = serde_json::from_str(parent.get()).ok()?;
            return elements.get(step.parse::<usize>().ok()?).copied();
        }
        let mut members: BTreeMap<String, &RawValue> = serde_json::from_str(parent.get()).ok()?;
        members.remove(&step.replace("~1", "/").replace("~0", "~"))
    });
    Some(found?.get().to_owned())
}

impl Ord for Exact {
    fn cmp(&self, other: &Self) -> Ordering {
        let magnitude = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { magnitude.reverse() } else { magnitude })
    }
}

impl PartialOrd for Exact {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// True if an entry's value may stand for several numbers.
pub(super) fn is_long(value: &IndexedValue) -> bool {
    let (least, most) = (IndexedValue::float(SHORT.0), IndexedValue::float(SHORT.1));
    value.first_of_its_kind() == least.first_of_its_kind() && (*value <= least || *value >= most)
}

/// If `text` is a long number: two values between which its entries lie, however it is spelled.
pub(super) fn surroundings(text: &str) -> Option<[IndexedValue; 2]> {
    let number: f64 = serde_json::from_str(text).ok().filter(|number| *number <= SHORT.0 || *number >= SHORT.1)?;
    let margin = number.abs() * TOLERANCE;
    Some([number - margin, number + margin].map(IndexedValue::float))
}
