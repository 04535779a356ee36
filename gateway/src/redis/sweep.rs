//! One expiry pass over the Redis databases: deletes expired entries, and the elements of collections that were deleted
//! or replaced. It records the number of entries of each database for `INFO`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::expiry::{EntriesOnly, Remover, sweep};
use nokv_client::{Client, Error, Mutation, Result, Transaction};
use nokv_spaces::{AccountId, Counts, Database, Space, Sweeper};
use parking_lot::Mutex;
use slog::debug;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::connection::serve::Shared;
use super::exec::database::Databases;
use super::exec::pause::yield_to_pause;

/// Memory of the orphaned elements that wait together, and the number of such batches.
const BATCH_BYTES: usize = 4 << 20;
const BATCHES_MAX: usize = 8;
/// Orphaned elements that one transaction deletes.
const ORPHANS_AT_ONCE: usize = 512;
/// Least time for which orphaned elements are kept. A read without a snapshot that takes longer starts over with one.
pub(crate) const ORPHAN_GRACE: Duration = Duration::from_secs(10);
/// Time for which `INFO` shows the same numbers, and the same after a failure: a denial is a line in the audit log.
const COUNTS_KEPT: Duration = Duration::from_secs(1);
const COUNTS_RETRY: Duration = Duration::from_secs(60);

/// Sweeps the databases of all accounts once, and returns the number of rows deleted. It may be cancelled at any time.
pub(crate) async fn sweep_databases(client: &Client) -> Result<u64> {
    let client = &client.in_one_history();
    let spaces: Vec<_> = Databases::of_all(client).await?.into_iter().map(Database::space).collect();
    let pass = Pass { client, orphans: Mutex::default(), batches: Semaphore::new(BATCHES_MAX) };
    let mut removed = Ok(0);
    for (space, swept) in sweep(client, &spaces, &pass).await? {
        if let Ok(swept) = &swept {
            let key = Sweeper::count_key(Database::of(space.account, space.id));
            // A full disk rejects this, but not the deletion of the orphans.
            let recorded = client.put(key, swept.counts.record()).await;
            removed = removed.and_then(|before: u64| recorded.map(|_| before));
        }
        removed = removed.and_then(|before: u64| swept.map(|swept| before + swept.removed));
    }
    pass.remove_orphans(1).await?;
    Ok(removed? + pass.orphans.into_inner().removed)
}

struct Pass<'c> {
    client: &'c Client,
    orphans: Mutex<Orphans>,
    batches: Semaphore,
}

/// Elements whose collection is gone. A command may have read its entry just before, so they stay for [`ORPHAN_GRACE`].
#[derive(Default)]
struct Orphans {
    keys: Vec<Bytes>,
    bytes: usize,
    removed: u64,
}

impl Remover for Pass<'_> {
    type Error = Error;

    async fn remove(&self, space: Space, transaction: Transaction, keys: &[Bytes]) -> Result<bool> {
        yield_to_pause(self.client, space.account).await?;
        EntriesOnly.remove(space, transaction, keys).await
    }

    async fn orphaned(&self, keys: Vec<Bytes>) -> Result<()> {
        // They are deleted later, without another look at their entry.
        self.client.anchor_pin().await?;
        {
            let mut orphans = self.orphans.lock();
            orphans.bytes += keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
            orphans.keys.extend(keys);
        }
        self.remove_orphans(BATCH_BYTES).await
    }
}

impl Pass<'_> {
    /// Deletes the orphans once no command can be reading them, if there are enough.
    async fn remove_orphans(&self, bytes_min: usize) -> Result<()> {
        let _turn = self.batches.acquire().await;
        let mut batch = {
            let mut orphans = self.orphans.lock();
            if orphans.bytes < bytes_min {
                return Ok(());
            }
            orphans.bytes = 0;
            std::mem::take(&mut orphans.keys)
        };
        batch.sort_unstable();
        // Gateways of release 0.2 rely on the timeout alone.
        sleep(ORPHAN_GRACE.max(self.client.deadline())).await;
        for (account, keys) in transactions(&batch) {
            yield_to_pause(self.client, account).await?;
            self.client.write_together(keys.iter().map(Mutation::delete).collect()).await?;
        }
        self.orphans.lock().removed += batch.len() as u64;
        Ok(())
    }
}

/// Divides sorted keys so that each transaction has one account, for whose pause it waits.
fn transactions(keys: &[Bytes]) -> Vec<(AccountId, &[Bytes])> {
    let accounts = keys.chunk_by(|one, other| AccountId::of_key(one) == AccountId::of_key(other));
    let chunks = accounts.flat_map(|keys| keys.chunks(ORPHANS_AT_ONCE));
    chunks.filter_map(|keys| Some((AccountId::of_key(keys.first()?), keys))).collect()
}

impl Shared {
    /// Starts to read the numbers that `INFO` shows, unless they are recent. The caller need not wait for the task.
    pub(super) fn refresh_counts(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let mut due = self.counts_due.lock();
        if Instant::now() < *due {
            return None;
        }
        *due = Instant::now() + COUNTS_RETRY;
        let shared = self.clone();
        Some(tokio::spawn(async move {
            match shared.read_counts().await {
                Ok(()) => *shared.counts_due.lock() = Instant::now() + COUNTS_KEPT,
                Err(error) => {
                    debug!(shared.gateway.log(), "failed to refresh the key counts of INFO"; "error" => %error)
                }
            }
        }))
    }

    async fn read_counts(&self) -> Result<()> {
        let client = self.gateway.client();
        let databases = self.databases.existing(client).await?;
        let records = client.batch_get(databases.iter().map(|(_, database)| Sweeper::count_key(*database))).await?;
        let of = |database| records.get(&Sweeper::count_key(database)).and_then(Counts::decode);
        let counts = databases.into_iter().filter_map(|(number, database)| Some((number, of(database)?)));
        *self.counts.lock() = counts.collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::SpaceId;

    use super::*;

    #[test]
    fn orphans_of_two_accounts_are_not_deleted_together() {
        let (none, one, two) = (AccountId::NONE, AccountId(1), AccountId(2));
        let of = |(account, count)| vec![Database::of(account, SpaceId(1)).elements(b"list", 1); count];
        let keys = [(none, 1), (one, ORPHANS_AT_ONCE + 2), (two, 3)].map(of).concat();
        let sizes = Vec::from_iter(transactions(&keys).into_iter().map(|(account, keys)| (account, keys.len())));
        assert_eq!(sizes, [(none, 1), (one, ORPHANS_AT_ONCE), (one, 2), (two, 3)]);
    }
}
