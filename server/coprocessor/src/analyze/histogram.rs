//! A histogram of sorted values whose number is not known in advance. Equal values share a bucket.
//! Buckets begin with room for one row; when there are no more of them, neighbours merge and the room doubles.

use crate::budget::{Budget, ENTRY_BYTES};
use crate::error::Stop;
use crate::tipb::{self, Bucket};

pub(super) struct Histogram {
    /// A bucket's `count` includes the rows of all before it.
    buckets: Vec<Bucket>,
    buckets_max: usize,
    room: i64,
    distinct: i64,
}

impl Histogram {
    pub fn new(buckets_max: usize) -> Self {
        Histogram { buckets: Vec::new(), buckets_max, room: 1, distinct: 0 }
    }

    pub fn add(&mut self, value: &[u8], budget: &mut Budget<'_>) -> Result<(), Stop> {
        if let Some(last) = self.buckets.last_mut().filter(|last| last.upper_bound == value) {
            last.count += 1;
            last.repeats += 1;
            return Ok(());
        }
        self.distinct += 1;
        if !self.has_room() && self.buckets.len() >= self.buckets_max.max(1) {
            self.merge(budget);
        }
        let count = self.buckets.last().map_or(0, |last| last.count) + 1;
        let is_extended = self.has_room() || self.buckets.len() >= self.buckets_max;
        if let Some(last) = self.buckets.last_mut().filter(|_| is_extended) {
            (last.count, last.repeats) = (count, 1);
            return budget.replace(&mut last.upper_bound, value);
        }
        budget.charge(ENTRY_BYTES + 2 * value.len())?;
        self.buckets.push(Bucket { count, lower_bound: value.to_vec(), upper_bound: value.to_vec(), repeats: 1 });
        Ok(())
    }

    pub fn finish(self) -> tipb::Histogram {
        tipb::Histogram { ndv: self.distinct, buckets: self.buckets }
    }

    fn has_room(&self) -> bool {
        match self.buckets.as_slice() {
            [] => false,
            [only] => only.count < self.room,
            [.., previous, last] => last.count - previous.count < self.room,
        }
    }

    fn merge(&mut self, budget: &mut Budget<'_>) {
        let mut buckets = std::mem::take(&mut self.buckets).into_iter();
        while let Some(left) = buckets.next() {
            self.buckets.push(match buckets.next() {
                Some(right) => {
                    budget.release(ENTRY_BYTES + left.upper_bound.len() + right.lower_bound.len());
                    Bucket { lower_bound: left.lower_bound, ..right }
                }
                None => left,
            });
        }
        self.room *= 2;
    }
}
