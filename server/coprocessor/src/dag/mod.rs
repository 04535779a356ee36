//! The part of a query that runs in a store: a scan, selections, and at most one of aggregation, top N and limit.
//! Each row passes through all of them before the next is read.
//!
//! | file | what |
//! | --- | --- |
//! | `compile.rs` | from a message to a [`Dag`] |
//! | `aggregate.rs` | groups and aggregate functions |
//! | `top.rs` | the first rows in an order |
//! | `response.rs` | the encoded response |

mod aggregate;
mod compile;
mod response;
mod top;

use std::ops::ControlFlow;

use aggregate::{Aggregation, Groups};
use response::Response;
use top::{Top, TopRows};

use crate::budget::Budget;
use crate::column::Column;
use crate::diagnostics::Diagnostics;
use crate::error::{Interrupted, Stop};
use crate::expression::Expression;
use crate::row::{Layout, Row};
use crate::source::{Direction, KeyRange, Source, walk};

#[derive(Debug)]
pub(crate) struct Dag {
    layout: Layout,
    columns: Vec<Column>,
    direction: Direction,
    conditions: Vec<Expression>,
    last: Last,
    /// The positions of the response's columns among the scan's, or among the aggregation's.
    outputs: Vec<usize>,
    flags: u64,
}

/// The last executor. A request without one has the largest limit.
#[derive(Debug)]
enum Last {
    Limit(u64),
    Top(Top),
    Aggregation(Aggregation),
}

impl Dag {
    pub fn run<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        budget: &mut Budget<'_>,
    ) -> Result<Vec<u8>, Interrupted<S::Error>> {
        let mut diagnostics = Diagnostics::new(self.flags);
        let mut response = Response::default();
        match &self.last {
            Last::Limit(0) => {}
            &Last::Limit(mut remaining) => self.select(source, ranges, &mut diagnostics, |row, _| {
                response.push(budget, |out, budget| put_row(row, &self.outputs, out, budget))?;
                remaining -= 1;
                Ok(if remaining == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?,
            Last::Top(top) => {
                let mut rows = TopRows::new(top, &self.outputs);
                self.select(source, ranges, &mut diagnostics, |row, diagnostics| {
                    rows.add(row, diagnostics, budget).map(ControlFlow::Continue)
                })?;
                rows.finish(&mut response, budget)?;
            }
            Last::Aggregation(aggregation) => {
                let mut groups = Groups::new(aggregation);
                self.select(source, ranges, &mut diagnostics, |row, diagnostics| {
                    groups.add(row, diagnostics, budget).map(ControlFlow::Continue)
                })?;
                groups.finish(&self.outputs, &mut response, budget)?;
            }
        }
        Ok(response.finish(diagnostics.warnings))
    }

    /// Visits the rows for which every condition is true.
    fn select<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        diagnostics: &mut Diagnostics,
        mut visit: impl FnMut(&Row<'_>, &mut Diagnostics) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Interrupted<S::Error>> {
        walk(source, ranges, self.direction, |key, value| {
            let row = Row::new(self.layout, &self.columns, key, value)?;
            for condition in &self.conditions {
                if condition.truth(&row, diagnostics)? != Some(true) {
                    return Ok(ControlFlow::Continue(()));
                }
            }
            visit(&row, diagnostics)
        })
    }
}

fn put_row(row: &Row<'_>, outputs: &[usize], out: &mut Vec<u8>, budget: &mut Budget<'_>) -> Result<(), Stop> {
    for &position in outputs {
        let datum = row.get(position)?;
        budget.append(out, |out| datum.put_compact(out))?;
    }
    Ok(())
}
