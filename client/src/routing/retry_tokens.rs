//! The retry budget of a whole client, as a token bucket. Backoff limits the retries of one operation, but the sum of
//! all retries would still grow with the number of callers, and would keep an overloaded cluster overloaded.

use parking_lot::Mutex;
use tokio::time::Instant;

/// The capacity of the bucket.
const TOKENS_MAX: f64 = 1_000.0;
/// The refill rate, in addition to one token for each successful request.
const TOKENS_PER_SECOND: f64 = 500.0;

/// The number of tokens, and the time of the last refill.
#[derive(Debug)]
pub(crate) struct RetryTokens(Mutex<(f64, Instant)>);

impl RetryTokens {
    pub(super) fn full() -> Self {
        Self(Mutex::new((TOKENS_MAX, Instant::now())))
    }

    /// Adds the token for a successful request.
    pub(super) fn earn(&self) {
        let mut bucket = self.0.lock();
        bucket.0 = TOKENS_MAX.min(bucket.0 + 1.0);
    }

    /// Takes the token for one retry. Returns false if the bucket is empty.
    pub(super) fn take(&self) -> bool {
        let mut bucket = self.0.lock();
        let now = Instant::now();
        let tokens = TOKENS_MAX.min(bucket.0 + now.duration_since(bucket.1).as_secs_f64() * TOKENS_PER_SECOND);
        let has_token = tokens >= 1.0;
        *bucket = (if has_token { tokens - 1.0 } else { tokens }, now);
        has_token
    }
}
