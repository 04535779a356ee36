//! Reads that need a snapshot, of many connections together: pipelines, and commands on several keys or elements. A
//! round has one timestamp and one request for the entries that they name. Each connection then runs its own commands,
//! and reads by itself what they still lack; identical commands on a collection run once.
//!
//! ```text
//!   GET a, GET b ───┐                             ┌─▶ GET a, GET b
//!   LRANGE l 0 99 ──┼─▶ timestamp ─▶ a, b, l ─────┼─▶ scans the elements ─┐
//!   LRANGE l 0 99 ──┘                             └─▶ the same reply ◀────┘
//! ```
//!
//! The timestamp is allocated after the last request of the round has arrived and before any is answered, so each read
//! is linearizable. The shared request only saves work: a connection reads by itself whatever it does not return,
//! because of a lock, a permission or a size. A slow region delays the others by [`SHARED_READ_MAX`] at most.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Error, Pair, Snapshot, Timestamp};
use nokv_percolator::failpoint;
use nokv_spaces::Database;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::timeout;

use super::attempt::Attempt;
use super::call::Call;
use super::execute::ended;
use super::lanes::{CALLS_MAX, Job, Lanes};
use crate::limits::budget::Budget;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::decode::Request;
use crate::redis::protocol::reply::Reply;
use crate::testing::failpoints::{READ_AT_LAST_TIMESTAMP, SHARE_ANY_REPLY, TAKE_LOCKED_FOR_MISSING};

/// Time after which a round gives up its shared request.
const SHARED_READ_MAX: Duration = Duration::from_millis(25);

/// Bytes of its response. Larger values gain nothing from it, and belong in the budgets of their connections.
const SHARED_BYTES_MAX: usize = 4 << 20;
/// Rounds without a shared request after one has failed: the next ones would mostly fail for the same reason.
const ROUNDS_UNSHARED: u32 = 32;

/// The reads that wait for a round.
#[derive(Default)]
pub(crate) struct SnapshotReads {
    lanes: Lanes<SnapshotRead>,
    /// Rounds that are still to go without a shared request.
    unshared: AtomicU32,
}

/// What one connection wants to read.
struct SnapshotRead {
    /// The keys in the cluster of the entries that its commands name.
    entries: Vec<Bytes>,
    /// Its only command, if others may have the same reply.
    shared_command: Option<(Database, Request)>,
    begun: oneshot::Sender<Result<Begun, Reply>>,
}

/// What a round hands to one connection.
struct Begun {
    snapshot: Snapshot,
    /// For each of its entries: `None` if it was not read.
    values: Vec<Option<Option<Bytes>>>,
    /// The replies of all that have sent the same command.
    shared_replies: Option<Arc<OnceCell<Vec<Reply>>>>,
}

/// The result of a round's shared request, in the order of keys.
struct Entries {
    found: Vec<Pair>,
    unread: Vec<Bytes>,
}

impl Entries {
    fn value_of(&self, entry: &Bytes) -> Option<Option<Bytes>> {
        match self.found.binary_search_by(|(key, _)| key.cmp(entry)) {
            Ok(place) => self.found.get(place).map(|(_, value)| Some(value.clone())),
            Err(_) if failpoint::is_on(TAKE_LOCKED_FOR_MISSING) => Some(None),
            Err(_) => self.unread.binary_search(entry).is_err().then_some(None),
        }
    }
}

impl Job for SnapshotRead {
    type Lane = ();
    const SPLITS_BACKLOG: bool = true;

    fn lanes(shared: &Shared) -> &Lanes<Self> {
        &shared.snapshot_reads.lanes
    }

    fn size(&self) -> (usize, usize) {
        (self.entries.len().max(1), self.entries.iter().map(Bytes::len).sum())
    }

    async fn run(shared: &Arc<Shared>, (): (), round: Vec<Self>) {
        let snapshot = match shared.gateway.client().snapshot().await {
            Ok(snapshot) => snapshot,
            Err(error) => return round.into_iter().for_each(|read| drop(read.begun.send(Err(shared.failed(&error))))),
        };
        let last = failpoint::is_on(READ_AT_LAST_TIMESTAMP).then(|| shared.clock.last()).flatten();
        shared.clock.note(snapshot.version());
        let entries = read_entries(shared, &round, last.unwrap_or(snapshot.version())).await;
        let mut replies = BTreeMap::new();
        for Self { entries: named, shared_command, begun } in round {
            let values = named.iter().map(|entry| entries.as_ref()?.value_of(entry)).collect();
            let shared_replies = shared_command.map(|(database, mut args)| {
                if failpoint::is_on(SHARE_ANY_REPLY) {
                    args.truncate(1);
                }
                Arc::clone(replies.entry((database, args)).or_default())
            });
            // Who has gone away need not hear it.
            let _ = begun.send(Ok(Begun { snapshot: snapshot.clone(), values, shared_replies }));
        }
    }
}

