//! Detection of a stalled node: one whose raft loops do not run, usually because a sync hangs. Its ports and its
//! heartbeats keep working, so it has to report the stall itself.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_raftstore::Raftstore;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Interval between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Time without an answer from which a raft loop counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// Whether this node is stalled. Clones share one state; without [`StallWatch::run`] it never is.
#[derive(Clone, Debug, Default)]
pub struct StallWatch {
    /// Start of the check that is in progress.
    waiting_since: Arc<Mutex<Option<Instant>>>,
}

impl StallWatch {
    /// Checks the raft loops of `raftstores` until it is dropped.
    pub async fn run<E: Engine>(self, raftstores: Vec<Raftstore<E>>) {
        loop {
            let pings = async {
                for raftstore in &raftstores {
                    raftstore.ping().await;
                }
            };
            self.check(pings).await;
            sleep(CHECK_EVERY).await;
        }
    }

    /// Counts the time until `answered` resolves towards a stall.
    pub(crate) async fn check(&self, answered: impl Future) {
        *self.waiting_since.lock() = Some(Instant::now());
        answered.await;
        *self.waiting_since.lock() = None;
    }

    /// Duration of the current stall, if there is one.
    pub fn stalled_for(&self) -> Option<Duration> {
        self.waiting_since.lock().map(|since| since.elapsed()).filter(|waited| *waited >= STALLED_AFTER)
    }
}
