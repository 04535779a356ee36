//! A time without something that a store has just refused.
//! Stores are upgraded one by one, so it is tried again later.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A pause that can begin at any time, and begin again.
#[derive(Debug)]
pub(crate) struct Pause {
    length: Duration,
    until: Mutex<Option<Instant>>,
}

impl Pause {
    pub(crate) fn of(length: Duration) -> Self {
        Pause { length, until: Mutex::new(None) }
    }

    pub(crate) fn begin(&self) {
        *self.until.lock() = Some(Instant::now() + self.length);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.until.lock().is_some_and(|until| Instant::now() < until)
    }
}
