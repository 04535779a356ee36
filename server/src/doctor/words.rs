//! Counts, sizes and times as people read them.
//! Verdicts, problems and commands share them.

use nokv_percolator::Timestamp;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The form of a verb that agrees with `count`.
pub fn agreeing<'a>(count: u64, singular: &'a str, plural: &'a str) -> &'a str {
    if count == 1 { singular } else { plural }
}

/// "store 2" or "stores 2, 3".
pub fn stores(ids: &[u64]) -> String {
    let listed: Vec<_> = ids.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "store" } else { "stores" }, listed.join(", "))
}

/// A duration in the largest unit of which it has at least two.
pub fn duration(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms >= 2 * size).unwrap_or((1, "ms"));
    format!("{} {unit}", ms.saturating_add(size / 2) / size)
}

/// The date of a timestamp, to the second; empty if it has none.
pub fn date_of(timestamp: u64) -> String {
    let seconds = i64::try_from(Timestamp(timestamp).physical_ms() / 1_000).unwrap_or(i64::MAX);
    let date = OffsetDateTime::from_unix_timestamp(seconds).ok().and_then(|date| date.format(&Rfc3339).ok());
    date.unwrap_or_default()
}

/// Bytes as people read them.
pub fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// Names and errors come from users, and must not control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { it.escape_default().to_string() } else { it.to_string() }).collect()
}
