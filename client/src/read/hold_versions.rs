//! Old versions that have to stay readable for longer than the cluster keeps them, and no longer than somebody reads
//! them: a hold that ends by itself unless it is renewed. For years there are named snapshots.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_proto::errors;
use nokv_proto::pdpb::UpdateServiceGcSafePointRequest;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::refusal::Refusal;

impl Client {
    /// Protects the versions visible at `at` and later from garbage collection for `ttl`, under a name chosen by the
    /// caller. Call it again to renew the hold, or with a `ttl` of zero to release it. `ttl` is rounded up to whole
    /// seconds.
    ///
    /// With access control enabled, a user without the right `operate` has a private namespace, and at most 100 holds
    /// of at most an hour each.
    ///
    /// # Errors
    /// [`Refusal::SnapshotTooOld`] if `at` is below the safe point; otherwise as [`Client::create_snapshot`].
    pub async fn hold_versions(&self, name: &str, at: Timestamp, ttl: Duration) -> Result<()> {
        let mut budget = self.budget("hold versions");
        let answer = self.ask_placement(&mut budget, |leader| {
            let request = UpdateServiceGcSafePointRequest {
                header: Some(leader.header()),
                service_id: Bytes::copy_from_slice(name.as_bytes()),
                ttl: whole_seconds(ttl),
                safe_point: at.0,
            };
            async move { leader.client().update_service_gc_safe_point(request).await }
        });
        let answer = answer.await?;
        if let Some(error) = answer.header.and_then(|header| header.error) {
            return Err(Error::Refused { address: "placement".to_owned(), reason: errors::of_header(&error) });
        }
        let safe_point = Timestamp(answer.min_safe_point);
        // Whoever asks for less than what is gone already has no hold.
        if !ttl.is_zero() && safe_point > at {
            return Err(Refusal::SnapshotTooOld { version: at, safe_point }.into());
        }
        Ok(())
    }
}

/// Seconds for placement, to which 0 means "end the hold".
fn whole_seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_never_ends_before_its_time() {
        let seconds = [0, 1, 999, 1_000, 1_001].map(|ms| whole_seconds(Duration::from_millis(ms)));
        assert_eq!(seconds, [0, 1, 1, 1, 2]);
        assert_eq!(whole_seconds(Duration::MAX), i64::MAX);
    }
}
