//! Notification of those who wait for proposals. What an entry carries is decided all at once, and whoever wakes
//! sleepers on another thread one by one has them answer one by one: each with a system call of its own.

use std::fmt::Debug;

use crate::RegionError;
use crate::apply::BatchHooks;
use crate::request::Waiter;

/// Results of proposals, with those who wait for them, in order.
#[derive(Debug, Default)]
pub struct Outcomes {
    results: Vec<(Waiter, Result<(), RegionError>)>,
    pub(crate) hooks: BatchHooks,
}

impl Outcomes {
    /// Adds one.
    pub fn push(&mut self, waiter: Waiter, result: Result<(), RegionError>) {
        self.results.push((waiter, result));
    }

    /// Adds all of `other`, behind those that are here.
    pub fn append(&mut self, mut other: Outcomes) {
        self.results.append(&mut other.results);
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Notifies everybody, on this thread.
    pub fn notify(self) {
        self.results.into_iter().for_each(|(waiter, result)| waiter.notify(result));
    }
}

/// Notifies those who wait for a batch of proposals. It may pass this to another thread, but must not wait.
pub trait Notifier: Debug + Send + Sync {
    /// Has them notified, soon.
    fn notify(&self, outcomes: Outcomes);
}

/// Notifies everybody at once, on the thread that decides.
#[derive(Clone, Copy, Debug, Default)]
pub struct NotifyInline;

impl Notifier for NotifyInline {
    fn notify(&self, outcomes: Outcomes) {
        outcomes.notify();
    }
}
