//! The cluster's time as a gateway knows it: the last timestamp that it has drawn, and the time since then.
//! The clock of its machine plays no part, so entries end at the same moment for all gateways.

use std::time::Duration;

use nokv_client::{Client, Result, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time after which a timestamp is drawn again.
const TRUSTED: Duration = Duration::from_secs(1);

/// The gateway's estimate of the cluster's time: the last allocated timestamp plus the time elapsed since.
#[derive(Debug, Default)]
pub(crate) struct Clock(Mutex<Option<(Timestamp, Instant)>>);

impl Clock {
    /// Notes a timestamp that was just drawn.
    pub(crate) fn note(&self, drawn: Timestamp) {
        *self.0.lock() = Some((drawn, Instant::now()));
    }

    /// The present. Asks the cluster once a second at most.
    ///
    /// # Errors
    /// As [`Client::timestamp`].
    pub(crate) async fn now(&self, client: &Client) -> Result<Timestamp> {
        if let Some((drawn, at)) = *self.0.lock()
            && at.elapsed() < TRUSTED
        {
            return Ok(drawn.later(u64::try_from(at.elapsed().as_millis()).unwrap_or_default()));
        }
        let drawn = client.timestamp().await?;
        self.note(drawn);
        Ok(drawn)
    }

    /// The present as far as it is known, without asking.
    pub(crate) fn guess(&self) -> Option<Timestamp> {
        let (drawn, at) = (*self.0.lock())?;
        Some(drawn.later(u64::try_from(at.elapsed().as_millis()).unwrap_or_default()))
    }
}
