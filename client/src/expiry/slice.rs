//! Reads one slice, page by page. Each page is read at the start of a transaction, so that an entry which is written
//! again before its deletion is a conflict, and stays.

use nokv_spaces::{Counts, Slice, Space, Tally};
use tokio::time::{Instant, sleep};

use super::rows::Sorted;
use super::{Remover, Sweep, bound_from, database_of};
use crate::read::scan::PageSize;
use crate::{Error, ScanRange, Transaction};

/// Times that a page is read because of conflicts, before it is left for the next sweep.
const ATTEMPTS: u32 = 5;
/// Longest time for which a slice is not read. A range deletion may leave no commit records.
const TRUSTED_MS: u64 = 7 * 86_400_000;

impl<R: Remover> Sweep<'_, R> {
    /// Sweeps the first slice of `range`.
    pub(super) async fn slice(&self, space: Space, mut range: ScanRange) -> Result<Slice, R::Error> {
        let (mut tally, mut size, mut attempt) = (Tally::default(), PageSize::of_sweep(self.page_rows), 1);
        while range.start < range.end {
            let transaction = self.client.begin().await?;
            let trusted_until_ms = transaction.start_ts().physical_ms() + TRUSTED_MS;
            let began = Instant::now();
            let sorted = self.page(space, &range, &mut size, &transaction).await?;
            let (took, is_clean) = (began.elapsed(), sorted.expired.is_empty() && sorted.orphans.is_empty());
            if sorted.expired.is_empty() || self.remover.remove(space, transaction, &sorted.expired).await? {
                self.record(space, |swept| swept.removed += sorted.expired.len() as u64);
            } else if attempt < ATTEMPTS {
                attempt += 1;
                continue;
            }
            if !sorted.orphans.is_empty() {
                self.remover.orphaned(sorted.orphans).await?;
            }
            tally.add(sorted.tally);
            // Until a sweep has seen that they are gone.
            tally.due_ms = if is_clean { tally.due_ms.min(trusted_until_ms) } else { 0 };
            (range.start, attempt) = (sorted.next, 1);
            if tally.weight >= u64::from(self.page_rows) {
                range.end = range.end.min(bound_from(space, &range.start));
            }
            if is_clean && sorted.tally.weight >= u64::from(self.page_rows) {
                // A search that finds nothing leaves half of the time to others.
                sleep(took).await;
            }
        }
        Ok(Slice { end: range.end, tally })
    }

    async fn page(
        &self,
        space: Space,
        range: &ScanRange,
        size: &mut PageSize,
        transaction: &Transaction,
    ) -> Result<Sorted, Error> {
        let (now, mut budget) = (transaction.start_ts(), self.client.budget("scan"));
        let mut page = self.client.page(range.start.clone(), range, usize::MAX, size, now, &mut budget).await?;
        page.pairs.retain(|(key, _)| !range.ends_at(key));
        let mut sorted = match database_of(space) {
            Some(database) => {
                // The page may begin among the elements of a collection.
                let owner = page.pairs.first().and_then(|(key, _)| database.owner_of(key));
                let head = match owner {
                    Some((name, _)) => transaction.get(database.entry(&name)).await?,
                    None => None,
                };
                Sorted::new(database, &page.pairs, head.as_ref(), now)
            }
            None => Sorted::of_entries(&page.pairs, now),
        };
        if let Some(omitted) = page.omitted {
            let counts = Counts { entries: omitted.entries, ending: omitted.ending };
            sorted.tally.add(Tally { due_ms: omitted.earliest_end_ms, weight: omitted.weight, counts });
        }
        sorted.next = sorted.next.max(page.next.unwrap_or_else(|| range.end.clone()));
        Ok(sorted)
    }
}
