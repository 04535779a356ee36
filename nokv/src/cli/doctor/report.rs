//! The findings of `nokv doctor` as text and as JSON.
//! JSON has all of them, in the order of the checks.

use std::collections::BTreeSet;

use nokv_server::doctor::findings::{Finding, Findings, Level, Verdict};
use nokv_server::doctor::words::{counted, printable, stores};
use serde_json::{Value, json};

pub(super) fn json(findings: &Findings) -> Value {
    let [failures, warnings] = [Level::Failure, Level::Warning].map(|level| findings.count(level));
    json!({ "failures": failures, "warnings": warnings, "findings": findings.0 })
}

/// The worst first. Checks that passed are only named, unless `is_verbose`.
pub(super) fn text(findings: &Findings, is_verbose: bool) -> String {
    let mut shown: Vec<_> = findings.0.iter().filter(|found| is_verbose || found.verdict.level != Level::Ok).collect();
    shown.sort_by_key(|found| std::cmp::Reverse(found.verdict.level));
    let mut text = String::new();
    for Finding { check, store_ids, verdict: Verdict { level, message, remedy } } in &shown {
        let subject = if store_ids.is_empty() { String::new() } else { format!(" on {}", stores(store_ids)) };
        let level = format!("{level:?}").to_lowercase();
        text.push_str(&format!("{level}: {check}{subject}: {}\n", printable(message)));
        text.extend(remedy.as_ref().map(|remedy| format!("  remedy: {}\n", printable(remedy))));
    }
    let checks = findings.0.iter().map(|found| found.check.as_str());
    let passed: BTreeSet<_> = checks.filter(|check| shown.iter().all(|found| found.check != *check)).collect();
    if !passed.is_empty() {
        text.push_str(&format!("passed: {}\n", Vec::from_iter(passed).join(", ")));
    }
    let count = |level, noun| counted(findings.count(level) as u64, noun);
    text + &format!("{}, {}\n", count(Level::Failure, "failure"), count(Level::Warning, "warning"))
}

#[cfg(test)]
mod tests {
    use nokv_server::doctor::findings::warning;

    use super::*;

    #[test]
    fn a_name_cannot_forge_a_line() {
        let mut findings = Findings::default();
        findings.add("clock", Some(1), warning("a\nok\u{1b}[2J", "b\n"));
        let expected = "warning: clock on store 1: a\\nok\\u{1b}[2J\n  remedy: b\\n\n0 failures, 1 warning\n";
        assert_eq!(text(&findings, false), expected);
    }
}
