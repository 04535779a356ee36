//! Ranges without their values: what is there, for a fraction of the bytes.
//! Stores that know TinyKv's calls only send the values all the same; they end here.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::scan::{PageSize, Pair, ScanRange};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// The first `limit` keys of `range` as of `version`, in order.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn scan_keys_at(
        &self,
        range: impl Into<ScanRange>,
        limit: usize,
        version: Timestamp,
    ) -> Result<Vec<Bytes>> {
        let size = PageSize::of_keys(self.options().scan_page_rows);
        Ok(keys(self.scan_pages(range.into(), limit, size, version).await?))
    }

    /// The last `limit` keys of `range` as of `version`, the last one first.
    ///
    /// # Errors
    /// As [`Client::scan_reverse`].
    pub async fn scan_keys_reverse_at(
        &self,
        range: impl Into<ScanRange>,
        limit: usize,
        version: Timestamp,
    ) -> Result<Vec<Bytes>> {
        let size = PageSize::of_keys(self.options().scan_page_rows);
        Ok(keys(self.scan_pages_below(range.into(), limit, size, version).await?))
    }
}

fn keys(pairs: Vec<Pair>) -> Vec<Bytes> {
    pairs.into_iter().map(|(key, _)| key).collect()
}
