//! The pairs that a coprocessor request sees in a region's view, lent to the evaluator without a copy.
//! Between two short steps the source asks whether to proceed, also while it finds nothing but deleted keys.

use std::ops::ControlFlow;

use nokv_coprocessor::{Direction, KeyRange, Source};
use nokv_engine::ReadView;
use nokv_percolator::{KeyError, ReadPoint, Scan};
use nokv_raftstore::RegionView;

use super::encoded;
use crate::executor::read::clip;

/// Limits of one step, which takes a few dozen microseconds.
const STEP: Work = Work { keys: 128, bytes: 32 << 10 };
/// Placing the cursors of a range costs as much as reading so many keys.
const KEYS_PER_RANGE: usize = 16;

/// An amount of reading.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

/// Why a range was not read to its end.
#[derive(Debug)]
pub(super) enum Stop {
    /// A lock is in the way.
    Key(KeyError),
    /// This machine has failed.
    Machine(nokv_percolator::Error),
    /// It was not to proceed.
    Interrupted,
}

pub(super) struct ViewSource<'a, V> {
    pub(super) view: &'a RegionView<V>,
    pub(super) read: &'a ReadPoint,
    /// Asked before each step, with the work so far.
    pub(super) proceed: &'a dyn Fn(Work) -> bool,
    pub(super) work: Work,
}

impl<V: ReadView> Source for ViewSource<'_, V> {
    type Error = Stop;

    fn scan(
        &mut self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Stop> {
        let (lower, upper) = encoded(&range.start, &range.end);
        let (lower, upper) = clip(&lower, &upper, &self.view.region);
        if !upper.is_empty() && lower >= upper {
            return Ok(());
        }
        let scan = Scan {
            range: nokv_engine::KeyRange::new(&lower, &upper),
            read: self.read.clone(),
            limit: usize::MAX,
            bytes_max: STEP.bytes,
            key_only: false,
            reverse: direction == Direction::Backward,
        };
        let mut scan = scan.begin(&self.view.view).map_err(Stop::Machine)?;
        self.work.keys += KEYS_PER_RANGE;
        while (self.proceed)(self.work) {
            let step = scan.visit_step(STEP.keys, &mut *visit).map_err(Stop::Machine)?.map_err(Stop::Key)?;
            self.work.keys += step.keys;
            self.work.bytes += step.bytes;
            if step.is_last {
                return Ok(());
            }
        }
        Err(Stop::Interrupted)
    }
}
