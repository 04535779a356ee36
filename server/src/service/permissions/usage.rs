//! What a user takes of this node, against the limits that its roles' administrator has set: requests and bytes a
//! second, and open connections. Each node counts for itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_access::{Limits, Rights};
use nokv_transport::Rate;
use parking_lot::Mutex;
use tonic::Status;

/// Of all users who have a limit.
#[derive(Debug)]
pub(super) struct Usages {
    began: Instant,
    users: Mutex<HashMap<String, Arc<Usage>>>,
}

/// Of one user.
#[derive(Debug, Default)]
pub(super) struct Usage {
    requests: Rate,
    bytes: Rate,
    connections: Mutex<u32>,
}

impl Default for Usages {
    fn default() -> Self {
        Self { began: Instant::now(), users: Mutex::default() }
    }
}

impl Usages {
    /// That of a user with limits; `None` if it has none.
    pub(super) fn of(&self, rights: &Rights) -> Option<Arc<Usage>> {
        let is_limited = *rights.limits() != Limits::default();
        is_limited.then(|| self.users.lock().entry(rights.user().to_owned()).or_default().clone())
    }

    /// Time on the clock of [`Usage::take`].
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl Usage {
    /// Takes a request of that size, or says how long its client is to wait.
    pub(super) fn take(&self, now_us: u64, bytes: u64, limits: &Limits) -> Result<(), Duration> {
        // What is refused for the one takes nothing of the other.
        self.requests.take(now_us, 1, limits.requests_per_s)?;
        self.bytes.take(now_us, bytes, limits.bytes_per_s)
    }

    /// A place for one more connection.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if the user has as many as it may.
    pub(super) fn connect(self: &Arc<Self>, rights: &Rights) -> Result<Place, Status> {
        let connections_max = rights.limits().connections;
        let mut connections = self.connections.lock();
        if connections_max != 0 && *connections >= connections_max {
            let user = rights.user();
            let text =
                format!("too many connections: user {user:?} has reached the limit of {connections} on this node");
            return Err(Status::resource_exhausted(text));
        }
        *connections += 1;
        Ok(Place(self.clone()))
    }
}

/// A connection's place among those of its user.
#[derive(Debug)]
pub(super) struct Place(Arc<Usage>);

impl Drop for Place {
    fn drop(&mut self) {
        *self.0.connections.lock() -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_refused_uses_up_no_bytes() {
        let (usage, limits) = (Usage::default(), Limits { requests_per_s: 1, bytes_per_s: 1_000, ..Limits::default() });
        let taken = (0..100).filter(|_| usage.take(5_000_000, 100, &limits).is_ok()).count();
        assert_eq!(taken, 2);
        assert!(usage.take(7_000_000, 100, &limits).is_ok());
    }

    #[test]
    fn a_connection_gives_its_place_back() {
        let rights = Rights::everything("root");
        let usage = Arc::new(Usage::default());
        let places: Vec<_> = (0..3).map(|_| usage.connect(&rights).unwrap()).collect();
        assert_eq!(*usage.connections.lock(), 3);
        drop(places);
        assert_eq!(*usage.connections.lock(), 0);
    }
}
