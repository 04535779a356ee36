//! Work of many connections, done in rounds: all that comes while a round is on its way is the next round.
//! Nothing waits for a round to fill, and nothing joins one that has begun.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::budget::Budget;
use crate::redis::connection::serve::Shared;

/// Most commands of a round, and most bytes.
pub(crate) const CALLS_MAX: usize = 1_000;
pub(crate) const CALL_BYTES_MAX: usize = 1 << 20;
/// Time after which others do not wait for a round that is on its way, but begin another.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// Rounds on their way in one lane.
const WORKERS_MAX: usize = 16;

/// What a connection hands in.
pub(crate) trait Job: Sized + Send + 'static {
    /// Jobs share a round only with those of their lane.
    type Lane: Copy + Eq + Hash + Send + 'static;

    /// Whether jobs that do not fit a round begin another at once, instead of when that one has ended.
    const SPLITS_BACKLOG: bool = false;

    /// Where jobs of this kind wait.
    fn lanes(shared: &Shared) -> &Lanes<Self>;

    /// What it counts against [`CALLS_MAX`] and [`CALL_BYTES_MAX`].
    fn size(&self) -> (usize, usize);

    /// Runs a round, under a budget for all of its jobs.
    fn run(shared: &Arc<Shared>, lane: Self::Lane, round: Vec<Self>) -> impl Future<Output = ()> + Send;
}

/// Who waits to be run. A lane in which nobody waits or works is not here.
pub(crate) struct Lanes<J: Job>(Mutex<HashMap<J::Lane, Lane<J>>>);

struct Lane<J> {
    waiting: VecDeque<J>,
    workers: usize,
    /// When the newest round began.
    began: Instant,
}

/// Runs one round after the other, as long as somebody waits.
struct Worker<J: Job> {
    shared: Arc<Shared>,
    lane: J::Lane,
    /// False if it is dropped by a runtime that shuts down, which would drop a successor in the same way.
    has_run: bool,
}

impl<J: Job> Default for Lanes<J> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<J: Job> Lanes<J> {
    /// Adds a job to the next round of a lane.
    pub(super) fn push(shared: &Arc<Shared>, id: J::Lane, job: J) {
        let began = Instant::now();
        let needs_worker = {
            let mut lanes = J::lanes(shared).0.lock();
            let lane = lanes.entry(id).or_insert_with(|| Lane { waiting: VecDeque::new(), workers: 0, began });
            lane.waiting.push_back(job);
            lane.takes_worker(began)
        };
        if needs_worker {
            Worker::<J> { shared: shared.clone(), lane: id, has_run: false }.start();
        }
    }

    /// All that wait in a lane, as far as they fit one round; and whether to start a worker for the rest.
    fn next(&self, id: J::Lane) -> (Vec<J>, bool) {
        let (mut round, mut calls, mut bytes) = (Vec::new(), 0, 0);
        let mut lanes = self.0.lock();
        let Some(lane) = lanes.get_mut(&id) else { return (round, false) };
        while let Some(next) = lane.waiting.pop_front_if(|_| calls < CALLS_MAX && bytes < CALL_BYTES_MAX) {
            let size = next.size();
            (calls, bytes) = (calls + size.0, bytes + size.1);
            round.push(next);
        }
        lane.began = Instant::now();
        let needs_worker = J::SPLITS_BACKLOG && !lane.waiting.is_empty() && lane.workers < WORKERS_MAX;
        lane.workers += usize::from(needs_worker);
        (round, needs_worker)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl<J> Lane<J> {
    /// Counts one worker more, if another is of use.
    fn takes_worker(&mut self, now: Instant) -> bool {
        let is_slow = now.duration_since(self.began) > WAIT_MAX && self.workers < WORKERS_MAX;
        let takes = !self.waiting.is_empty() && (self.workers == 0 || is_slow);
        self.workers += usize::from(takes);
        takes
    }
}

impl<J: Job> Worker<J> {
    fn start(self) {
        // Without a runtime the process ends, and nobody hears a reply.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.work());
        }
    }

    async fn work(mut self) {
        self.has_run = true;
        loop {
            // Whatever has arrived by now is read first, and joins.
            tokio::task::yield_now().await;
            let (round, needs_worker) = J::lanes(&self.shared).next(self.lane);
            if needs_worker {
                Self { shared: self.shared.clone(), lane: self.lane, has_run: false }.start();
            }
            if round.is_empty() {
                return;
            }
            Budget::of_batch().run(J::run(&self.shared, self.lane, round)).await;
        }
    }
}

impl<J: Job> Drop for Worker<J> {
    fn drop(&mut self) {
        let needs_worker = {
            let mut lanes = J::lanes(&self.shared).0.lock();
            let Some(lane) = lanes.get_mut(&self.lane) else { return };
            lane.workers -= 1;
            let needs_worker = self.has_run && lane.takes_worker(Instant::now());
            if lane.workers == 0 {
                lanes.remove(&self.lane);
            }
            needs_worker
        };
        if needs_worker {
            Self { shared: self.shared.clone(), lane: self.lane, has_run: false }.start();
        }
    }
}
