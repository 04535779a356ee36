//! A timer that disables an optional feature after a store has rejected it.
//! The feature is tried again later, because the store may have been upgraded by then.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A timer of fixed length that can be restarted at any time.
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
