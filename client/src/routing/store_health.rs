//! Tracks the stores that failed to respond recently, so that other peers are tried first.
//! A failure mark expires automatically, so a store that has recovered is used again without any notification.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

const MARK_FIRST: Duration = Duration::from_millis(200);
const MARK_LONGEST: Duration = Duration::from_millis(2_000);

#[derive(Debug)]
struct Mark {
    until: Instant,
    failures: u32,
}

/// The stores that have failed, each with the time until which it is avoided.
#[derive(Debug, Default)]
pub(crate) struct StoreHealth {
    marks: BTreeMap<u64, Mark>,
}

impl StoreHealth {
    /// True if the store failed recently, so that other stores should be tried first.
    pub(crate) fn is_suspect(&self, store_id: u64) -> bool {
        self.marks.get(&store_id).is_some_and(|mark| Instant::now() < mark.until)
    }

    /// Marks a store that was unreachable or did not respond. The mark lasts longer with each consecutive failure.
    pub(crate) fn failed(&mut self, store_id: u64) {
        let now = Instant::now();
        let mark = self.marks.entry(store_id).or_insert(Mark { until: now, failures: 0 });
        // Concurrent requests fail together, and count as one failure.
        if now >= mark.until {
            mark.until = now + MARK_FIRST.saturating_mul(1 << mark.failures.min(8)).min(MARK_LONGEST);
            mark.failures += 1;
        }
    }

    /// Clears the mark: the store responded.
    pub(crate) fn answered(&mut self, store_id: u64) {
        self.marks.remove(&store_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_marks_expire_lengthen_and_clear_on_success() {
        let mut health = StoreHealth::default();
        health.failed(1);
        health.failed(1);
        assert!(health.is_suspect(1) && !health.is_suspect(2));
        tokio::time::advance(Duration::from_millis(200)).await;
        assert!(!health.is_suspect(1));
        health.failed(1);
        tokio::time::advance(Duration::from_millis(399)).await;
        assert!(health.is_suspect(1));
        health.answered(1);
        assert!(!health.is_suspect(1));
    }
}
