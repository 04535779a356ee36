//! Reads the known costs from a table of the manual. The suites keep no list of their own, so the two cannot differ.
//! A row has names in backticks in its first column, and what their cost grows with in its second:
//! `live data, history (expired entries)`. Parentheses limit an axis to the cases that they name.

use std::collections::BTreeSet;

use crate::Axis;

/// One cost that the manual lists.
#[derive(Debug)]
pub(crate) struct Listed<'m> {
    pub(crate) operation: &'m str,
    pub(crate) axis: Axis,
    /// `None`: all cases.
    cases: Option<&'m str>,
}

impl Listed<'_> {
    pub(crate) fn covers(&self, case: &str) -> bool {
        self.cases.is_none_or(|cases| case.is_empty() || cases.split(", ").any(|listed| listed == case))
    }
}

/// The operations and axes in the first table under `heading`, which is a whole line of `manual`.
///
/// # Panics
/// If the section is missing, or a row names no operation or no axis.
pub fn documented(manual: &str, heading: &str) -> BTreeSet<(String, Axis)> {
    listed(manual, heading).into_iter().map(|listed| (listed.operation.to_owned(), listed.axis)).collect()
}

pub(crate) fn listed<'m>(manual: &'m str, heading: &str) -> Vec<Listed<'m>> {
    let mut lines = manual.lines().skip_while(|line| *line != heading);
    assert!(lines.next().is_some(), "the manual has no heading {heading:?}");
    let section = lines.take_while(|line| !line.starts_with('#'));
    let table = section.skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let mut listed = Vec::new();
    for row in table.skip(2) {
        let before = listed.len();
        let mut cells = row.split('|').skip(1);
        let (names, grows_with) = (cells.next().unwrap_or_default(), cells.next().unwrap_or_default());
        for axis in Axis::ALL {
            let Some((_, behind)) = grows_with.split_once(axis.name()) else { continue };
            let cases = behind.strip_prefix(" (").and_then(|cases| cases.split(')').next());
            listed.extend(names.split('`').skip(1).step_by(2).map(|operation| Listed { operation, axis, cases }));
        }
        assert!(listed.len() > before, "this row names no operation or no axis: {row}");
    }
    listed
}
