//! The keys that are written most, found in a sample of the last writes: so it costs next to nothing, and is there when
//! a store turns out to be slow.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use nokv_percolator::Key;

use crate::Result;

/// Keys in the sample. More show finer differences, and take more memory where keys are long.
const KEYS: usize = 512;
/// One write of so many is taken, on average: at random, since programs write in patterns.
const ONE_IN: u32 = 16;
/// Times that a key has to be in the sample to be named.
const TIMES_MIN: usize = 11;
/// Keys that are named.
const NAMED_MAX: usize = 10;

/// A sample of the last writes.
#[derive(Debug, Default)]
pub(crate) struct WrittenSample {
    keys: VecDeque<Key>,
    /// Writes to pass before the next one is taken.
    to_pass: u32,
}

impl WrittenSample {
    /// Notes writes.
    pub(crate) fn note<'k>(&mut self, keys: impl Iterator<Item = &'k Key>) {
        for key in keys {
            if self.to_pass > 0 {
                self.to_pass -= 1;
                continue;
            }
            self.to_pass = fastrand::u32(..2 * ONE_IN - 1);
            if self.keys.len() == KEYS {
                self.keys.pop_front();
            }
            self.keys.push_back(key.clone());
        }
    }

    /// The keys that were written most, each with its share in percent.
    ///
    /// # Errors
    /// None, unless a key is damaged.
    pub(crate) fn most(&self) -> Result<Vec<(Bytes, u8)>> {
        let mut times: BTreeMap<&Key, usize> = BTreeMap::new();
        self.keys.iter().for_each(|key| *times.entry(key).or_default() += 1);
        let mut times: Vec<_> = times.into_iter().filter(|(_, times)| *times >= TIMES_MIN).collect();
        times.sort_by_key(|(_, times)| std::cmp::Reverse(*times));
        let named = times.into_iter().take(NAMED_MAX);
        named.map(|(key, times)| Ok((key.decode()?.into(), (times * 100 / self.keys.len()) as u8))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_are_written_often_are_named_with_their_share() {
        let mut sample = WrittenSample::default();
        let [hot, warm] = [b"hot", b"warm".as_slice()].map(Key::encode);
        for number in 0..100_000u32 {
            let cold = Key::encode(&number.to_be_bytes());
            sample.note(
                [if number % 2 == 0 {
                    &hot
                } else if number % 10 == 1 {
                    &warm
                } else {
                    &cold
                }]
                .into_iter(),
            );
        }
        let most = sample.most().unwrap();
        let [(first, half), (second, tenth)] = &most[..] else { panic!("{most:?}") };
        assert_eq!((&first[..], &second[..]), (&b"hot"[..], &b"warm"[..]));
        assert!((38..62).contains(half) && (4..17).contains(tenth), "{most:?}");
    }
}
