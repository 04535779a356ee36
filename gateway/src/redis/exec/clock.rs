//! The cluster's time as a gateway knows it: the last timestamp that it has drawn, and the time since then.
//! The clock of its machine plays no part, so entries end at the same moment for all gateways.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nokv_client::{Client, Result, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time after which a timestamp is drawn again.
const TRUSTED: Duration = Duration::from_secs(1);

/// The gateway's estimate of the cluster's time: the last allocated timestamp plus the time elapsed since.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    drawn: Mutex<Option<(Timestamp, Instant)>>,
    /// The latest results of `unique_us` and `guess_us`.
    last_unique_us: AtomicU64,
    last_guess_us: AtomicU64,
}

impl Clock {
    /// Notes a timestamp that was just drawn.
    pub(crate) fn note(&self, drawn: Timestamp) {
        *self.drawn.lock() = Some((drawn, Instant::now()));
    }

    /// The timestamp that was noted last.
    pub(crate) fn last(&self) -> Option<Timestamp> {
        self.drawn.lock().map(|(drawn, _)| drawn)
    }

    /// The present. Asks the cluster once a second at most.
    ///
    /// # Errors
    /// As [`Client::timestamp`].
    pub(crate) async fn now(&self, client: &Client) -> Result<Timestamp> {
        if let Some((drawn, at)) = *self.drawn.lock()
            && at.elapsed() < TRUSTED
        {
            return Ok(drawn.later(u64::try_from(at.elapsed().as_millis()).unwrap_or_default()));
        }
        let drawn = client.timestamp().await?;
        self.note(drawn);
        Ok(drawn)
    }

    /// The present in microseconds, different for each call on any gateway: the counter of a new timestamp serves as
    /// the fraction of its millisecond.
    ///
    /// # Errors
    /// As [`Client::timestamp`].
    pub(crate) async fn unique_us(&self, client: &Client) -> Result<u64> {
        let drawn = client.timestamp().await?;
        Ok(advance(&self.last_unique_us, drawn.physical_ms() * 1_000 + drawn.logical()))
    }

    /// The present in microseconds as far as it is known, without asking. It increases with each call.
    pub(crate) fn guess_us(&self) -> Option<u64> {
        let (drawn, at) = (*self.drawn.lock())?;
        let elapsed_us = u64::try_from(at.elapsed().as_micros()).unwrap_or_default();
        Some(advance(&self.last_guess_us, drawn.physical_ms() * 1_000 + elapsed_us))
    }
}

/// Sets `last` to `now`, or to its successor if that is greater, and returns the new value.
fn advance(last: &AtomicU64, now: u64) -> u64 {
    let next = |last: u64| now.max(last + 1);
    let (Ok(before) | Err(before)) = last.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
    next(before)
}
