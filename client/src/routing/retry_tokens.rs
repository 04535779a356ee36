//! The retry budget of a whole client, as a token bucket for each store. Backoff limits the retries of one operation,
//! but the sum of all retries would still grow with the number of callers, and would keep a store overloaded.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The store id under which placement and the timestamp oracle have their bucket.
pub(super) const PLACEMENT: u64 = 0;
/// The capacity of a bucket.
const TOKENS_MAX: f64 = 1_000.0;
/// The refill rate, in addition to one token for each successful request.
const TOKENS_PER_SECOND: f64 = 500.0;

/// The number of tokens and the time of the last refill, by store id. A missing bucket is full.
#[derive(Debug, Default)]
pub(crate) struct RetryTokens(Mutex<BTreeMap<u64, (f64, Instant)>>);

impl RetryTokens {
    /// Adds the token for a successful request.
    pub(super) fn earn(&self, store_id: u64) {
        if let Some(bucket) = self.0.lock().get_mut(&store_id) {
            bucket.0 = TOKENS_MAX.min(bucket.0 + 1.0);
        }
    }

    /// Takes the token for one retry. Returns false if the bucket is empty.
    pub(super) fn take(&self, store_id: u64) -> bool {
        let (mut buckets, now) = (self.0.lock(), Instant::now());
        let bucket = buckets.entry(store_id).or_insert((TOKENS_MAX, now));
        let tokens = TOKENS_MAX.min(bucket.0 + now.duration_since(bucket.1).as_secs_f64() * TOKENS_PER_SECOND);
        let has_token = tokens >= 1.0;
        *bucket = (if has_token { tokens - 1.0 } else { tokens }, now);
        has_token
    }
}
