//! Transfers that lock both accounts before they read them, one after the other and in any order, so that circles of
//! waiting transactions close. And what must be true of locks that no history shows: one that was acknowledged holds
//! for its time, nobody waits for one that is gone, and nobody waits in a circle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{AbortReason, Client, Error, Transaction};
use nokv_engine::{Cf, Engine as _, ReadView as _};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::ErrorCode;
use tokio::time::Instant;

use super::Workloads;
use super::bank::{Bank, Transfer};
use crate::random::Random;
use crate::world::World;

/// Interval between two looks at those who wait.
const LOOK: Duration = Duration::from_millis(5);
/// Time within which whoever waits for a lock that is released has noticed.
const WOKEN_WITHIN: Duration = Duration::from_millis(100);

impl Bank {
    /// A transfer of `transfer` under locks.
    pub(super) async fn transfer_locked(
        &self,
        workloads: &Workloads,
        client: &Client,
        transfer: Transfer,
        random: &mut Random,
    ) -> Result<(), Error> {
        let mut transaction = client.begin_pessimistic().await?;
        let (start_ts, [from, to]) = (transaction.start_ts(), transfer.keys());
        let source = transaction.get_for_update(&from).await.inspect_err(|error| waited(workloads, error))?;
        if random.chance(200) {
            tokio::time::sleep(random.millis(1, 400)).await;
        }
        let target = transaction.get_for_update(&to).await.inspect_err(|error| waited(workloads, error))?;
        if random.chance(100) {
            tokio::time::sleep(random.millis(1, 400)).await;
        }
        transfer.write(&mut transaction, [source, target], random)?;
        let outcome = transaction.commit().await.map(drop);
        if let Err(error @ Error::Aborted { reason: AbortReason::Refused(_), .. }) = &outcome
            && error.code() == ErrorCode::LockLost
        {
            expect_to_be_over(workloads, client, start_ts).await;
        }
        outcome
    }
}

/// Without faults, everybody gets a lock in time: whoever would wait for ever gets an error at once.
fn waited(workloads: &Workloads, error: &Error) {
    if workloads.scenario.is_still() && matches!(error, Error::Locked { .. } | Error::Unavailable { .. }) {
        workloads.world.violate("nobody waits in a circle", error.to_string());
    }
}

/// Whoever lost its locks had them for as long as it was promised, by the clock of all clients.
async fn expect_to_be_over(workloads: &Workloads, client: &Client, start_ts: Timestamp) {
    let Ok(now) = client.timestamp().await else { return };
    let ttl_ms = client.options().lock_ttl_ms(0, Duration::ZERO);
    let is_collected = workloads.world.safe_point() > start_ts;
    if !is_collected && !start_ts.ttl_over(ttl_ms, now) {
        let what = format!("transaction {start_ts} lost a lock by {now}, which was to live for {ttl_ms} ms");
        workloads.world.violate("acknowledged locks hold", what);
    }
}

/// Looks for waiters whom nobody has woken, for ever. Only for clusters whose leaders stay where they are.
pub async fn watch_waiters(world: Arc<World>) {
    let mut since = BTreeMap::new();
    loop {
        tokio::time::sleep(LOOK).await;
        let mut now = BTreeMap::new();
        for node in world.nodes() {
            for wait in node.executor.lock_waits() {
                let key = Key::encode(&wait.key);
                if !matches!(node.engine.view().get(Cf::Lock, key.as_encoded()), Ok(None)) {
                    continue;
                }
                let waiter = (node.store, wait.txn, wait.key.clone());
                let first = since.get(&waiter).copied().unwrap_or_else(Instant::now);
                if first.elapsed() > WOKEN_WITHIN {
                    let what = format!("{} waits for {}, which nobody holds", wait.txn, wait.key.escape_ascii());
                    world.violate("who waits for a released lock is woken", what);
                }
                now.insert(waiter, first);
            }
        }
        since = now;
    }
}

/// Takes and releases the lock of every account: what a client has left there when it died goes by that.
///
/// # Errors
/// The client's: ask again.
pub(super) async fn clear(client: &Client, accounts: impl IntoIterator<Item = String>) -> Result<(), Error> {
    let mut transaction: Transaction = client.begin_pessimistic().await?;
    transaction.lock_keys(accounts).await
}
