//! What is collected of a column whose values arrive unsorted: counts, a uniform sample, and two sketches.
//! The sample is a reservoir with a fixed seed, so that the same data gives the same statistics.

use std::borrow::Cow;

use super::Columns;
use super::sketch::{CountMin, FlajoletMartin};
use crate::budget::{Budget, ENTRY_BYTES};
use crate::datum::Datum;
use crate::error::Stop;
use crate::tipb;

pub(super) struct Collector {
    collected: tipb::SampleCollector,
    samples_max: usize,
    random: fastrand::Rng,
    distinct: FlajoletMartin,
    frequencies: CountMin,
    wrapped: Vec<u8>,
}

impl Collector {
    pub fn new(request: &Columns, budget: &mut Budget<'_>) -> Result<Self, Stop> {
        budget.charge(2 * size_of::<Collector>())?;
        Ok(Collector {
            collected: tipb::SampleCollector::default(),
            samples_max: request.samples,
            random: fastrand::Rng::with_seed(0),
            distinct: FlajoletMartin::new(request.hashes),
            frequencies: CountMin::new(request.shape, budget)?,
            wrapped: Vec::new(),
        })
    }

    /// Adds an encoded datum, or NULL.
    pub fn add(&mut self, value: Option<&[u8]>, budget: &mut Budget<'_>) -> Result<(), Stop> {
        let Some(value) = value else {
            self.collected.null_count += 1;
            return Ok(());
        };
        self.collected.count += 1;
        // Without the tag.
        self.collected.total_size += value.len() as i64 - 1;
        self.frequencies.add(value);
        // TinySQL hashes the encoded datum as a string, which is encoded once more.
        budget.clear(&mut self.wrapped);
        budget.append(&mut self.wrapped, |out| Datum::Bytes(Cow::Borrowed(value)).put_compact(out))?;
        self.distinct.add(&self.wrapped, budget)?;

        let samples = &mut self.collected.samples;
        if samples.len() < self.samples_max {
            budget.charge(ENTRY_BYTES + value.len())?;
            samples.push(value.to_vec());
        } else if let Some(sample) = samples.get_mut(self.random.i64(0..self.collected.count) as usize) {
            budget.replace(sample, value)?;
        }
        Ok(())
    }

    pub fn finish(self) -> tipb::SampleCollector {
        let (fm_sketch, cm_sketch) = (Some(self.distinct.finish()), self.frequencies.finish());
        tipb::SampleCollector { fm_sketch, cm_sketch, ..self.collected }
    }
}
