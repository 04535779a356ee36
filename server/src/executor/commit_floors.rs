//! Refuses, on a primary, a commit timestamp that was allocated before the transaction locked its keys. The change feed
//! may have passed it by then, and the standby would miss the transaction or a part of it.
//!
//! Once the primary key is locked, the store allocates a timestamp, the floor. A correct client allocates its commit
//! timestamp after the response, so above it. The floor is not in the lock: readers push a lock's `min_commit_ts`, and
//! not every client can then commit later. It is in memory, so a new leader does not know it. For that reason a refused
//! transaction is rolled back first: a delayed copy of its commit must not succeed elsewhere.

use std::collections::HashMap;

use nokv_engine::Engine;
use nokv_percolator::{BatchRollback, Commit, Key, Timestamp};
use nokv_raftstore::RequestContext;
use parking_lot::Mutex;

use super::{Authorized, ExecuteError, Executor};

/// Floors in each of the two generations. A commit removes its floor, so only aborted transactions fill them.
const GENERATION_MAX: usize = 4_096;

/// The primary key and the floor of each transaction, by its start timestamp.
type Generation = HashMap<Timestamp, (Key, Timestamp)>;

/// The floors of the transactions whose primary keys this store has locked: the newer generation, then the older.
#[derive(Debug, Default)]
pub(super) struct CommitFloors(Mutex<[Generation; 2]>);

impl CommitFloors {
    /// The first floor stays: a repeated prewrite may arrive after its client has allocated the commit timestamp.
    fn note(&self, start_ts: Timestamp, primary: Key, floor: Timestamp) {
        let [newer, older] = &mut *self.0.lock();
        if newer.contains_key(&start_ts) || older.contains_key(&start_ts) {
            return;
        }
        if newer.len() >= GENERATION_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(start_ts, (primary, floor));
    }

    /// The primary key, if `commit` would commit it at or below its floor. That floor stays for a repeated request.
    fn violated_by(&self, commit: &Commit) -> Option<Key> {
        for generation in &mut *self.0.lock() {
            match generation.get(&commit.start_ts).filter(|(primary, _)| commit.keys.contains(primary)) {
                Some((primary, floor)) if commit.commit_ts <= *floor => return Some(primary.clone()),
                Some(_) => drop(generation.remove(&commit.start_ts)),
                None => {}
            }
        }
        None
    }
}

impl<E: Engine> Executor<E> {
    /// Sets the floor of a transaction, if the cluster has a standby. For the time between its lock and the response.
    pub(crate) async fn set_commit_floor(&self, start_ts: Timestamp, primary: Key) {
        // A lease from before the standby would cover an old start timestamp.
        let now = self.max_ts_sync.clock().now().unwrap_or_default().max(start_ts);
        if self.is_replicated(now).await == Some(true)
            && let Some(floor) = self.max_ts_sync.timestamp().await
        {
            self.commit_floors.note(start_ts, primary, floor);
        }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Rolls the transaction back if `commit` is not above its floor. False if it is, or has taken effect before.
    pub(crate) async fn roll_back_below_floor(
        &self,
        context: &RequestContext,
        commit: &Commit,
    ) -> Result<bool, ExecuteError> {
        let Some(primary) = self.commit_floors.violated_by(commit) else { return Ok(false) };
        let rollback = BatchRollback { keys: vec![primary], start_ts: commit.start_ts };
        Ok(Box::pin(self.write(context, &rollback)).await?.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(key: &str, start_ts: u64, commit_ts: u64) -> Commit {
        let keys = vec![Key::encode(key.as_bytes())];
        Commit { keys, start_ts: Timestamp(start_ts), commit_ts: Timestamp(commit_ts) }
    }

    #[test]
    fn only_the_primary_key_has_a_floor_and_the_first_one_counts() {
        let (floors, primary) = (CommitFloors::default(), Key::encode(b"p"));
        floors.note(Timestamp(1), primary.clone(), Timestamp(10));
        floors.note(Timestamp(1), primary.clone(), Timestamp(20));
        let commits = [("s", 1, 5), ("p", 2, 5), ("p", 1, 10), ("p", 1, 10), ("p", 1, 11)];
        let refused = commits.map(|(key, start_ts, commit_ts)| floors.violated_by(&commit(key, start_ts, commit_ts)));
        assert_eq!(refused, [None, None, Some(primary.clone()), Some(primary), None]);
        assert!(floors.0.lock().iter().all(HashMap::is_empty));
    }

    #[test]
    fn aborted_transactions_displace_the_oldest_floors() {
        let (floors, count) = (CommitFloors::default(), 3 * GENERATION_MAX as u64);
        (0..count).for_each(|start_ts| floors.note(Timestamp(start_ts), Key::encode(b"p"), Timestamp::MAX));
        let known = (0..count).filter(|start_ts| floors.violated_by(&commit("p", *start_ts, count)).is_some());
        assert!(known.eq(count / 3..count));
    }
}
