//! Scans, step by step. The first step runs on the request's task, and ends most of them; the others run in the read
//! pool, a few at a time, so that long scans take turns. Each step begins only where there is memory for what it finds.

use nokv_engine::Engine;

use super::{ExecuteError, Executor};
use crate::read_pool::{ReadStage, Turn};
use crate::response_memory::Growing;

/// Steps of a scan before its thread goes to the next read.
const STEPS_PER_TURN: usize = 16;

/// A scan that owns its view and what it has found.
pub(super) trait Steps: Send + 'static {
    /// Reads a bounded part of the rest.
    fn step(&mut self) -> nokv_percolator::Result<Step>;
}

/// What a step has added to the response.
pub(super) struct Step {
    pub(super) pairs: usize,
    pub(super) bytes: usize,
    pub(super) is_last: bool,
}

impl<E: Engine> Executor<E> {
    /// Takes `scan` to its end. There is room in `answer` for the first step.
    pub(super) async fn run_steps<S: Steps>(&self, mut scan: S, answer: &mut Growing) -> Result<S, ExecuteError> {
        if self.reported(step(&mut scan, answer))? {
            return Ok(scan);
        }
        // In a box, so that short scans pay nothing for it.
        Box::pin(self.run_steps_in_pool(scan, answer)).await
    }

    async fn run_steps_in_pool<S: Steps>(&self, mut scan: S, answer: &mut Growing) -> Result<S, ExecuteError> {
        let mut stage = ReadStage::New;
        loop {
            answer.room().await?;
            let mut lent = answer.for_other_thread();
            let job = move |turn: &Turn<'_>| (take_turn(&mut scan, &mut lent, turn), scan, lent);
            let is_done;
            (is_done, scan, *answer) = self.read_pool.run(stage, job).await?;
            if self.reported(is_done)? {
                return Ok(scan);
            }
            stage = ReadStage::Continued;
        }
    }

    /// As [`Executor::checked`], for work that was done away from the executor.
    fn reported<T>(&self, result: Result<T, ExecuteError>) -> Result<T, ExecuteError> {
        match result {
            Err(ExecuteError::Machine(error)) => self.checked(Err(error)),
            result => result,
        }
    }
}

/// Returns whether the scan has ended.
fn take_turn(scan: &mut impl Steps, answer: &mut Growing, turn: &Turn<'_>) -> Result<bool, ExecuteError> {
    for _ in 0..if turn.has_thread() { STEPS_PER_TURN } else { 1 } {
        if !turn.proceed() || !answer.try_room() {
            break;
        }
        if step(scan, answer)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn step(scan: &mut impl Steps, answer: &mut Growing) -> Result<bool, ExecuteError> {
    let step = scan.step().map_err(ExecuteError::Machine)?;
    answer.add(step.pairs, step.bytes)?;
    Ok(step.is_last)
}
