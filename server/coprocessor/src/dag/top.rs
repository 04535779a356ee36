//! `ORDER BY … LIMIT n`: a heap of the best n rows so far. NULL is smallest, and of equal rows the first wins.
//! A row's sort key is one byte string, so a row that does not enter the heap costs one comparison and no allocation.

use std::collections::BinaryHeap;

use super::put_row;
use super::response::Response;
use crate::budget::{Budget, ENTRY_BYTES};
use crate::diagnostics::Diagnostics;
use crate::error::{Error, Stop};
use crate::expression::{Compiler, Expression};
use crate::row::Row;
use crate::tipb;

#[derive(Debug)]
pub(super) struct Top {
    /// Each with whether it is descending.
    order: Vec<(Expression, bool)>,
    limit: u64,
}

impl Top {
    pub fn compile(top: tipb::TopN, compiler: &mut Compiler<'_>) -> Result<Top, Error> {
        let mut order = Vec::new();
        for encoded in top.order_by {
            let item: tipb::ByItem = compiler.decode(encoded)?;
            let expr = item.expr.ok_or(Error::Malformed("a sort key lacks its expression"))?;
            order.push((compiler.compile(expr)?.expression, item.desc));
        }
        Ok(Top { order, limit: top.limit })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: Vec<u8>,
    arrival: u64,
    row: Vec<u8>,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.row.len()
    }
}

pub(super) struct TopRows<'a> {
    top: &'a Top,
    outputs: &'a [usize],
    /// The worst row is on top.
    heap: BinaryHeap<Entry>,
    key: Vec<u8>,
    arrivals: u64,
}

impl<'a> TopRows<'a> {
    pub fn new(top: &'a Top, outputs: &'a [usize]) -> Self {
        TopRows { top, outputs, heap: BinaryHeap::new(), key: Vec::new(), arrivals: 0 }
    }

    pub fn add(&mut self, row: &Row<'_>, diagnostics: &mut Diagnostics, budget: &mut Budget<'_>) -> Result<(), Stop> {
        budget.clear(&mut self.key);
        for (expression, is_descending) in &self.top.order {
            let (datum, start) = (expression.evaluate(row, diagnostics)?, self.key.len());
            budget.append(&mut self.key, |key| datum.put_ordered(key))?;
            if *is_descending {
                self.key.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
            }
        }
        if self.heap.len() as u64 >= self.top.limit {
            if self.heap.peek().is_none_or(|worst| worst.key <= self.key) {
                return Ok(());
            }
            budget.release(self.heap.pop().map_or(0, |worst| worst.bytes()));
        }
        budget.charge(ENTRY_BYTES + self.key.len())?;
        let mut entry = Entry { key: self.key.clone(), arrival: self.arrivals, row: Vec::new() };
        put_row(row, self.outputs, &mut entry.row, budget)?;
        entry.row.shrink_to_fit();
        self.heap.push(entry);
        self.arrivals += 1;
        Ok(())
    }

    pub fn finish(self, response: &mut Response, budget: &mut Budget<'_>) -> Result<(), Stop> {
        for entry in self.heap.into_sorted_vec() {
            response.push(budget, |out, budget| budget.append(out, |out| out.extend_from_slice(&entry.row)))?;
            budget.release(entry.bytes());
        }
        Ok(())
    }
}
