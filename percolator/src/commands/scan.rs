//! Reads a range at a point in time, in either direction. Its limits are counted here; the movement of the cursors is
//! in `scan_cursors.rs`.

use std::fmt;
use std::ops::ControlFlow;

use bytes::Bytes;
use nokv_engine::{KeyRange, ReadView};

use super::scan_cursors::ScanCursors;
use super::scan_visit::{Visit, Visited};
use crate::{Found, Key, KeyError, ReadPoint, Reply, Result};

/// Pairs for which there is room from the beginning. Growing step by step would copy each of the first ones several
/// times.
const PAIRS_RESERVED: usize = 64;

/// Reads a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The range in encoded keys, start below end also for a reverse scan. The caller clips it to the region.
    pub range: KeyRange<'a>,
    /// The point in time.
    pub read: ReadPoint,
    /// Maximum number of pairs; a locked key counts as one.
    pub limit: usize,
    /// Read one step of the range only: stop after the pair with which keys, values and locks come to this many bytes,
    /// or after a bounded number of keys, most of which may be deleted. 0 = read it all.
    pub bytes_max: usize,
    /// Leave the values out.
    pub key_only: bool,
    /// From the end of the range to its start.
    pub reverse: bool,
}

/// A key and its value, or its error. Short ones share blocks of 1 KiB with their neighbours: copy what is to be kept
/// for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The user key.
    pub key: Bytes,
    /// Its value, or the lock in the way.
    pub result: Reply<Found>,
}

impl Pair {
    /// Size of the key and of its value or lock, in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.result.as_ref().map_or_else(KeyError::bytes, |found| found.value.len())
    }
}

/// Result of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanReply {
    /// The pairs in the scan's order.
    pub pairs: Vec<Pair>,
    /// Set if the step ended before the scan's limit: the rest of the range begins (in a reverse scan: ends, exclusive)
    /// here. A client that cannot get this must not take this reply for the whole answer.
    pub resume_at: Option<Key>,
}

impl Scan<'_> {
    /// Reads. A locked key yields a pair with that lock, and the scan goes on behind it.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<ScanReply> {
        if self.limit == 0 || (!self.range.end.is_empty() && self.range.start >= self.range.end) {
            return Ok(ScanReply::default());
        }
        self.begin(view)?.read_step(self.limit)
    }

    /// Places the cursors of a scan that is read step by step. Its range must not be empty; its limit is each step's.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn begin<'v, V: ReadView>(&self, view: &'v V) -> Result<OpenScan<'v, V>> {
        let bytes_max = if self.bytes_max == 0 { usize::MAX } else { self.bytes_max };
        Ok(OpenScan { cursors: ScanCursors::new(view, self)?, bytes_max })
    }
}

/// A scan whose cursors stay where they are between two steps: to place them costs as much as a dozen keys and more.
/// Meanwhile it keeps what the view shows on disk.
pub struct OpenScan<'v, V: ReadView + 'v> {
    cursors: ScanCursors<'v, V>,
    bytes_max: usize,
}

impl<V: ReadView> OpenScan<'_, V> {
    /// Reads the next pairs, as [`Scan::execute`]. If the limit ended the step, the next begins behind the last pair.
    ///
    /// # Errors
    /// See [`crate::Error`]; the scan is over then.
    pub fn read_step(&mut self, limit: usize) -> Result<ScanReply> {
        let mut reply = ScanReply::default();
        reply.pairs.reserve(limit.min(PAIRS_RESERVED));
        self.cursors.begin_step();
        let mut bytes_left = self.bytes_max;
        while reply.pairs.len() < limit {
            if self.cursors.copy_run(&mut reply.pairs, limit, &mut bytes_left)? {
                continue;
            }
            let Some(pair) = (if bytes_left == 0 { None } else { self.cursors.next()? }) else {
                // Nothing, if this is the end of the range.
                reply.resume_at = self.cursors.resume_at()?;
                break;
            };
            bytes_left = bytes_left.saturating_sub(pair.bytes());
            reply.pairs.push(pair);
        }
        self.cursors.records.pause();
        Ok(reply)
    }

    /// Lends the next pairs, user key and value, to `visitor` until it breaks; at most `keys_max` keys are looked at.
    /// A lock that stops the read ends the scan.
    ///
    /// # Errors
    /// See [`crate::Error`]; the scan is over then.
    pub fn visit_step(
        &mut self,
        keys_max: usize,
        visitor: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<Reply<Visited>> {
        let bytes_max = self.bytes_max;
        self.cursors.begin_step();
        let visited = self.cursors.visit(Visit { keys_max, bytes_max, done: Visited::default(), visitor })?;
        self.cursors.records.pause();
        Ok(visited)
    }
}

impl<V: ReadView> fmt::Debug for OpenScan<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenScan").field("bytes_max", &self.bytes_max).finish_non_exhaustive()
    }
}
