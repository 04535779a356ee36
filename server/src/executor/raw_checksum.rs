//! A number for a range of raw keys, as TiKV computes it: the CRC-64 of each key and its value, all combined by
//! exclusive or, so that the order does not matter and the numbers of several regions can be combined as well.

use std::sync::LazyLock;

use nokv_engine::{Engine, ReadView};
use nokv_raftstore::RequestContext;

use super::raw::RawSteps;
use super::raw_space::RawSpace;
use super::steps::{Step, Steps};
use super::{ExecuteError, Executor, RawRange};

/// The polynomial of CRC-64/XZ (ECMA-182), lowest bit first.
const POLYNOMIAL: u64 = 0xc96c_5795_d787_0f42;

/// By byte, what it adds.
static TABLE: LazyLock<[u64; 256]> = LazyLock::new(|| {
    let by_bit = |rest: u64, _| if rest & 1 == 1 { (rest >> 1) ^ POLYNOMIAL } else { rest >> 1 };
    std::array::from_fn(|byte| (0..8).fold(byte as u64, by_bit))
});

/// A number for raw keys, and how many they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawChecksum {
    /// The XOR of the CRC-64 of each key and its value.
    pub checksum: u64,
    /// Keys.
    pub pairs: u64,
    /// Bytes of keys and values, as clients know them.
    pub bytes: u64,
}

/// CRC-64/XZ of these parts, one behind the other.
pub fn crc64(parts: [&[u8]; 2]) -> u64 {
    let table = &*TABLE;
    let add = |crc: u64, byte: &u8| {
        let at = usize::from(crc as u8 ^ *byte);
        (crc >> 8) ^ table.get(at).copied().unwrap_or_default()
    };
    !parts.into_iter().flatten().fold(u64::MAX, add)
}

/// A checksum under way.
struct Summing<V> {
    steps: RawSteps<V>,
    sum: RawChecksum,
}

impl<V: ReadView> Steps for Summing<V> {
    fn step(&mut self) -> nokv_percolator::Result<Step> {
        let (pairs, is_last) = self.steps.next_part()?;
        for (key, value) in &pairs {
            self.sum.checksum ^= crc64([key, value]);
            self.sum.pairs += 1;
            self.sum.bytes += (key.len() + value.len()) as u64;
        }
        Ok(Step { pairs: 0, bytes: 0, is_last })
    }
}

impl<E: Engine> Executor<E> {
    /// The checksum of several ranges, each clipped to the region; limits are not heeded.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_checksum(
        &self,
        context: &RequestContext,
        space: RawSpace,
        ranges: &[RawRange],
    ) -> Result<RawChecksum, ExecuteError> {
        let mut sum = RawChecksum::default();
        for range in ranges {
            let view = self.raw_view_to_scan(context, space, range).await?;
            let steps = self.raw_steps(view, space, &RawRange { limit: usize::MAX, reverse: false, ..range.clone() });
            let summed = self.run_steps(Summing { steps, sum }, &mut self.response_memory()).await?;
            let read_bytes = usize::try_from(summed.sum.bytes - sum.bytes).unwrap_or(usize::MAX);
            summed.steps.view.load().scanned(0, read_bytes, &range.lower);
            sum = summed.sum;
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_checksum_that_others_compute() {
        assert_eq!(crc64([b"123456789", b""]), 0x995d_c9bb_df19_39fa, "the catalogue's check value");
        assert_eq!(crc64([b"1234", b"56789"]), crc64([b"123456789", b""]));
    }
}
