//! Counts the records of a file whose key an earlier record has, in bounded memory.
//! Hashes of the keys fill a window. Full windows are sorted into a temporary file, and merged at the end.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

/// Distinct keys of a window, which takes 2 MiB.
const WINDOW_KEYS: usize = 100_000;
/// Bytes of each window that are in memory during the merge.
const READ_BYTES: u64 = 4 << 10;

/// The keys of a file so far. The default one uses no file, and finds only the repetitions within a window.
#[derive(Debug, Default)]
pub struct Repeats {
    window: HashSet<u128>,
    found: Repeated,
    /// Ascending keys, such as those of most exports, cannot repeat.
    last_key: Vec<u8>,
    is_unsorted: bool,
    uses_file: bool,
    file: Option<File>,
    runs: Vec<Run>,
}

/// The records that replace an earlier record of their file.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repeated {
    /// Their number.
    pub records: u64,
    /// The key of one, unless all are far from the records that they replace.
    pub example: Option<Vec<u8>>,
    /// True if there may be more, because there was no temporary file.
    pub is_lower_bound: bool,
}

/// A window in the file.
#[derive(Debug)]
struct Run {
    unread: Range<u64>,
    /// In descending order.
    buffered: Vec<u128>,
}

impl Repeats {
    /// One that finds all repetitions, with 16 bytes of temporary space for each key of a large file.
    pub fn with_temporary_file() -> Self {
        Self { uses_file: true, ..Self::default() }
    }

    /// Adds the key of the next record.
    pub fn add(&mut self, key: &[u8]) {
        self.is_unsorted |= key <= self.last_key.as_slice();
        key.clone_into(&mut self.last_key);
        if self.window.len() == WINDOW_KEYS {
            self.end_window();
        }
        if !self.window.insert(xxh3_128(key)) {
            self.found.records += 1;
            self.found.example.get_or_insert_with(|| key.to_vec());
        }
    }

    /// The result at the end of the file.
    pub fn finish(mut self) -> Repeated {
        if !self.is_unsorted {
            return Repeated::default();
        }
        if !self.runs.is_empty() {
            self.end_window();
            self.found.is_lower_bound |= self.merge().is_err();
        }
        self.found
    }

    fn end_window(&mut self) {
        self.uses_file = self.uses_file && self.write_window().is_ok();
        self.found.is_lower_bound |= !self.uses_file;
        self.window.clear();
    }

    fn write_window(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let file = self.file.insert(file);
        let mut hashes: Vec<_> = self.window.iter().map(|hash| hash.to_be_bytes()).collect();
        hashes.sort_unstable();
        let start = file.stream_position()?;
        file.write_all(hashes.as_flattened())?;
        self.runs.push(Run { unread: start..file.stream_position()?, buffered: Vec::new() });
        Ok(())
    }

    fn merge(&mut self) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let (mut heads, mut previous) = (BinaryHeap::new(), None);
        for (at, run) in self.runs.iter_mut().enumerate() {
            heads.extend(run.next(file)?.map(|hash| Reverse((hash, at))));
        }
        while let Some(Reverse((hash, at))) = heads.pop() {
            self.found.records += u64::from(previous.replace(hash) == Some(hash));
            let next = self.runs.get_mut(at).map_or(Ok(None), |run| run.next(file))?;
            heads.extend(next.map(|hash| Reverse((hash, at))));
        }
        Ok(())
    }
}

impl Run {
    fn next(&mut self, file: &mut File) -> io::Result<Option<u128>> {
        if self.buffered.is_empty() {
            let length = READ_BYTES.min(self.unread.end - self.unread.start);
            let mut bytes = vec![0; length as usize];
            file.seek(SeekFrom::Start(self.unread.start))?;
            file.read_exact(&mut bytes)?;
            self.unread.start += length;
            self.buffered.extend(bytes.as_chunks().0.iter().rev().map(|hash| u128::from_be_bytes(*hash)));
        }
        Ok(self.buffered.pop())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(mut repeats: Repeats, keys: &[usize]) -> (u64, bool) {
        keys.iter().for_each(|key| repeats.add(&key.to_be_bytes()));
        assert!(repeats.window.capacity() < 2 * WINDOW_KEYS);
        let found = repeats.finish();
        (found.records, found.is_lower_bound)
    }

    #[test]
    fn the_count_is_exact_or_says_that_it_is_not() {
        let mut random = fastrand::Rng::with_seed(7);
        let keys: Vec<_> = (0..3 * WINDOW_KEYS).map(|_| random.usize(..5 * WINDOW_KEYS)).collect();
        let expected = (keys.len() - HashSet::<_>::from_iter(&keys).len()) as u64;
        assert_eq!(count(Repeats::with_temporary_file(), &keys), (expected, false));
        let (found, is_lower_bound) = count(Repeats::default(), &keys);
        assert!((1..expected).contains(&found) && is_lower_bound);
        assert_eq!(count(Repeats::default(), &Vec::from_iter(0..2 * WINDOW_KEYS)), (0, false));
    }
}
