//! The verdicts of `nokv doctor`, pure: placement's list of problems, and what only the nodes themselves can show.
//! The command gathers the facts, and prints the findings.
//!
//! | file | what |
//! | --- | --- |
//! | `facts.rs`, `findings.rs` | what goes in, and what comes out |
//! | `machine_checks.rs`, `store_checks.rs`, `data_checks.rs` | verdicts on a machine, on the stores, on their data |
//! | `released.rs` | the list for a leader that has none |
//! | `words.rs` | counts, sizes and times in messages |
//! | `tests.rs` | random sets of faults against the checks that must report them |
//!
//! Invariants: every warning and failure has a remedy; a check that could not run is reported as skipped, never as
//! passed.

mod data_checks;
pub mod facts;
pub mod findings;
pub mod machine_checks;
mod released;
mod store_checks;
#[cfg(test)]
mod tests;
pub mod words;

pub use self::data_checks::AgeLimits;
use self::facts::Facts;
use self::findings::{Finding, Findings, Level};

pub fn judge(facts: &Facts, limits: AgeLimits) -> Findings {
    let mut problems = match facts.placement() {
        Some(placement) if placement.view.has_problem_details => placement.view.problem_details.clone(),
        placement => placement.map(released::problems).unwrap_or_default(),
    };
    // Holds are judged by `limits` instead.
    problems.retain(|problem| problem.check != "safe-point");
    let mut findings = Findings::default();
    problems.iter().for_each(|problem| findings.add(&problem.check, None, problem.clone().into()));
    for (id, node) in facts.nodes() {
        machine_checks::check(&node.report, node.ping.stalled_ms, Some(id), &mut findings);
    }
    store_checks::check(facts, &mut findings);
    data_checks::check(facts, limits, &mut findings);
    let is_listed = |found: &Finding| found.store_ids.is_empty() && problems.iter().any(|it| it.check == found.check);
    findings.0.retain(|found| found.verdict.level > Level::Skipped || !is_listed(found));
    findings
}
