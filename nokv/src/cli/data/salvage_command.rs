//! `nokv db salvage`: prints the report of a salvage.
//! It succeeds if the new directory was written, whatever is missing from it.

use std::path::Path;

use nokv_embedded::{Affected, Finding};
use nokv_topology::KeyText;
use serde_json::{Value, json};

use crate::cli::exit::{Answer, Failure};
use crate::key_view::NAMES_LOST;
use crate::node::salvage::salvage;

const EFFECT: &str = "An affected key may be missing or have an older value, a deleted key may have reappeared, and \
                      transactions that wrote such keys may be incomplete.\n";

pub(super) fn run(from: &Path, to: &Path, json: bool) -> Result<Answer, Failure> {
    let (report, node) = salvage(from, to).map_err(|error| Failure::error(format!("salvage failed: {error}")))?;
    if json {
        let findings: Vec<_> = report.findings.iter().map(finding_json).collect();
        return Ok(Answer::json(&json!({
            "salvaged_to": to.display().to_string(),
            "keys": report.keys,
            "findings": findings,
            "names_lost": report.may_have_lost_names(),
            "store_id": node.map(|node| node.store),
            "access_control": node.map(|node| node.has_access_control),
        })));
    }
    let mut text = format!("{} keys salvaged to {}\n", report.keys, to.display());
    for finding in &report.findings {
        text.push_str(&format!("affected: {}\n  cause: {}\n", describe(&finding.affected), finding.cause));
    }
    if report.findings.is_empty() {
        text.push_str("no loss found\n");
    } else if report.findings.iter().any(|finding| !matches!(finding.affected, Affected::Metadata(_))) {
        text.push_str(EFFECT);
    }
    if report.may_have_lost_names() {
        text.push_str(NAMES_LOST);
    }
    if let Some(node) = node {
        text.push_str(&format!(
            "It is store {} of a new cluster with default settings; access control is {}. Start it with `nokv serve \
             --workdir {}`.\n",
            node.store,
            if node.has_access_control { "enabled" } else { "disabled" },
            to.display()
        ));
    }
    Ok(Answer::ok(text))
}

fn key(bytes: &[u8]) -> KeyText {
    KeyText::from_bytes(bytes)
}

fn describe(affected: &Affected) -> String {
    match affected {
        Affected::LatestWrites => "the keys of recent writes, which were only in a log".to_owned(),
        Affected::Range { is_raw, first, last } => {
            format!("{}keys from {} through {}", if *is_raw { "raw " } else { "" }, key(first), key(last))
        }
        Affected::Key(bytes) => format!("key {}", key(bytes)),
        Affected::Metadata(text) => (*text).to_owned(),
        _ => "any key".to_owned(),
    }
}

fn finding_json(finding: &Finding) -> Value {
    let (kind, bounds) = match &finding.affected {
        Affected::LatestWrites => ("latest_writes", None),
        Affected::Range { is_raw, first, last } => (if *is_raw { "raw_range" } else { "range" }, Some((first, last))),
        Affected::Key(bytes) => ("key", Some((bytes, bytes))),
        Affected::Metadata(_) => ("metadata", None),
        _ => ("any_key", None),
    };
    let (first, last) = bounds.map(|(first, last)| (key(first), key(last))).unzip();
    let (affected, cause) = (describe(&finding.affected), &finding.cause);
    json!({ "kind": kind, "first_key": first, "last_key": last, "affected": affected, "cause": cause })
}
