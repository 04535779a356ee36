//! The measurements of a suite as a table, and its verdict: the manual lists exactly those operations whose cost
//! grows faster than their result.

use std::fmt;

use crate::Cost;
use crate::manual::{Listed, listed};

/// The multiples of its base size at which an operation is measured.
pub const SCALES: [usize; 2] = [1, 10];

/// What is ten times larger in the second measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Axis {
    /// The keys or elements that exist.
    LiveData,
    /// What is no longer visible: deleted keys, old versions, lock records.
    History,
    /// What the same transaction has read, written or locked before.
    TransactionSize,
}

impl Axis {
    /// Every axis.
    pub const ALL: [Self; 3] = [Self::LiveData, Self::History, Self::TransactionSize];

    /// Its name in the manual.
    pub fn name(self) -> &'static str {
        match self {
            Self::LiveData => "live data",
            Self::History => "history",
            Self::TransactionSize => "transaction size",
        }
    }
}

/// Pairs of measurements. Displays as a Markdown table.
#[derive(Debug, Default)]
pub struct Findings {
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    operation: String,
    axis: Axis,
    case: String,
    small: Cost,
    large: Cost,
}

impl Findings {
    /// Adds the costs of `operation` at both [`SCALES`].
    pub fn record(&mut self, operation: &str, axis: Axis, small: Cost, large: Cost) {
        self.record_case(operation, axis, "", small, large);
    }

    /// As [`Findings::record`], for one of several cases of an axis. An operation grows if it does in any case.
    pub fn record_case(&mut self, operation: &str, axis: Axis, case: &str, small: Cost, large: Cost) {
        self.rows.push(Row { operation: operation.to_owned(), axis, case: case.to_owned(), small, large });
    }

    /// Prints the table, and compares it with the one under `heading` in `manual` (see [`crate::documented`]).
    ///
    /// # Panics
    /// If an operation grows and is not listed, or is listed and was measured not to grow.
    pub fn check(&self, manual: &str, heading: &str) {
        println!("{self}");
        let disagreements = self.disagreements(manual, heading);
        assert!(disagreements.is_empty(), "the manual's {heading:?} disagrees:\n{}", disagreements.join("\n"));
    }

    fn disagreements(&self, manual: &str, heading: &str) -> Vec<String> {
        assert!(!self.rows.is_empty(), "nothing was measured");
        let listed = listed(manual, heading);
        let unlisted = self.rows.iter().filter(|row| row.grows() && !listed.iter().any(|cost| row.is_within(cost)));
        let outdated = listed.iter().filter(|cost| {
            let is_measured = self.rows.iter().any(|row| row.is_within(cost));
            is_measured && !self.rows.iter().any(|row| row.is_within(cost) && row.grows())
        });
        let unlisted = unlisted.map(|row| format!("fix or document: {row}"));
        let outdated = outdated.map(|it| format!("listed, but {} does not grow with {}", it.operation, it.axis.name()));
        unlisted.chain(outdated).collect()
    }
}

impl Row {
    fn grows(&self) -> bool {
        self.large.outgrows(&self.small)
    }

    fn is_within(&self, cost: &Listed<'_>) -> bool {
        self.operation == cost.operation && self.axis == cost.axis && cost.covers(&self.case)
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| operation | ten times the | items | steps | bytes | verdict |")?;
        writeln!(f, "| --- | --- | --- | --- | --- | --- |")?;
        self.rows.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, axis, case, small, large } = self;
        write!(f, "| {operation} | {}{}{case} ", axis.name(), if case.is_empty() { "" } else { ": " })?;
        for (small, large) in [(small.items, large.items), (small.steps, large.steps), (small.bytes, large.bytes)] {
            write!(f, "| {small} -> {large} ")?;
        }
        write!(f, "| {} |", if self.grows() { "grows" } else { "ok" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANUAL: &str = "## Cost\n\nText.\n\n| operation | grows with | why |\n| --- | --- | --- |\n\
                          | `count`, `size`, `other` | live data, history (deleted keys) | It scans. |\n";

    #[test]
    fn the_manual_lists_what_grows_and_nothing_else() {
        let steps = |steps| Cost { steps, ..Cost::default() };
        let mut findings = Findings::default();
        findings.record_case("count", Axis::History, "old versions", steps(100), steps(100));
        findings.record_case("count", Axis::History, "deleted keys", steps(100), steps(1000));
        findings.record("get", Axis::LiveData, steps(3), steps(4));
        findings.check(MANUAL, "## Cost");

        findings.record("get", Axis::History, steps(100), steps(1000));
        findings.record_case("count", Axis::History, "locks", steps(100), steps(1000));
        findings.record("size", Axis::LiveData, steps(100), steps(100));
        let expected = [
            "fix or document: | get | history | 0 -> 0 | 100 -> 1000 | 0 -> 0 | grows |",
            "fix or document: | count | history: locks | 0 -> 0 | 100 -> 1000 | 0 -> 0 | grows |",
            "listed, but size does not grow with live data",
        ];
        assert_eq!(findings.disagreements(MANUAL, "## Cost"), expected);
    }
}
