//! Removal of what nobody sees any more in spaces: expired entries, which `expiry/` finds, and what is left of dropped
//! spaces.

use std::time::Duration;

use bytes::Bytes;
use nokv_spaces::{AccountId, Directory, Dropped, Kind, Replay, Section, Space};
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::expiry::{self, EntriesOnly};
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
    /// all accounts. Returns the number of entries deleted. It may be cancelled at any time. From cluster version 0.4
    /// on, it reads only around entries that have expired or were written since the last sweep.
    ///
    /// Gateways, and the nodes of a cluster that hosts placement, do this every ten minutes. Call it periodically in a
    /// cluster that has neither, or whose nodes are older than release 0.3.
    ///
    /// # Errors
    /// As [`Client::run`]. Entries that were deleted before the error stay deleted.
    pub async fn sweep_spaces(&self) -> Result<u64> {
        let (start, end) = Directory::ACCOUNTS.names();
        let client = self.in_one_history().with_reserved_keys();
        let accounts = client.scan(ScanRange { start, end }, usize::MAX).await?;
        let accounts = accounts.iter().filter_map(|(_, record)| Directory::ACCOUNTS.space(record).ok());
        let parts: Vec<_> = accounts.map(|part| AccountId(part.id.0)).chain([AccountId::NONE]).collect();
        let (mut removed, mut spaces) = (0, Vec::new());
        let dropping = async {
            for part in &parts {
                removed += client.sweep_dropped(*part).await?;
            }
            Ok::<(), Error>(())
        };
        let listing = async {
            for part in &parts {
                spaces.extend(client.spaces_to_sweep(*part).await?);
            }
            Ok(())
        };
        // A step that fails does not stop the later ones.
        let earlier = dropping.await.and(listing.await);
        for swept in expiry::sweep(&client, &spaces, &EntriesOnly).await?.into_values() {
            removed += swept?.removed;
        }
        earlier.map(|()| removed)
    }

    /// The spaces of a part that have entries and no indexes. Deletes the summaries of those without entries.
    async fn spaces_to_sweep(&self, part: AccountId) -> Result<Vec<Space>> {
        let of_entry = |key: &Bytes| Space::containing(key).map(|space| (space, space.prefix_range(&[]).1));
        let mut spaces = self.spaces_in(Space::all_entries(part), of_entry).await?;
        spaces.extend(self.spaces_in(Replay::all(part), of_entry).await?);
        // Earlier releases drop a space without its summary.
        let of_summary = |key: &Bytes| Section::space_of(key).map(|space| (space, Section::records(space).1));
        for space in self.spaces_in(Section::all(part), of_summary).await? {
            if space.kind != Kind::Database && spaces.binary_search(&space).is_err() {
                let (start, end) = Section::records(space);
                self.remove_rows(ScanRange { start, end }).await?;
            }
        }
        let indexed = self.indexed_spaces(part).await?;
        spaces.retain(|space| indexed.binary_search(space).is_err());
        Ok(spaces)
    }

    /// The spaces that have a key in a range, in order. `of` gives the space of a key, and the end of its keys.
    async fn spaces_in(
        &self,
        (start, end): (Bytes, Bytes),
        of: fn(&Bytes) -> Option<(Space, Bytes)>,
    ) -> Result<Vec<Space>> {
        let (mut rest, mut spaces) = (ScanRange { start, end }, Vec::new());
        while rest.start < rest.end {
            let now = self.timestamp().await?;
            let Some(key) = self.scan_keys_at(rest.clone(), 1, now).await?.pop() else { break };
            let (space, behind) = of(&key).unzip();
            spaces.extend(space);
            rest.start = behind.unwrap_or_else(|| successor(&key));
        }
        Ok(spaces)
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
        let removed = self.remove_rows(ScanRange { start, end }).await?;
        if dropped.is_over(self.timestamp().await?) {
            self.delete(dropped.key()).await?;
        }
        Ok(removed)
    }

    async fn remove_rows(&self, mut range: ScanRange) -> Result<u64> {
        let (mut removed, mut attempt) = (0, 1);
        while !range.ends_at(&range.start) {
            match self.remove_page(&range).await {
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

    /// Removes the first page of `range`; returns the number of entries, and where the rest begins.
    async fn remove_page(&self, range: &ScanRange) -> Result<(u64, Bytes)> {
        let mut transaction = self.with_isolation(Isolation::Snapshot).begin().await?;
        let page = self.scan_keys_at(range.clone(), PAGE_ROWS, transaction.start_ts()).await?;
        let next = match page.last() {
            Some(last) if page.len() == PAGE_ROWS => successor(last),
            _ => range.end.clone(),
        };
        page.iter().try_for_each(|key| transaction.delete(key))?;
        transaction.commit().await?;
        Ok((page.len() as u64, next))
    }
}
