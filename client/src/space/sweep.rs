//! Removal of what nobody sees any more in spaces: expired entries, and what is left of dropped spaces. Page by page,
//! each in a transaction, so that an entry which was written anew meanwhile is a conflict, and stays.

use std::time::Duration;

use bytes::Bytes;
use nokv_spaces::{AccountId, Directory, Dropped, Kind, Lifetime, Replay, Space};
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::read::scan::{ScanRange, successor};
use crate::txn::isolation::Isolation;

/// Entries that are read, and removed together at most.
const PAGE_ROWS: usize = 512;
/// Times that a page is read again because of others, before it is left for the next call.
const ATTEMPTS: u32 = 5;
/// Gateways serve a deleted bucket from their caches for less than this, and must not see its entries vanish.
const BUCKET_CACHED: Duration = Duration::from_secs(6);

impl Client {
    /// Deletes expired entries of spaces, the data of dropped spaces, and the gateway's expired idempotency records, in
    /// all accounts. Returns the number of entries deleted. It reads all spaces, and may be cancelled at any time.
    ///
    /// Gateways, and the nodes of a cluster that hosts placement, do this every ten minutes. Call it periodically in a
    /// cluster that has neither, or whose nodes are older than release 0.3.
    ///
    /// # Errors
    /// As [`Client::run`]. Entries that were deleted before the error stay deleted.
    pub async fn sweep_spaces(&self) -> Result<u64> {
        let (start, end) = Directory::ACCOUNTS.names();
        let client = self.in_one_history();
        let accounts = client.scan(ScanRange { start, end }, usize::MAX).await?;
        let accounts = accounts.iter().filter_map(|(_, record)| Directory::ACCOUNTS.space(record).ok());
        let mut removed = 0;
        for part in accounts.map(|part| AccountId(part.id.0)).chain([AccountId::NONE]) {
            removed += client.sweep_part(part).await?;
        }
        Ok(removed)
    }

    async fn sweep_part(&self, part: AccountId) -> Result<u64> {
        let mut removed = self.sweep_dropped(part).await?;
        let (mut start, behind) = Space::all_entries(part);
        for space in self.indexed_spaces(part).await? {
            let (end, next) = space.prefix_range(&[]);
            removed += self.sweep(ScanRange { start, end }, false).await?;
            start = next;
        }
        removed += self.sweep(ScanRange { start, end: behind }, false).await?;
        let (start, end) = Replay::all(part);
        removed += self.sweep(ScanRange { start, end }, false).await?;
        Ok(removed)
    }

    async fn sweep_dropped(&self, part: AccountId) -> Result<u64> {
        let (start, end) = Dropped::all(part);
        let records = self.scan(ScanRange { start, end }, usize::MAX).await?;
        if !records.is_empty() {
            self.anchor_pin().await?;
        }
        // A record has the time at which its deletion began. It may have been committed only now.
        let (forgotten, mut removed) = (Instant::now() + BUCKET_CACHED, 0);
        for (key, record) in records {
            // What a newer version has written is its business.
            let Ok(dropped) = Dropped::decode(&key, &record) else { continue };
            if !dropped.is_over(self.timestamp().await?) {
                let (start, end) = dropped.space.prefix_range(&[]);
                if self.scan(ScanRange { start, end }, 1).await?.is_empty() {
                    continue;
                }
                sleep_until(forgotten).await;
            }
            removed += self.remove_dropped(&dropped).await?;
        }
        Ok(removed)
    }

    /// Spaces whose entries have others that lead to them, in order. Gateways remove them together.
    async fn indexed_spaces(&self, part: AccountId) -> Result<Vec<Space>> {
        let (start, end) = Directory::all_spaces(part);
        let names = self.scan(ScanRange { start, end }, usize::MAX).await?;
        let directory = Directory::of(part, Kind::Space);
        let indexed = names.iter().filter_map(|(_, record)| directory.space_with_options(record).ok());
        let mut indexed: Vec<_> = indexed.filter(|(_, it)| !it.indexes.is_empty()).map(|(space, _)| space).collect();
        indexed.sort_unstable();
        Ok(indexed)
    }

    /// Removes all that a dropped space has, and returns the number of entries.
    pub(crate) async fn remove_dropped(&self, dropped: &Dropped) -> Result<u64> {
        let (start, end) = dropped.space.prefix_range(&[]);
        let removed = self.sweep(ScanRange { start, end }, true).await?;
        if dropped.is_over(self.timestamp().await?) {
            self.delete(dropped.key()).await?;
        }
        Ok(removed)
    }

    async fn sweep(&self, mut range: ScanRange, goes_whole: bool) -> Result<u64> {
        let (mut removed, mut attempt) = (0, 1);
        while !range.ends_at(&range.start) {
            match self.sweep_page(&range, goes_whole).await {
                Ok((count, next)) => {
                    removed += count;
                    range.start = next;
                }
                Err(Error::Aborted { .. }) if attempt < ATTEMPTS => {
                    attempt += 1;
                    continue;
                }
                Err(error) => return Err(error),
            }
            attempt = 1;
        }
        Ok(removed)
    }

    /// Removes what may go of the first page of `range`; returns the number of entries, and where the rest begins.
    async fn sweep_page(&self, range: &ScanRange, goes_whole: bool) -> Result<(u64, Bytes)> {
        let mut transaction = self.with_isolation(Isolation::Snapshot).begin().await?;
        let page = transaction.scan(range.clone(), PAGE_ROWS).await?;
        let next = match page.last() {
            Some((last, _)) if page.len() == PAGE_ROWS => successor(last),
            _ => range.end.clone(),
        };
        let mut removed = 0;
        for (key, bytes) in page {
            if goes_whole || Lifetime::of(&bytes, transaction.start_ts()) == Lifetime::Expired {
                transaction.delete(key)?;
                removed += 1;
            }
        }
        transaction.commit().await?;
        Ok((removed, next))
    }
}
