//! Reading a range from its end: the newest first, where keys begin with a time. As `scan`, page by page, but only from
//! stores with TiKV's service: TinyKv's has no such call, and would answer with other keys.

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::{errorpb, kvrpcpb};
use prost::Message as _;

use super::scan::{PageSize, Pair, Rows, ScanRange, successor};
use super::snapshot::Snapshot;
use crate::client::Client;
use crate::error::Result;
use crate::options::ReadFrom;
use crate::routing::budget::Budget;
use crate::routing::call::Call;
use crate::rpc::{Reply, Rpc};

impl Client {
    /// The last `limit` pairs of `range` with their latest committed values, from one snapshot, in descending key
    /// order.
    ///
    /// # Errors
    /// As [`Client::scan`]; [`crate::Error::Refused`] from stores that support only TinyKv.
    pub async fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        let version = self.timestamp().await?;
        self.scan_reverse_at(range, limit, version).await
    }

    /// The last `limit` pairs of `range` as of `version`, in descending key order.
    ///
    /// # Errors
    /// As [`Client::scan_reverse`].
    pub async fn scan_reverse_at(
        &self,
        range: impl Into<ScanRange>,
        limit: usize,
        version: Timestamp,
    ) -> Result<Vec<Pair>> {
        self.scan_pages_below(range.into(), limit, PageSize::new(self.options().scan_page_rows), version).await
    }

    pub(crate) async fn scan_pages_below(
        &self,
        range: ScanRange,
        limit: usize,
        mut size: PageSize,
        version: Timestamp,
    ) -> Result<Vec<Pair>> {
        range.check()?;
        let mut rows = Vec::new();
        let mut next = Some(Edge::at(range.end.clone()));
        while let Some(edge) = next.filter(|edge| edge.key.is_empty() || edge.key > range.start) {
            if rows.len() >= limit {
                break;
            }
            let mut budget = self.budget("scan");
            let (pairs, rest) =
                self.page_below(edge, &range.start, limit - rows.len(), &mut size, version, &mut budget).await?;
            rows.extend(pairs);
            next = rest;
        }
        Ok(rows)
    }

    /// The last rows before `edge`, down to `first`, that lie in one region, as far as one request and the locks in the
    /// way let it go; and where the rest ends.
    async fn page_below(
        &self,
        edge: Edge,
        first: &Bytes,
        limit: usize,
        size: &mut PageSize,
        version: Timestamp,
        budget: &mut Budget,
    ) -> Result<(Vec<Pair>, Option<Edge>)> {
        let mut read_from = self.options().read_from;
        loop {
            let rows = size.rows(limit);
            let request = ReverseScan(kvrpcpb::ScanRequest {
                // From the last key to the first.
                start_key: edge.key.clone(),
                end_key: first.clone(),
                limit: rows,
                version: version.0,
                reverse: true,
                key_only: size.keys_only,
                ..Default::default()
            });
            let route = self.inner.router.locate_below(&edge.bound, read_from, budget).await?;
            let answer = match self.attempt(&route, request, budget).await {
                Ok(Some(answer)) => answer,
                Ok(None) => {
                    read_from = ReadFrom::Leader;
                    continue;
                }
                Err(error) => {
                    size.shrink(rows, error)?;
                    continue;
                }
            };
            let Some(answer) = self.admit(answer).await? else { continue };
            let Rows { pairs, locks } = Rows::of(answer, &route)?;
            if let Some(lock) = locks.first() {
                // The next page begins with it.
                let next = Edge::at(successor(&lock.key));
                self.resolve(locks, budget).await?;
                if pairs.is_empty() {
                    read_from = ReadFrom::Leader;
                    continue;
                }
                return Ok((pairs, Some(next)));
            }
            let next = match pairs.last() {
                Some((last, _)) if pairs.len() >= rows as usize => Some(Edge::at(last.clone())),
                _ => Edge::of_region(&route.region.start_key),
            };
            return Ok((pairs, next));
        }
    }
}

impl Snapshot {
    /// The last `limit` pairs of `range` in this snapshot, in descending key order.
    ///
    /// # Errors
    /// As [`Client::scan_reverse`].
    pub async fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.client.scan_reverse_at(range, limit, self.version()).await
    }
}

/// Where the rows that are left end: the first key behind them, and the same as region bounds are encoded. A region
/// split among raw keys begins at no key's encoding, so one does not follow from the other. Both empty: no end.
struct Edge {
    key: Bytes,
    bound: Bytes,
}

impl Edge {
    fn at(key: Bytes) -> Self {
        let bound = if key.is_empty() { Bytes::new() } else { Key::encode(&key).into_encoded() };
        Edge { key, bound }
    }

    /// The rest when a region that begins there has been read; `None` if no key lies before it.
    fn of_region(start: &Bytes) -> Option<Self> {
        let key: Bytes = Key::first_from(start).into();
        (!key.is_empty()).then(|| Edge { key, bound: start.clone() })
    }
}

/// A scan that only TiKV's service is asked for.
#[derive(Clone, Debug)]
struct ReverseScan(kvrpcpb::ScanRequest);

impl Call for ReverseScan {
    type Response = kvrpcpb::ScanResponse;

    const NAMES_HISTORY: bool = true;
    const IS_REPEATABLE: bool = true;

    fn with_context(self, context: kvrpcpb::Context) -> Self {
        ReverseScan(self.0.with_context(context))
    }

    fn bytes(&self) -> usize {
        self.0.encoded_len()
    }

    fn send<'a>(self, rpc: &'a dyn Rpc, address: &'a str) -> Reply<'a, Self::Response> {
        rpc.txn_scan(address, self.0)
    }

    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
        response.region_error.take()
    }
}
