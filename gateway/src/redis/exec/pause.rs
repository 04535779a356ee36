//! Pausing the writers of an account for a transaction that reads ranges and keeps losing, since ranges cannot be
//! locked. It holds a short lease in the cluster, which gateways check in the background while they write.
//!
//! The pause only lets that transaction finish; validation keeps it correct. So a writer may notice the lease late,
//! and a gateway of release 0.2 may ignore it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Error, Refusal, Result};
use nokv_spaces::{AccountId, Sweeper as Lease};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::redis::connection::serve::Shared;

/// Time between two reads of the lease by a gateway that writes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The same after permission was denied: each attempt is a line in the cluster's audit log.
const DENIED_INTERVAL: Duration = Duration::from_secs(3_600);
/// Time after the start of a read of the lease until which writers wait for it. Its region may be unavailable.
const READ_WAIT: Duration = Duration::from_millis(250);
const WAIT_STEP: Duration = Duration::from_millis(20);
const LEASE_MS: u64 = 2_000;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The lease as this gateway last read it.
#[derive(Default)]
pub(crate) struct KnownPause {
    known: Arc<Mutex<Known>>,
    was_read: Arc<Notify>,
}

#[derive(Default)]
struct Known {
    lease: Option<Lease>,
    next_check: Option<Instant>,
    fresh_until: Option<Instant>,
    /// While the lease is being read: the time at which writers stop waiting for the result.
    awaited_until: Option<Instant>,
}

/// Keeps other writers paused until it is dropped.
pub(crate) struct Pause {
    _release: oneshot::Sender<()>,
}

impl Shared {
    fn pause_key(&self) -> Bytes {
        Lease::pause_key(self.databases.account())
    }

    /// The lease as last read. Starts another read if one is due.
    fn known_pause(&self) -> Option<Lease> {
        let (mut known, now) = (self.pause.known.lock(), Instant::now());
        if known.next_check.is_none_or(|due| due <= now) {
            known.next_check = Some(now + self.deadline());
            known.awaited_until = Some(now + READ_WAIT);
            let (known, was_read) = (self.pause.known.clone(), self.pause.was_read.clone());
            let (client, key) = (self.gateway.client().clone(), self.pause_key());
            tokio::spawn(async move {
                let record = client.get(key).await;
                let refusal = record.as_ref().err().and_then(Error::refusal);
                let is_denied = matches!(refusal, Some(Refusal::NotPermitted { .. }));
                let next_check = Instant::now() + if is_denied { DENIED_INTERVAL } else { CHECK_INTERVAL };
                *known.lock() = Known {
                    lease: record.ok().flatten().as_ref().and_then(Lease::decode),
                    next_check: Some(next_check),
                    fresh_until: Some(next_check + CHECK_INTERVAL),
                    awaited_until: None,
                };
                was_read.notify_waiters();
            });
        }
        known.lease
    }

    /// The same, but waits for that read if the last one is stale, as it is on a gateway that was idle.
    async fn fresh_pause(&self) -> Option<Lease> {
        let was_read = self.pause.was_read.notified();
        self.known_pause();
        let Known { lease, fresh_until, awaited_until, .. } = *self.pause.known.lock();
        let now = Instant::now();
        let is_stale = fresh_until.is_none_or(|until| until <= now);
        let Some(until) = awaited_until.filter(|until| is_stale && now < *until) else { return lease };
        let _ = timeout_at(until, was_read).await;
        self.known_pause()
    }

    /// Waits for the end of the current pause, if there is one, but not for one that follows it.
    pub(crate) async fn wait_while_paused(&self, deadline: Instant) -> Result<()> {
        let Some(Lease { holder, .. }) = self.fresh_pause().await else { return Ok(()) };
        let began = Instant::now();
        while let Some(lease) = self.known_pause().filter(|lease| lease.holder == holder)
            && lease.until_ms > self.clock.now(self.gateway.client()).await?.physical_ms()
        {
            if Instant::now() >= deadline {
                let last = "writes are paused for a flush, or for a transaction that lists keys".to_owned();
                return Err(Error::Unavailable { operation: "write", waited: began.elapsed(), last });
            }
            sleep(WAIT_STEP).await;
        }
        Ok(())
    }

    /// Pauses other writers. `None` if another transaction has done so, or the lease cannot be written.
    pub(crate) async fn pause_writers(&self) -> Option<Pause> {
        let client = self.gateway.client().with_deadline(Duration::from_millis(LEASE_MS)).without_standby_wait();
        let (key, holder) = (self.pause_key(), fastrand::u64(..));
        if !set_lease(&client, &key, holder, true).await.unwrap_or(false) {
            return None;
        }
        let (release, mut released) = oneshot::channel();
        tokio::spawn(async move {
            // After an error the lease expires, and the transaction competes with other writers again.
            while timeout(RENEWAL_INTERVAL, &mut released).await.is_err() {
                let _ = set_lease(&client, &key, holder, true).await;
            }
            let _ = set_lease(&client, &key, holder, false).await;
        });
        // Other gateways need this time to notice.
        sleep(2 * CHECK_INTERVAL).await;
        Some(Pause { _release: release })
    }
}

/// Waits while the writers of `account` are paused, up to the client's deadline. For the sweep, whose deletions change
/// ranges too.
pub(crate) async fn yield_to_pause(client: &Client, account: AccountId) -> Result<()> {
    let deadline = Instant::now() + client.deadline();
    while let Some(lease) = client.get(Lease::pause_key(account)).await?.as_ref().and_then(Lease::decode)
        && lease.until_ms > client.timestamp().await?.physical_ms()
        && Instant::now() < deadline
    {
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Acquires, renews or releases the lease. False if it has another holder.
async fn set_lease(client: &Client, key: &Bytes, holder: u64, is_held: bool) -> Result<bool> {
    let mut transaction = client.begin().await?;
    let now_ms = transaction.start_ts().physical_ms();
    let lease = transaction.get(key).await?.as_ref().and_then(Lease::decode);
    if lease.is_some_and(|lease| lease.holder != holder && lease.until_ms > now_ms) {
        return Ok(false);
    }
    if is_held {
        transaction.put(key, Lease { holder, until_ms: now_ms + LEASE_MS }.record())?;
    } else {
        transaction.delete(key)?;
    }
    transaction.commit().await.map(|_| true)
}
