//! The verdicts of `nokv doctor`, as text and as JSON.
//! Stores with the same verdict share one finding, so that a large cluster has a short report.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

/// From harmless to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    Skipped,
    Note,
    Warning,
    Failure,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Verdict {
    pub(super) level: Level,
    pub(super) message: String,
    pub(super) remedy: Option<String>,
}

pub(super) fn ok(message: impl Into<String>) -> Verdict {
    Verdict { level: Level::Ok, message: message.into(), remedy: None }
}

pub(super) fn skipped(reason: impl Into<String>) -> Verdict {
    Verdict { level: Level::Skipped, ..ok(reason) }
}

/// Worth knowing, and possibly intended.
pub(super) fn note(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Note, message: message.into(), remedy: Some(remedy.into()) }
}

/// The cluster serves, but is at risk.
pub(super) fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Warning, ..note(message, remedy) }
}

/// Something does not work now.
pub(super) fn failure(message: impl Into<String>, remedy: impl Into<String>) -> Verdict {
    Verdict { level: Level::Failure, ..note(message, remedy) }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    /// Empty if it is about the whole cluster.
    pub(super) store_ids: Vec<u64>,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Findings {
    pub(super) fn add(&mut self, check: &'static str, store: Option<u64>, verdict: Verdict) {
        match self.0.iter_mut().find(|found| found.check == check && found.verdict == verdict) {
            Some(found) => found.store_ids.extend(store),
            None => self.0.push(Finding { check, store_ids: store.into_iter().collect(), verdict }),
        }
    }

    pub(super) fn worst(&self) -> Level {
        self.0.iter().map(|found| found.verdict.level).max().unwrap_or(Level::Ok)
    }

    fn count(&self, level: Level) -> usize {
        self.0.iter().filter(|found| found.verdict.level == level).count()
    }

    pub(super) fn json(&self) -> Value {
        json!({ "failures": self.count(Level::Failure), "warnings": self.count(Level::Warning), "findings": self.0 })
    }

    /// The worst first. Checks that passed are only named, unless `is_verbose`.
    pub(super) fn text(&self, is_verbose: bool) -> String {
        let mut shown: Vec<_> = self.0.iter().filter(|found| is_verbose || found.verdict.level != Level::Ok).collect();
        shown.sort_by_key(|found| std::cmp::Reverse(found.verdict.level));
        let mut text = String::new();
        for Finding { check, store_ids, verdict: Verdict { level, message, remedy } } in &shown {
            let subject = if store_ids.is_empty() { String::new() } else { format!(" on {}", stores(store_ids)) };
            let level = format!("{level:?}").to_lowercase();
            text.push_str(&format!("{level}: {check}{subject}: {}\n", printable(message)));
            text.extend(remedy.as_ref().map(|remedy| format!("  remedy: {}\n", printable(remedy))));
        }
        let checks = self.0.iter().map(|found| found.check);
        let passed: BTreeSet<_> = checks.filter(|check| shown.iter().all(|found| found.check != *check)).collect();
        if !passed.is_empty() {
            text.push_str(&format!("passed: {}\n", Vec::from_iter(passed).join(", ")));
        }
        let count = |level, noun| counted(self.count(level) as u64, noun);
        text + &format!("{}, {}\n", count(Level::Failure, "failure"), count(Level::Warning, "warning"))
    }
}

/// Names come from users, and must not control the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { it.escape_default().to_string() } else { it.to_string() }).collect()
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// "store 2" or "stores 2, 3".
pub(super) fn stores(ids: &[u64]) -> String {
    let listed: Vec<_> = ids.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "store" } else { "stores" }, listed.join(", "))
}

/// A duration in the largest unit of which it has at least two.
pub(super) fn duration(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms >= 2 * size).unwrap_or((1, "ms"));
    format!("{} {unit}", ms.saturating_add(size / 2) / size)
}
