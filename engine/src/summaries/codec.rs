//! The stored form of summaries, in the order of their keys. All numbers are big-endian.
//!
//! ```text
//!   ( key length u32 · start key · newest_ts u64 · quiet_up_to u64 · records u64 · added u64 )+
//! ```

use bytes::{Buf as _, BufMut as _};

use super::map::{Summary, SummaryMap, start_of_key};

impl SummaryMap {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (start, summary) in &self.entries {
            out.put_u32(start.len() as u32);
            out.put_slice(start);
            for number in [summary.newest_ts, summary.quiet_up_to, summary.records, summary.added] {
                out.put_u64(number);
            }
        }
    }

    /// Fills a new map, whose engine has not been written yet. `None`, and no change, if `encoded` is malformed.
    pub(crate) fn load(&mut self, mut encoded: &[u8]) -> Option<()> {
        let mut entries: Vec<(&[u8], Summary)> = Vec::new();
        while entries.is_empty() || !encoded.is_empty() {
            let length = encoded.try_get_u32().ok()? as usize;
            let start = encoded.split_off(..length)?;
            if !entries.last().map_or(start.is_empty(), |(last, _)| *last < start) || start_of_key(start) != start {
                return None;
            }
            let mut number = || encoded.try_get_u64().ok();
            let (newest_ts, quiet_up_to, records, added) = (number()?, number()?, number()?, number()?);
            entries.push((start, Summary { newest_ts, quiet_up_to, records, added, ..Summary::EMPTY }));
        }
        entries.into_iter().for_each(|(start, summary)| self.insert(start.into(), summary));
        self.shrink();
        Some(())
    }
}

/// Decodes summaries into `bytes_max` of memory and encodes them again, for the fuzzer.
#[doc(hidden)]
pub fn recode_summaries(encoded: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (mut map, mut again) = (SummaryMap::new(1, bytes_max), Vec::new());
    map.load(encoded)?;
    map.encode(&mut again);
    Some(again)
}
