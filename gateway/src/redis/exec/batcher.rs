//! Single commands of many connections, run together: all that come while others are on their way are run next,
//! for each region. Writes of a round are one transaction: the disk is waited for once for all of them, and a counter
//! that everybody increments costs one transaction for each round trip, not one conflict for each client. Reads are one
//! request.
//!
//! ```text
//!   region 7:  [transaction runs]  SET a · INCR b · INCR b · APPEND c  | SET d …
//!                                  └───────── the next one ─────────┘
//! ```

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::attempt::Attempt;
use super::call::Call;
use super::execute::ended;
use super::key_locks::{KeyLocks, waited_too_long};
use super::view::Key;
use crate::limits::budget::Budget;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// Most commands of a transaction, and most bytes.
pub(crate) const CALLS_MAX: usize = 1_000;
pub(crate) const CALL_BYTES_MAX: usize = 1 << 20;
/// Time after which others do not wait for a transaction that is on its way, but begin another.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// Transactions on their way for a region.
const WORKERS_MAX: usize = 16;

/// Who waits to be run. A lane in which nobody waits or works is not here.
#[derive(Default)]
pub(crate) struct CommandBatcher(Mutex<HashMap<LaneId, Lane>>);

/// Reads and writes of each region go their own ways.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct LaneId {
    region: u64,
    writes: bool,
}

struct Lane {
    waiting: VecDeque<Waiting>,
    workers: usize,
    /// When the newest transaction began.
    began: Instant,
}

struct Waiting {
    call: Call,
    reply: oneshot::Sender<Reply>,
    since: Instant,
}

/// Runs one transaction after the other, as long as somebody waits.
struct Worker {
    shared: Arc<Shared>,
    lane: LaneId,
    /// False if it is dropped by a runtime that shuts down, which would drop a successor in the same way.
    has_run: bool,
}

impl CommandBatcher {
    /// Runs a command on one key with all others that wait.
    pub(crate) async fn run(shared: &Arc<Shared>, key: &Key, call: Call) -> Reply {
        // Those of a region that is not known yet have another one's company, which only costs time.
        let region = shared.gateway.client().known_region(key.entry()).unwrap_or_default();
        let id = LaneId { region, writes: call.command.writes() };
        let (reply, replied) = oneshot::channel();
        let since = Instant::now();
        let needs_worker = {
            let mut lanes = shared.rounds.0.lock();
            let lane = lanes.entry(id).or_insert_with(|| Lane::new(since));
            lane.waiting.push_back(Waiting { call, reply, since });
            lane.takes_worker(since)
        };
        if needs_worker {
            Worker { shared: shared.clone(), lane: id, has_run: false }.start();
        }
        replied.await.unwrap_or_else(|_| ended())
    }

    /// All that wait in a lane, as far as they fit one transaction.
    fn next(&self, id: LaneId) -> Vec<Waiting> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut lanes = self.0.lock();
        let Some(lane) = lanes.get_mut(&id) else { return batch };
        while let Some(next) = lane.waiting.pop_front_if(|_| batch.len() < CALLS_MAX && bytes < CALL_BYTES_MAX) {
            bytes += next.call.bytes();
            batch.push(next);
        }
        lane.began = Instant::now();
        batch
    }
}

impl Lane {
    fn new(now: Instant) -> Self {
        Self { waiting: VecDeque::new(), workers: 0, began: now }
    }

    /// Counts one worker more, if another is of use.
    fn takes_worker(&mut self, now: Instant) -> bool {
        let is_slow = now.duration_since(self.began) > WAIT_MAX && self.workers < WORKERS_MAX;
        let takes = !self.waiting.is_empty() && (self.workers == 0 || is_slow);
        self.workers += usize::from(takes);
        takes
    }
}

impl Worker {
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
            let batch = self.shared.rounds.next(self.lane);
            if batch.is_empty() {
                return;
            }
            if self.lane.writes {
                Budget::of_batch().run(write(&self.shared, batch)).await;
            } else {
                Budget::of_batch().run(read(&self.shared, batch)).await;
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let needs_worker = {
            let mut lanes = self.shared.rounds.0.lock();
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

async fn read(shared: &Arc<Shared>, mut batch: Vec<Waiting>) {
    if batch.len() == 1 {
        if let Some(Waiting { call, reply, .. }) = batch.pop() {
            // Who has gone away need not hear it.
            let _ = reply.send(shared.read_alone(call).await);
        }
        return;
    }
    let keys: BTreeSet<Key> = batch.iter().flat_map(|waiting| waiting.call.keys()).collect();
    let begun = async {
        let mut attempt = Attempt::of_newest(shared).await?;
        let locked = attempt.read_newest(keys).await?;
        Ok((attempt, locked))
    };
    let (mut attempt, locked) = match begun.await {
        Ok(begun) => begun,
        Err(error) => {
            let error: nokv_client::Error = error;
            batch.into_iter().for_each(|waiting| drop(waiting.reply.send(shared.failed(&error))));
            return;
        }
    };
    let (mut calls, mut replies) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
    for Waiting { call, reply, .. } in batch {
        if call.keys().any(|key| locked.contains(&key)) {
            // The others do not wait for whoever writes it.
            let shared = shared.clone();
            tokio::spawn(Budget::new().run(async move { reply.send(shared.read_alone(call).await) }));
        } else {
            calls.push(call);
            replies.push(reply);
        }
    }
    let outcomes = attempt.run(&calls).await.unwrap_or_else(|error| shared.failed_all(&calls, &error));
    for (reply, outcome) in replies.into_iter().zip(outcomes) {
        let _ = reply.send(outcome);
    }
}

async fn write(shared: &Arc<Shared>, batch: Vec<Waiting>) {
    let wait_max = shared.deadline();
    let (mut calls, mut replies) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
    for Waiting { call, reply, since } in batch {
        if since.elapsed() < wait_max {
            calls.push(call);
            replies.push(reply);
        } else {
            // Who has gone away need not hear it.
            let _ = reply.send(waited_too_long());
        }
    }
    let keys: BTreeSet<Key> = calls.iter().flat_map(Call::keys).collect();
    let outcomes = match KeyLocks::take(shared, keys, wait_max).await {
        // The turns end before anybody hears a reply, so that whoever writes next finds them free.
        Some(_turns) => shared.run_by_key(calls).await,
        None => calls.iter().map(|_| waited_too_long()).collect(),
    };
    for (reply, outcome) in replies.into_iter().zip(outcomes) {
        let _ = reply.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use nokv_client::{Client, Options};
    use nokv_spaces::{Database, SpaceId};

    use super::*;
    use crate::Gateway;
    use crate::redis::commands::table::by_name;

    #[test]
    fn a_runtime_shuts_down_while_commands_wait() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = runtime.block_on(async {
            let client = Client::connect_to_cluster([], Options::default());
            let shared = Arc::new(Shared::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()))));
            let (command, args) = (by_name("get").unwrap(), vec!["get".into(), "key".into()]);
            let call = Call { command, args, database: Database::new(SpaceId(1)) };
            assert_eq!(CommandBatcher::run(&shared, &call.only_key().unwrap(), call).now_or_never(), None);
            shared
        });
        drop(runtime);
        assert!(shared.rounds.0.lock().is_empty());
    }
}
