//! Removal of a whole range, however large, page by page: each page is a transaction, all of them together are none.
//! The deletions are ordinary ones, so snapshots from before still show what was there.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::read::scan::{ScanRange, successor};

/// Keys that are removed together.
const PAGE_KEYS: usize = 1_024;

impl Client {
    /// Deletes all keys of `range`, and returns their number. A key that is written concurrently may remain.
    ///
    /// Spaces and the data of gateways are not removed, unless the range begins among their keys: see
    /// [`ScanRange::without_reserved`].
    ///
    /// # Errors
    /// As [`Client::run`], for one page. Earlier pages stay deleted: call it again to finish.
    pub async fn delete_range(&self, range: impl Into<ScanRange>) -> Result<u64> {
        let range = range.into();
        range.check()?;
        let (client, mut removed, mut last) = (self.without_standby_wait().with_reserved_keys(), 0, Timestamp::ZERO);
        for part in range.without_reserved() {
            removed += client.delete_pages(part, &mut last).await?;
        }
        self.confirm(last).await?;
        Ok(removed)
    }

    /// Raises `last` to the timestamp of each page, also of an empty one: an unconfirmed deletion may have emptied it.
    async fn delete_pages(&self, mut range: ScanRange, last: &mut Timestamp) -> Result<u64> {
        let mut removed = 0;
        loop {
            let (keys, commit_ts) = self.delete_page(&range).await?;
            *last = commit_ts.max(*last);
            removed += keys.len() as u64;
            match keys.last() {
                Some(last) if keys.len() == PAGE_KEYS => range.start = successor(last),
                _ => return Ok(removed),
            }
            if range.ends_at(&range.start) {
                return Ok(removed);
            }
        }
    }

    async fn delete_page(&self, range: &ScanRange) -> Result<(Vec<Bytes>, Timestamp)> {
        let page = self.run_with_version(|transaction, _attempt| {
            let range = range.clone();
            Box::pin(async move {
                let start_ts = transaction.start_ts();
                let keys = transaction.client.scan_keys_at(range, PAGE_KEYS, start_ts).await?;
                keys.iter().try_for_each(|key| transaction.delete(key))?;
                Ok::<_, Error>(keys)
            })
        });
        page.await
    }
}
