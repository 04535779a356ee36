//! Two sketches over the halves of MurmurHash3 (x64, 128 bits, seed 0): count-min for how often a value occurs, and
//! Flajolet-Martin for how many distinct values there are.

use std::collections::BTreeSet;

use crate::budget::Budget;
use crate::error::Stop;
use crate::tipb;

/// The memory of a hash in a set.
const HASH_BYTES: usize = 24;

fn hash(value: &[u8]) -> (u64, u64) {
    let hash = murmur3::murmur3_x64_128_of_slice(value, 0);
    (hash as u64, (hash >> 64) as u64)
}

/// The size of a count-min sketch. If one of the two is zero, none is wanted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub depth: usize,
    pub width: usize,
}

pub(super) struct CountMin(Vec<tipb::CmSketchRow>);

impl CountMin {
    pub fn new(Shape { depth, width }: Shape, budget: &mut Budget<'_>) -> Result<Self, Stop> {
        budget.charge(depth * width * size_of::<u32>())?;
        let rows = (0..depth).filter(|_| width > 0).map(|_| tipb::CmSketchRow { counters: vec![0; width] });
        Ok(CountMin(rows.collect()))
    }

    pub fn add(&mut self, value: &[u8]) {
        let (mut position, step) = hash(value);
        for tipb::CmSketchRow { counters } in &mut self.0 {
            let width = counters.len() as u64;
            if let Some(counter) = counters.get_mut((position % width) as usize) {
                *counter = counter.saturating_add(1);
            }
            position = position.wrapping_add(step);
        }
    }

    pub fn finish(self) -> Option<tipb::CmSketch> {
        (!self.0.is_empty()).then_some(tipb::CmSketch { rows: self.0 })
    }
}

/// The hashes that have no bit of the mask. Each further bit of the mask halves them.
pub(super) struct FlajoletMartin {
    hashes: BTreeSet<u64>,
    hashes_max: usize,
    mask: u64,
}

impl FlajoletMartin {
    pub fn new(hashes_max: usize) -> Self {
        FlajoletMartin { hashes: BTreeSet::new(), hashes_max, mask: 0 }
    }

    pub fn add(&mut self, value: &[u8], budget: &mut Budget<'_>) -> Result<(), Stop> {
        let (hash, _) = hash(value);
        if hash & self.mask != 0 || !self.hashes.insert(hash) {
            return Ok(());
        }
        budget.charge(HASH_BYTES)?;
        let before = self.hashes.len();
        if before > self.hashes_max {
            self.mask = self.mask << 1 | 1;
            self.hashes.retain(|hash| hash & self.mask == 0);
            budget.release((before - self.hashes.len()) * HASH_BYTES);
        }
        Ok(())
    }

    pub fn finish(self) -> tipb::FmSketch {
        tipb::FmSketch { mask: self.mask, hashset: self.hashes.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_halves_of_the_hash_are_in_the_order_of_the_reference() {
        assert_eq!(super::hash(b"hello"), (0xcbd8_a7b3_41bd_9b02, 0x5b1e_906a_48ae_1d19));
    }
}