/// The entries of a round; `None` if each connection is to read its own.
async fn read_entries(shared: &Shared, round: &[SnapshotRead], at: Timestamp) -> Option<Entries> {
    let unshared = &shared.snapshot_reads.unshared;
    let count_down = |left: u32| left.checked_sub(1);
    if round.len() < 2 || unshared.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down).is_ok() {
        return None;
    }
    let mut keys: Vec<Bytes> = round.iter().flat_map(|read| &read.entries).cloned().collect();
    keys.sort_unstable();
    keys.dedup();
    let read = shared.gateway.client().batch_get_unlocked_at(keys, at);
    let Ok(Ok((found, unread))) =
        timeout(SHARED_READ_MAX, Budget::of_batch().at_most(SHARED_BYTES_MAX).run(read)).await
    else {
        unshared.store(ROUNDS_UNSHARED, Ordering::Relaxed);
        return None;
    };
    Some(Entries { found, unread })
}

impl Shared {
    /// Runs commands that only read, on a snapshot that they share with other connections.
    pub(super) async fn read_in_round(self: &Arc<Self>, calls: &[Call]) -> Vec<Reply> {
        // Keys beyond these would fill a round by themselves.
        let entries = calls.iter().flat_map(Call::keys).take(CALLS_MAX).map(|key| key.entry()).collect();
        let shared_command = match calls {
            [call] if call.shares_reply() => Some((call.database, call.args.clone())),
            _ => None,
        };
        let (begun, has_begun) = oneshot::channel();
        Lanes::push(self, (), SnapshotRead { entries, shared_command, begun });
        // A round that began at once fails first, and says why.
        let waited = self.deadline() + SHARED_READ_MAX;
        let mut begun = match timeout(waited, has_begun).await.map(|begun| begun.unwrap_or_else(|_| Err(ended()))) {
            Ok(Ok(begun)) => begun,
            Ok(Err(failed)) => return vec![failed; calls.len()],
            Err(_) => {
                let last = "the cluster has not allocated a timestamp".to_owned();
                return self.failed_all(calls, &Error::Unavailable { operation: "read", waited, last });
            }
        };
        if let Some(shared_replies) = begun.shared_replies.take() {
            shared_replies.get_or_init(|| Box::pin(begun.run(self, calls))).await;
            if let Some(replies) = own_copy(shared_replies) {
                return replies;
            }
        }
        Box::pin(begun.run(self, calls)).await
    }
}

impl Begun {
    async fn run(&self, shared: &Shared, calls: &[Call]) -> Vec<Reply> {
        let mut attempt = Attempt::on_snapshot(shared, self.snapshot.clone());
        for (key, value) in calls.iter().flat_map(Call::keys).zip(&self.values) {
            if let Some(value) = value {
                attempt.view.learn(key, value.as_ref());
            }
        }
        attempt.run(calls).await.unwrap_or_else(|error| shared.failed_all(calls, &error))
    }
}

/// A connection's copy of shared replies; `None` if there is no memory for it. It must not wait for memory while it
/// keeps the replies, which may be what uses it.
fn own_copy(shared: Arc<OnceCell<Vec<Reply>>>) -> Option<Vec<Reply>> {
    match Arc::try_unwrap(shared) {
        Ok(last) => last.into_inner(),
        Err(shared) => {
            let has_room = |replies: &&Vec<Reply>| Budget::held().try_set(replies.iter().map(Reply::memory).sum());
            shared.get().filter(has_room).cloned()
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use nokv_client::{Client, Options};
    use nokv_spaces::SpaceId;
    use tokio::time::Instant;

    use super::*;
    use crate::Gateway;
    use crate::redis::commands::table::by_name;

    #[tokio::test(start_paused = true)]
    async fn reads_behind_more_rounds_than_run_at_once_fail_at_their_deadline() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect_to_cluster([silent.local_addr().unwrap().to_string()], Options::default());
        let shared = Arc::new(Shared::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()))));
        let args = std::iter::once("mget").chain(["key"; CALLS_MAX]).map(Bytes::from).collect();
        let calls =
            [Call { command: by_name("mget").unwrap(), args, selected: 0, database: Database::new(SpaceId(1)) }];
        let began = Instant::now();
        let replies = join_all((0..40).map(|_| shared.read_in_round(&calls))).await;
        assert!(replies.iter().flatten().all(Reply::ends_pipeline), "{replies:?}");
        assert!(began.elapsed() < shared.deadline() * 3 / 2, "{:?}", began.elapsed());
    }
}
