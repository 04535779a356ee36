//! A scan that lends its pairs to a visitor instead of copying them, for readers that keep few of them.
//! Runs of unlocked keys whose newest record is a visible short value are read in place; any other key as by any scan.

use std::ops::ControlFlow;

use nokv_engine::ReadView;

use super::scan_cursors::ScanCursors;
use crate::{Key, Reply, Result};

/// What one step of [`OpenScan::visit_step`](crate::OpenScan::visit_step) has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Visited {
    /// Keys looked at, including deleted ones.
    pub keys: usize,
    /// Bytes of the keys and values that the visitor got.
    pub bytes: usize,
    /// The range has ended, or the visitor has stopped the scan.
    pub is_last: bool,
}

/// One step: its limits, its progress and its visitor.
pub(super) struct Visit<F> {
    pub(super) keys_max: usize,
    pub(super) bytes_max: usize,
    pub(super) done: Visited,
    pub(super) visitor: F,
}

impl<F: FnMut(&[u8], &[u8]) -> ControlFlow<()>> Visit<F> {
    fn is_over(&self) -> bool {
        self.done.is_last || self.done.keys >= self.keys_max || self.done.bytes >= self.bytes_max
    }

    fn show(&mut self, key: &[u8], value: &[u8]) {
        self.done.bytes += key.len() + value.len();
        self.done.is_last = (self.visitor)(key, value).is_break();
    }
}

impl<V: ReadView> ScanCursors<'_, V> {
    /// Visits pairs until the step is over, or up to the first lock that stops the read.
    pub(super) fn visit<F>(&mut self, mut step: Visit<F>) -> Result<Reply<Visited>>
    where
        F: FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    {
        let mut user_key = Vec::new();
        while !step.is_over() {
            let show = |key: &[u8], value: &[u8], _| {
                user_key.clear();
                Key::decode_to(key, &mut user_key)?;
                step.done.keys += 1;
                step.show(&user_key, value);
                Ok(!step.is_over())
            };
            if self.lend_run(show)? {
                continue;
            }
            self.keys_left = 1;
            let pair = self.next()?;
            step.done.is_last = self.keys_left == 1;
            step.done.keys += 1 - self.keys_left;
            match pair.map(|pair| (pair.key, pair.result)) {
                Some((key, Ok(found))) => step.show(&key, &found.value),
                Some((_, Err(error))) => return Ok(Err(error)),
                None => {}
            }
        }
        Ok(Ok(step.done))
    }
}
