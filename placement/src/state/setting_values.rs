//! Values of settings as text: what each kind accepts, and how it is shown.
//! What is shown is accepted again, and means the same.

use nokv_proto::values;

use crate::quantity::{Quantity, TIMES, millis_or_bare_seconds};

/// The text of an empty list of labels.
const NO_LABELS: &str = "none";
const LABELS_MAX: usize = 8;
const LABEL_BYTES_MAX: usize = 64;

/// How a stored number is written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unit {
    Count,
    /// Stored in bytes, and written in this unit.
    Bytes(Quantity),
    /// Stored in milliseconds.
    Duration,
    /// Stored in thousandths.
    Percent,
    /// Stored as 0 or 1.
    Boolean,
}

impl Unit {
    pub(super) fn show(self, number: u64) -> String {
        match self {
            Unit::Count => number.to_string(),
            Unit::Bytes(unit) => (number / unit.scale()).to_string(),
            Unit::Duration if number == 0 => "0".to_owned(),
            Unit::Duration => {
                let (unit, ms) = TIMES.into_iter().find(|(_, ms)| number.is_multiple_of(*ms)).unwrap_or(("ms", 1));
                format!("{}{unit}", number / ms)
            }
            Unit::Percent if number.is_multiple_of(10) => (number / 10).to_string(),
            Unit::Percent => format!("{}.{}", number / 10, number % 10),
            Unit::Boolean => (number != 0).to_string(),
        }
    }

    pub(super) fn parse(self, text: &str) -> Option<u64> {
        match self {
            Unit::Count => digits(text),
            Unit::Bytes(unit) => unit.parse(text).ok()?.checked_mul(unit.scale()),
            // The flags of the same names take seconds.
            Unit::Duration => millis_or_bare_seconds(text).ok(),
            Unit::Percent => {
                let text = text.strip_suffix('%').unwrap_or(text);
                let (whole, tenth) = text.split_once('.').unwrap_or((text, "0"));
                digits(whole)?.checked_mul(10)?.checked_add(digits(tenth).filter(|_| tenth.len() == 1)?)
            }
            Unit::Boolean => values::boolean(text).map(u64::from),
        }
    }

    /// What is accepted, for an error message.
    pub(super) fn expected(self, min: u64, max: u64) -> String {
        let (min, max) = (self.show(min), self.show(max));
        match self {
            Unit::Count => format!("a whole number from {min} to {max}"),
            Unit::Bytes(unit) => format!("a whole number from {min} to {max} {}, such as 64 or 1GiB", unit.name()),
            Unit::Duration => format!("a duration from {min} to {max}, such as 90s, 10m, 24h or 7d"),
            Unit::Percent => format!("a percentage from {min} to {max}, with at most one decimal"),
            Unit::Boolean => "true or false".to_owned(),
        }
    }
}

fn digits(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

pub(super) fn show_labels(labels: &[String]) -> String {
    if labels.is_empty() { NO_LABELS.to_owned() } else { labels.join(",") }
}

/// Parses a list of labels; the error says what is expected.
pub(super) fn parse_labels(text: &str) -> Result<Vec<String>, String> {
    if text == NO_LABELS || text.is_empty() {
        return Ok(Vec::new());
    }
    let mut labels: Vec<String> = Vec::new();
    for label in values::list(text) {
        let is_name = (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.contains(|it: char| it == '=' || it.is_control())
            && label != NO_LABELS;
        if !is_name || labels.len() == LABELS_MAX || labels.iter().any(|known| known == label) {
            return Err(format!(
                "{NO_LABELS}, or up to {LABELS_MAX} different label names of at most {LABEL_BYTES_MAX} bytes, such as \
                 zone,host"
            ));
        }
        labels.push(label.to_owned());
    }
    Ok(labels)
}
