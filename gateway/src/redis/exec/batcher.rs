//! Single commands of many connections, run together: all that come while others are on their way are run next,
//! for each region. Writes of a round are one transaction: the disk is waited for once for all of them, and a counter
//! that everybody increments costs one transaction for each round trip, not one conflict for each client. Reads are one
//! request.
//!
//! ```text
//!   region 7:  [transaction runs]  SET a · INCR b · INCR b · APPEND c  | SET d …
//!                                  └───────── the next one ─────────┘
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::attempt::Attempt;
use super::call::Call;
use super::execute::ended;
use super::key_locks::{KeyLocks, waited_too_long};
use super::lanes::{Job, Lanes};
use super::view::Key;
use crate::limits::budget::Budget;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// Reads and writes of each region go their own ways.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LaneId {
    region: u64,
    writes: bool,
}

/// A command on one key that waits for its round.
pub(crate) struct Waiting {
    call: Call,
    reply: oneshot::Sender<Reply>,
    since: Instant,
}

impl Shared {
    /// Runs a command on one key with all others that wait.
    pub(super) async fn run_in_batch(self: &Arc<Self>, key: &Key, call: Call) -> Reply {
        // Those of a region that is not known yet have another one's company, which only costs time.
        let region = self.gateway.client().known_region(key.entry()).unwrap_or_default();
        let id = LaneId { region, writes: call.command.writes() };
        let (reply, replied) = oneshot::channel();
        Lanes::push(self, id, Waiting { call, reply, since: Instant::now() });
        replied.await.unwrap_or_else(|_| ended())
    }
}

impl Job for Waiting {
    type Lane = LaneId;

    fn lanes(shared: &Shared) -> &Lanes<Self> {
        &shared.rounds
    }

    fn size(&self) -> (usize, usize) {
        (1, self.call.bytes())
    }

    async fn run(shared: &Arc<Shared>, lane: LaneId, round: Vec<Self>) {
        if lane.writes { write(shared, round).await } else { read(shared, round).await }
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
            let call = Call { command, args, selected: 0, database: Database::new(SpaceId(1)) };
            assert_eq!(shared.run_in_batch(&call.only_key().unwrap(), call).now_or_never(), None);
            shared
        });
        drop(runtime);
        assert!(shared.rounds.is_empty());
    }
}
