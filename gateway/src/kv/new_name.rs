//! The name of a deleted bucket or account is not given out again while a gateway may remember where it led.
//! What that gateway wrote from then on would be acknowledged, and lost.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_client::{Client, Refusal, Timestamp, Transaction};

use super::error::Result;
use crate::waits::WAITS;

/// The outcome of a transaction that may give out a name.
pub(super) enum Named<T> {
    Done(T),
    /// It has written nothing, and runs again after `wait`, when the deletion at `deleted` is old enough.
    After {
        wait: Duration,
        deleted: Timestamp,
    },
}

/// Tells which names were deleted lately.
pub(super) struct Names {
    client: Client,
    /// The last deletion that was waited for, or zero. Timestamps need not show the wait: a standby's can stand still.
    waited_for: Timestamp,
}

impl Names {
    /// How long to wait before the records `keys`, which are absent at `now`, may be written.
    pub(super) async fn wait_for<T, const N: usize>(
        &self,
        keys: [Bytes; N],
        now: Timestamp,
    ) -> Result<Option<Named<T>>> {
        let then = Timestamp::compose(now.physical_ms().saturating_sub(WAITS.remembered_ms()), 1);
        for key in keys {
            let deleted = match self.client.written_between(&key, then, now).await {
                // A deletion may have been collected already. After a wait it is old enough.
                Err(error) if matches!(error.refusal(), Some(Refusal::SnapshotTooOld { .. })) => {
                    self.waited_for.is_zero().then_some(now)
                }
                deleted => deleted?,
            };
            if let Some(deleted) = deleted.filter(|deleted| *deleted > self.waited_for) {
                let wait = Duration::from_millis(deleted.physical_ms() - then.physical_ms() + 1);
                return Ok(Some(Named::After { wait, deleted }));
            }
        }
        Ok(None)
    }
}

/// Runs `work` as [`Client::run`] does, until it is done. Its waits do not count towards the deadline.
pub(super) async fn name_anew<T>(
    client: &Client,
    work: impl for<'t> Fn(&'t mut Transaction, Names) -> BoxFuture<'t, Result<Named<T>>>,
) -> Result<T> {
    let mut waited_for = Timestamp::ZERO;
    loop {
        match client
            .run(|transaction, _attempt| work(transaction, Names { client: client.clone(), waited_for }))
            .await?
        {
            Named::Done(done) => return Ok(done),
            Named::After { wait, deleted } => {
                tokio::time::sleep(wait).await;
                waited_for = deleted;
            }
        }
    }
}
