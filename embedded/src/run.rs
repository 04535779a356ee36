//! The loop around a transaction: when others were first, it is begun again, from its first read on.
//! Only a conflict does that, and it is found by the commit alone.

use std::time::{Duration, Instant};

use nokv_engine::Engine;

use crate::{Db, Error, Result, Transaction};

/// Attempts that follow one another at once: whoever was first has finished.
const ATTEMPTS_AT_ONCE: u32 = 3;
/// The longest pause before another attempt.
const PAUSE_MAX: Duration = Duration::from_millis(20);

impl<E: Engine> Db<E> {
    /// Runs `work` in a transaction and commits it, retrying from the start on conflicts. `work` must have no side
    /// effects that are unsafe to repeat.
    ///
    /// # Errors
    /// The errors of `work`, after which nothing is written; those of [`Transaction::commit`]; [`Error::Conflict`] only
    /// if conflicts persist for 10 s ([`Builder::retry_for`](crate::Builder::retry_for)).
    pub fn update<T>(&self, mut work: impl FnMut(&mut Transaction<E>) -> Result<T>) -> Result<T> {
        self.run(|transaction, _attempt| work(transaction))
    }

    /// Like [`Db::update`], with the caller's own error type. `work` receives the attempt number, starting at 1.
    ///
    /// # Errors
    /// As [`Db::update`].
    pub fn run<T, X: From<Error>>(
        &self,
        mut work: impl FnMut(&mut Transaction<E>, u32) -> Result<T, X>,
    ) -> Result<T, X> {
        let began = Instant::now();
        let mut attempt = 1;
        loop {
            let mut transaction = self.begin();
            let value = match work(&mut transaction, attempt) {
                Ok(value) => value,
                Err(error) => {
                    // An error such as `AlreadyExists` reports what was read.
                    self.store().syncs.wait_for_range(transaction.start_ts(), &[], &[])?;
                    return Err(error);
                }
            };
            match transaction.commit() {
                Ok(_) => return Ok(value),
                Err(Error::Conflict { .. } | Error::TransactionTooOld { .. })
                    if began.elapsed() < self.store().options.retry_for => {}
                Err(error) => return Err(error.into()),
            }
            if attempt > ATTEMPTS_AT_ONCE {
                let longest = Duration::from_micros(100 << (attempt - ATTEMPTS_AT_ONCE).min(8)).min(PAUSE_MAX);
                std::thread::sleep(longest.mul_f64(fastrand::f64()));
            }
            attempt += 1;
        }
    }
}
