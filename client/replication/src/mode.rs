//! Whether commits on the primary wait for the standby. The mode is part of the primary's record.
//! Clients and stores learn of a change when their leases end, so none of them has to be reached.

use std::time::Duration;

use nokv_client::{MODE_LEASE_MS, Timestamp};
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{self, Role};
use tokio::time::{Instant, sleep};

use crate::error::{Error, Result, refuse};
use crate::link::settle;
use crate::site::{POLL, Side, Site};

/// When a commit on the primary is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// Once it is durable in the primary.
    Asynchronous,
    /// Once it is durable in the standby too. This mode is experimental.
    SemiSynchronous {
        /// After this time it fails with [`nokv_client::ErrorCode::Unconfirmed`]. From 1 ms to [`Mode::TIMEOUT_MAX`].
        timeout: Duration,
    },
}

impl Mode {
    /// The longest timeout of a commit.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);

    /// The mode of a primary's record.
    pub fn of(record: &ReplicationRecord) -> Mode {
        match record.mode() {
            replication_record::Mode::Asynchronous => Mode::Asynchronous,
            replication_record::Mode::SemiSynchronous => {
                Mode::SemiSynchronous { timeout: Duration::from_millis(record.timeout_ms) }
            }
        }
    }

    /// The mode that a stopped link had. Its record keeps the timeout, which is zero in the asynchronous mode.
    pub(crate) fn before_stop(record: &ReplicationRecord) -> Mode {
        match record.timeout_ms {
            0 => Mode::Asynchronous,
            timeout_ms => Mode::SemiSynchronous { timeout: Duration::from_millis(timeout_ms) },
        }
    }

    pub(crate) fn store_in(self, record: &mut ReplicationRecord) {
        let (mode, timeout) = match self {
            Mode::Asynchronous => (replication_record::Mode::Asynchronous, Duration::ZERO),
            Mode::SemiSynchronous { timeout } => (replication_record::Mode::SemiSynchronous, timeout),
        };
        record.set_mode(mode);
        record.timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    }
}

impl Site {
    /// Sets the mode of this primary. [`Mode::Asynchronous`] releases the commits that are waiting, and does not need
    /// the standby; it can also be set while the link is stopped. [`Mode::SemiSynchronous`] needs a running
    /// [`crate::Link::run`] and takes about 3 seconds; when it returns, every commit that was or will be acknowledged
    /// is on the standby.
    ///
    /// # Errors
    /// [`Error::Refused`] if this is no primary, or the timeout is out of range. After [`Error::Lagging`] the mode is
    /// stored and commits wait, but earlier ones may be missing on the standby.
    pub async fn set_mode(&self, mode: Mode) -> Result<()> {
        if let Mode::SemiSynchronous { timeout } = mode
            && !(Duration::from_millis(1)..=Mode::TIMEOUT_MAX).contains(&timeout)
        {
            return refuse(format!("the commit timeout must be between 1ms and {}s", Mode::TIMEOUT_MAX.as_secs()));
        }
        let is_async = mode == Mode::Asynchronous;
        settle(|| async { self.primary(is_async).await?.change(|record| mode.store_in(record)).await }).await?;
        if is_async {
            return Ok(());
        }
        self.await_confirmation(self.outlast_leases().await?).await?;
        // Only now is every region known to be marked. A store without placement has acknowledged commits until then.
        self.await_confirmation(self.timestamp().await?).await
    }

    /// Waits until no lease of the asynchronous mode covers a new commit, unless commits no longer wait for a standby.
    /// Call this after the semi-synchronous mode is stored. Returns a timestamp that is above all those leases.
    pub(crate) async fn outlast_leases(&self) -> Result<Timestamp> {
        let last_lease = self.timestamp().await?.later(MODE_LEASE_MS);
        let waits = |side: Side<'_>| side.role() == Role::Primary && Mode::of(&side.record) != Mode::Asynchronous;
        while self.side().await.map(waits)? && self.timestamp().await? <= last_lease {
            sleep(POLL).await;
        }
        Ok(last_lease)
    }

    async fn await_confirmation(&self, timestamp: Timestamp) -> Result<()> {
        let (began, waited) = (Instant::now(), self.options.catch_up_max + Duration::from_millis(MODE_LEASE_MS));
        loop {
            let record = self.primary(false).await?.record;
            if Mode::of(&record) == Mode::Asynchronous {
                return refuse(format!("the mode of {} was set to asynchronous meanwhile", self.name()));
            }
            if Timestamp(record.resolved_ts) >= timestamp {
                return Ok(());
            }
            if began.elapsed() >= waited {
                return Err(Error::Lagging { site: record.peer_address, waited });
            }
            sleep(POLL).await;
        }
    }

    async fn primary(&self, may_be_stopped: bool) -> Result<Side<'_>> {
        let side = self.side().await?;
        match side.role() {
            Role::Primary => Ok(side),
            Role::None if may_be_stopped && side.record.link_id != 0 && !side.record.forced => Ok(side),
            Role::Standby => refuse(format!("{side} is a standby; the mode is set on the primary")),
            Role::None => refuse(format!("{side} has no standby; run `nokv replication start` first")),
        }
    }
}
