//! A number for a range of raw keys, as TiKV computes it: the CRC-64 of each key and its value, all combined by
//! exclusive or, so that the order does not matter and the numbers of several regions can be combined as well.

use std::sync::LazyLock;

use nokv_engine::Engine;
use nokv_raftstore::RequestContext;

use super::raw::raw_step;
use super::raw_space::RawSpace;
use super::read::clip;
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
            let (mut lower, upper) = clip(&range.lower, &range.upper, &view.region);
            let as_of = (space, self.raw_now_ms(space));
            let mut read_bytes = 0;
            loop {
                let step = RawRange { lower, upper: upper.clone(), limit: usize::MAX, reverse: false };
                let found = raw_step(&view.view, as_of, &step, self.options.read_step_bytes);
                let (pairs, resume_at) = self.checked(found)?;
                for (key, value) in &pairs {
                    sum.checksum ^= crc64([key, value]);
                    sum.pairs += 1;
                    read_bytes += key.len() + value.len();
                }
                let Some(resume_at) = resume_at else { break };
                lower = resume_at;
                tokio::task::yield_now().await;
            }
            sum.bytes += read_bytes as u64;
            view.load().scanned(0, read_bytes, &range.lower);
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
