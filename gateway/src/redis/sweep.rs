//! Removal of what nobody sees but takes space, slowly, by one gateway of all: entries that have expired, and elements
//! of collections that were deleted or replaced.
//!
//! Whoever sweeps holds a lease, a record in the cluster, and renews it as it goes. On the way it counts the entries of
//! each database, for `DBSIZE` and `INFO`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Error, Mutation, Result, ScanRange};
use nokv_spaces::{Counts, Database, Sweeper};
use slog::{debug, info};
use tokio::sync::watch;

use super::connection::serve::Shared;
use super::exec::database::Databases;
use super::sweep_rows::Sorted;

/// Pause between two passes, and between two pages of one.
const PASS_PAUSE: Duration = Duration::from_secs(60);
const PAGE_PAUSE: Duration = Duration::from_millis(20);
const PAGE_ROWS: usize = 128;
/// Time for which a lease is taken, far above that of a page.
const LEASE_MS: u64 = 60_000;
/// Elements that are remembered until they can go, and removed at once.
const ORPHANS_MAX: usize = 50_000;
const ORPHANS_AT_ONCE: usize = 512;

/// Sweeps all databases again and again, whenever no other gateway does, until `stopped`.
pub(super) async fn sweep(shared: Arc<Shared>, mut stopped: watch::Receiver<bool>) {
    let log = shared.gateway.log().clone();
    // Zero is nobody.
    let mut pass = Pass { shared, holder: fastrand::u64(1..), orphans: Vec::new() };
    loop {
        match pass.run(&stopped).await {
            Ok(0) => {}
            Ok(removed) => info!(log, "expired entries and their elements were removed"; "rows" => removed),
            Err(error) => debug!(log, "expired entries are left for the next time"; "error" => %error),
        }
        if let Err(error) = pass.shared.read_counts().await {
            debug!(log, "INFO shows old numbers of keys"; "error" => %error);
        }
        if *stopped.borrow() || wait(PASS_PAUSE, &mut stopped).await {
            // Another need not wait for the lease to end. If this fails, it does.
            let _ = pass.lease(0).await;
            return;
        }
    }
}

/// True if it was stopped meanwhile.
async fn wait(pause: Duration, stopped: &mut watch::Receiver<bool>) -> bool {
    tokio::time::timeout(pause, stopped.wait_for(|stopped| *stopped)).await.is_ok()
}

struct Pass {
    shared: Arc<Shared>,
    holder: u64,
    /// Elements whose collection is gone. Somebody may have read its entry just before, so they stay for as long as a
    /// command may take.
    orphans: Vec<Bytes>,
}

impl Pass {
    /// Sweeps all databases once, if the lease can be had, and returns the number of rows removed.
    async fn run(&mut self, stopped: &watch::Receiver<bool>) -> Result<u64> {
        let mut removed = 0;
        if !self.lease(LEASE_MS).await? {
            return Ok(0);
        }
        for database in Databases::of_all(self.shared.gateway.client()).await? {
            let (start, end) = database.prefix_range(&[]);
            let (mut range, mut counts) = (ScanRange { start, end }, Counts::default());
            while range.start < range.end {
                if wait(PAGE_PAUSE, &mut stopped.clone()).await || !self.lease(LEASE_MS).await? {
                    return Ok(removed);
                }
                removed += self.page(database, &mut range, &mut counts).await?;
                if self.orphans.len() >= ORPHANS_MAX {
                    removed += self.remove_orphans(stopped).await?;
                }
            }
            self.shared.gateway.client().put(Sweeper::count_key(database), counts.record()).await?;
        }
        Ok(removed + self.remove_orphans(stopped).await?)
    }

    /// Removes elements that no command can be reading any more.
    async fn remove_orphans(&mut self, stopped: &watch::Receiver<bool>) -> Result<u64> {
        let orphans = std::mem::take(&mut self.orphans);
        if orphans.is_empty() || wait(self.shared.deadline(), &mut stopped.clone()).await {
            return Ok(0);
        }
        for keys in orphans.chunks(ORPHANS_AT_ONCE) {
            if wait(PAGE_PAUSE, &mut stopped.clone()).await || !self.lease(LEASE_MS).await? {
                return Ok(0);
            }
            self.shared.gateway.client().write_together(keys.iter().map(Mutation::delete).collect()).await?;
        }
        Ok(orphans.len() as u64)
    }

    /// Takes or renews the lease for so many milliseconds; with none it is given back. False: another has it.
    async fn lease(&self, ms: u64) -> Result<bool> {
        let mut transaction = self.shared.gateway.client().begin().await?;
        let now_ms = transaction.start_ts().physical_ms();
        let key = Sweeper::lease_key();
        let found = transaction.get(&key).await?.as_ref().and_then(Sweeper::decode);
        match found {
            Some(lease) if lease.holder != self.holder && lease.until_ms > now_ms => return Ok(false),
            // Renewed in good time, and not with each page.
            Some(lease) if lease.holder == self.holder && lease.until_ms > now_ms + ms / 2 && ms > 0 => {
                return Ok(true);
            }
            _ => {}
        }
        transaction.put(key, Sweeper { holder: self.holder, until_ms: now_ms + ms }.record())?;
        match transaction.commit().await {
            Ok(_) => Ok(true),
            Err(Error::Aborted { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes what has expired of the first page of `range`, and leaves the rest there.
    async fn page(&mut self, database: Database, range: &mut ScanRange, counts: &mut Counts) -> Result<u64> {
        let mut transaction = self.shared.gateway.client().begin().await?;
        let rows = transaction.scan(range.clone(), PAGE_ROWS).await?;
        // The page may begin among the elements of a collection.
        let owner = rows.first().and_then(|(key, _)| database.owner_of(key));
        let head = match owner {
            Some((name, _)) => transaction.get(database.entry(&name)).await?,
            None => None,
        };
        let sorted = Sorted::new(database, &rows, head.as_ref(), transaction.start_ts());
        sorted.expired.iter().try_for_each(|key| transaction.delete(key))?;
        range.start = if rows.len() == PAGE_ROWS { sorted.next } else { range.end.clone() };
        self.orphans.extend(sorted.orphans);
        counts.add(sorted.counts);
        match transaction.commit().await {
            // Somebody has written one of them anew: the next pass sees to the others.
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

    /// Reads the numbers that `INFO` shows.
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
