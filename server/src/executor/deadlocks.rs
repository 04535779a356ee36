//! Transactions that wait here may wait in a circle that leads over other stores: somebody who hears of all waits is
//! asked a few times a second, as long as there are any.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_percolator::WaitFor;
use tokio::time::sleep;

use super::Executor;

/// Interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Who hears of the waits of all stores.
pub trait DeadlockDetector: Send + Sync + 'static {
    /// Reports all waits of this store. Returns the circles whose first transaction is to be refused here; none if
    /// nobody answers.
    fn report(&self, waits: Vec<WaitFor>) -> BoxFuture<'_, Vec<Vec<WaitFor>>>;
}

impl<E: Engine> Executor<E> {
    /// Reports waits and refuses transactions, for ever; returns at once if there is nobody to report to.
    pub async fn refuse_deadlocks(self) {
        let Some(detector) = &self.cluster.deadlock_detector else { return };
        let mut has_reported = false;
        loop {
            sleep(REPORT_INTERVAL).await;
            let waits = self.lock_waits.all();
            let is_over = waits.is_empty();
            if !is_over || has_reported {
                for circle in detector.report(waits).await {
                    self.lock_waits.refuse(&circle);
                }
            }
            has_reported = !is_over;
        }
    }
}
