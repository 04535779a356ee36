//! The cluster's time as a gateway knows it: the last timestamp that it has drawn, and the time since then.
//! The clock of its machine plays no part, so entries end at the same moment for all gateways.
//!
//! For a while after placement's leader has changed, timestamps advance more slowly than real time, and the estimate
//! overtakes them. An entry therefore counts as expired only by a timestamp that was allocated.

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
        let mut last = self.drawn.lock();
        // Requests do not finish in the order of their timestamps.
        if last.is_none_or(|(last, _)| last <= drawn) {
            *last = Some((drawn, Instant::now()));
        }
    }

    /// The latest timestamp that was noted.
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

    /// The time by which to judge entries that expire at `ends_ms`: the `estimate` of [`Self::now`], or a new timestamp
    /// from `draw` if an entry has expired only by the estimate.
    pub(crate) async fn confirm<F: Future<Output = Result<Timestamp>>>(
        &self,
        estimate: Timestamp,
        ends_ms: impl IntoIterator<Item = u64>,
        draw: impl FnOnce() -> F,
    ) -> Result<Timestamp> {
        let latest_ms = ends_ms.into_iter().filter(|end_ms| *end_ms <= estimate.physical_ms()).max();
        if latest_ms.is_none_or(|end_ms| self.last().is_some_and(|last| end_ms <= last.physical_ms())) {
            return Ok(estimate);
        }
        // In a box, so that other reads pay nothing for it.
        Box::pin(draw()).await.inspect(|drawn| self.note(*drawn))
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
    next(last.update(Ordering::Relaxed, Ordering::Relaxed, next))
}

#[cfg(test)]
mod tests {
    use nokv_client::Options;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_entry_expires_only_by_an_allocated_timestamp() {
        let (clock, client) = (Clock::default(), Client::connect_to_cluster([], Options::default()));
        let at = |ms| Timestamp::ZERO.later(ms);
        clock.note(at(1_000));
        clock.note(at(900));
        tokio::time::advance(Duration::from_millis(500)).await;
        let estimate = clock.now(&client).await.unwrap();
        assert_eq!(estimate, at(1_500));
        // The cluster's time has advanced by only 100 ms.
        let draw = || std::future::ready(Ok(at(1_100)));
        assert_eq!(clock.confirm(estimate, [1_000, 1_501], draw).await.unwrap(), estimate);
        assert_eq!(clock.confirm(estimate, [1_000, 1_200], draw).await.unwrap(), at(1_100));
        assert_eq!(clock.last(), Some(at(1_100)));
    }
}
