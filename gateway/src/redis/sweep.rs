//! One expiry pass over the Redis databases: deletes expired entries, and the elements of collections that were deleted
//! or replaced. It is paced, and records the number of entries of each database for `DBSIZE` and `INFO`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Error, Mutation, Result, ScanRange};
use nokv_spaces::{AccountId, Counts, Database, Sweeper};
use slog::debug;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::serve::Shared;
use super::exec::database::Databases;
use super::exec::pause::yield_to_pause;
use super::sweep_rows::Sorted;

/// Pause between two pages.
const PAGE_PAUSE: Duration = Duration::from_millis(20);
const PAGE_ROWS: usize = 128;
/// Orphaned elements that are collected before they are deleted, and that one transaction deletes.
const ORPHANS_MAX: usize = 50_000;
const ORPHANS_AT_ONCE: usize = 512;
/// Least time for which orphaned elements are kept. A read without a snapshot that takes longer starts over with one.
pub(crate) const ORPHAN_GRACE: Duration = Duration::from_secs(10);
/// Longest time between two reads of the numbers that `INFO` shows.
const COUNTS_AGE_MAX: Duration = Duration::from_secs(60);

/// Sweeps the databases of all accounts once, and returns the number of rows deleted. It may be cancelled at any time.
pub(crate) async fn sweep_databases(client: &Client) -> Result<u64> {
    let client = &client.in_one_history();
    let (mut pass, mut removed) = (Pass { client, orphans: Vec::new() }, 0);
    for database in Databases::of_all(client).await? {
        let (start, end) = database.prefix_range(&[]);
        let (mut range, mut counts) = (ScanRange { start, end }, Counts::default());
        while range.start < range.end {
            sleep(PAGE_PAUSE).await;
            removed += pass.page(database, &mut range, &mut counts).await?;
            if pass.orphans.len() >= ORPHANS_MAX {
                removed += pass.remove_orphans().await?;
            }
        }
        client.put(Sweeper::count_key(database), counts.record()).await?;
    }
    Ok(removed + pass.remove_orphans().await?)
}

struct Pass<'c> {
    client: &'c Client,
    /// Elements whose collection is gone. A command may have read its entry just before, so they stay for
    /// [`ORPHAN_GRACE`].
    orphans: Vec<(AccountId, Bytes)>,
}

impl Pass<'_> {
    /// Deletes the orphans once no command can be reading them.
    async fn remove_orphans(&mut self) -> Result<u64> {
        let orphans = std::mem::take(&mut self.orphans);
        if !orphans.is_empty() {
            // Gateways of release 0.2 rely on the timeout alone.
            sleep(ORPHAN_GRACE.max(self.client.deadline())).await;
        }
        for keys in orphans.chunks(ORPHANS_AT_ONCE) {
            sleep(PAGE_PAUSE).await;
            if let Some((account, _)) = keys.first() {
                yield_to_pause(self.client, *account).await?;
            }
            self.client.write_together(keys.iter().map(|(_, key)| Mutation::delete(key)).collect()).await?;
        }
        Ok(orphans.len() as u64)
    }

    /// Deletes the expired entries in the first page of `range`, and advances `range` past it.
    async fn page(&mut self, database: Database, range: &mut ScanRange, counts: &mut Counts) -> Result<u64> {
        let mut transaction = self.client.begin().await?;
        let rows = transaction.scan(range.clone(), PAGE_ROWS).await?;
        // The page may begin among the elements of a collection.
        let owner = rows.first().and_then(|(key, _)| database.owner_of(key));
        let head = match owner {
            Some((name, _)) => transaction.get(database.entry(&name)).await?,
            None => None,
        };
        let sorted = Sorted::new(database, &rows, head.as_ref(), transaction.start_ts());
        if !sorted.orphans.is_empty() {
            // They are deleted later, without another look at their entry.
            self.client.anchor_pin().await?;
        }
        if !sorted.expired.is_empty() {
            yield_to_pause(self.client, database.space().account).await?;
        }
        sorted.expired.iter().try_for_each(|key| transaction.delete(key))?;
        range.start = if rows.len() == PAGE_ROWS { sorted.next } else { range.end.clone() };
        self.orphans.extend(sorted.orphans.into_iter().map(|key| (database.space().account, key)));
        counts.add(sorted.counts);
        match transaction.commit().await {
            // One of them was written again. The next pass deletes the others.
            Err(Error::Aborted { .. }) => Ok(0),
            outcome => outcome.map(|_| sorted.expired.len() as u64),
        }
    }
}

impl Shared {
    /// The number of entries that a database had when it was last swept.
    pub(super) async fn last_count(&self, database: Database) -> Result<u64> {
        let record = self.gateway.client().get(Sweeper::count_key(database)).await?;
        Ok(record.as_ref().and_then(Counts::decode).unwrap_or_default().entries)
    }

    /// Keeps the numbers that `INFO` shows current, whichever process sweeps. It never returns.
    pub(super) async fn follow_counts(self: &Arc<Self>, mut counted: watch::Receiver<()>) {
        loop {
            let _ = timeout(COUNTS_AGE_MAX, counted.changed()).await;
            if let Err(error) = self.current().read_counts().await {
                debug!(self.gateway.log(), "failed to refresh the key counts of INFO"; "error" => %error);
            }
        }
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
