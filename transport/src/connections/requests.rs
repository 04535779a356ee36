//! Requests in progress keep their connection from being evicted: its client would repeat what was already applied.
//! Eviction and the start of a request exclude each other, so an evicted connection starts none.

use std::sync::Arc;

use super::now_ms;
use super::table::Entry;

/// Counts the requests of one connection. The default is for a connection outside the limit.
#[derive(Clone, Debug, Default)]
pub struct Requests(pub(super) Option<Arc<Entry>>);

impl Requests {
    /// `None` if the connection was evicted: the request must not run.
    pub fn begin(&self) -> Option<InProgress> {
        self.0.as_ref().is_none_or(|entry| entry.begin_request()).then(|| InProgress(self.0.clone()))
    }
}

/// To be kept until the response is written.
#[derive(Debug)]
pub struct InProgress(Option<Arc<Entry>>);

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.iter().for_each(|entry| entry.end_request(now_ms()));
    }
}
