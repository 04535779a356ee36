//! Reads, and client-go's lock resolver: it verifies the primary, only ever releases a pessimistic lock, does that for
//! a whole region by a rollback without keys, and remembers outcomes by start timestamp.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::Rpc;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{self, Action, CheckTxnStatusResponse, Context, KeyError, LockInfo, Op};

use super::{GoClient, TRIES};
use crate::world::ClientLink;

/// Pause at the lock of a running transaction.
const BACKOFF: Duration = Duration::from_millis(40);
/// A transaction with fewer keys is resolved key by key.
const LITE_BELOW: u64 = 16;
/// Number of releases of one lock that delayed copies of its request cannot explain.
const RELEASES_MAX: usize = 10;

/// Result of resolving a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resolved {
    /// The transaction has this commit timestamp; zero if it is rolled back.
    Ended(u64),
    /// The pessimistic lock was released.
    Released,
    /// The transaction commits after the reader's snapshot.
    Pushed,
    /// The transaction is running.
    Alive,
}

impl GoClient {
    /// The values of `keys` as of `version`.
    pub(crate) async fn read(&self, keys: Vec<String>, version: Timestamp) -> Option<BTreeMap<Bytes, Bytes>> {
        let (mut values, mut known) = (BTreeMap::new(), Context::default());
        for key in keys {
            let answer = self.get(&key, version, &mut known).await?;
            if !answer.not_found {
                values.insert(key.into(), answer.value);
            }
        }
        Some(values)
    }

    async fn get(&self, key: &str, version: Timestamp, known: &mut Context) -> Option<kvrpcpb::GetResponse> {
        for _ in 0..TRIES {
            let request = |context| {
                let (resolved_locks, committed_locks) = (known.resolved_locks.clone(), known.committed_locks.clone());
                let context = Some(Context { resolved_locks, committed_locks, ..context });
                kvrpcpb::GetRequest { context, key: key.to_owned().into(), version: version.0, ..Default::default() }
            };
            let answer = self.calls.ask(key, request, <ClientLink as Rpc>::kv_get).await?;
            let Some(error) = answer.error else { return Some(answer) };
            let lock = error.locked?;
            match self.resolve(&lock, version).await? {
                Resolved::Ended(at) if at != 0 && at <= version.0 => known.committed_locks.push(lock.lock_version),
                Resolved::Ended(_) | Resolved::Pushed => known.resolved_locks.push(lock.lock_version),
                Resolved::Released | Resolved::Alive => tokio::time::sleep(BACKOFF).await,
            }
        }
        None
    }

    /// Resolves the locks among the `errors` of a write. `released` collects those that earlier tries have released.
    pub(super) async fn clear(
        &self,
        errors: Vec<KeyError>,
        caller: Timestamp,
        released: &mut Vec<LockInfo>,
    ) -> Option<()> {
        for error in errors {
            let lock = error.locked?;
            if released.iter().filter(|earlier| **earlier == lock).count() >= RELEASES_MAX {
                self.workloads.world.violate("a released lock is gone", format!("{lock:?}"));
                return None;
            }
            match self.resolve(&lock, caller).await? {
                Resolved::Released => released.push(lock),
                Resolved::Ended(_) => {}
                Resolved::Pushed | Resolved::Alive => tokio::time::sleep(BACKOFF).await,
            }
        }
        Some(())
    }

    async fn resolve(&self, lock: &LockInfo, caller: Timestamp) -> Option<Resolved> {
        let cached = self.resolved.lock().get(&lock.lock_version).copied();
        let resolved = match cached {
            Some(commit_ts) => Resolved::Ended(commit_ts),
            None => self.status(lock, caller).await?,
        };
        self.note(format_args!(
            "lock {:?} of {} names {:?}: {resolved:?}",
            lock.key, lock.lock_version, lock.primary_lock
        ));
        if let Resolved::Ended(commit_ts) = resolved {
            self.resolved.lock().insert(lock.lock_version, commit_ts);
        }
        match resolved {
            Resolved::Pushed | Resolved::Alive => Some(resolved),
            // The status check has dealt with the lock on the primary.
            _ if lock.key == lock.primary_lock && is_pessimistic(lock) => Some(Resolved::Alive),
            Resolved::Ended(commit_ts) if !is_pessimistic(lock) => {
                let keys = if lock.txn_size < LITE_BELOW { vec![lock.key.clone()] } else { Vec::new() };
                self.end_locks(&lock.key, lock.lock_version, commit_ts, keys).await?;
                Some(resolved)
            }
            Resolved::Ended(_) | Resolved::Released => {
                self.release(&lock.key, lock.lock_version, lock.lock_for_update_ts, Vec::new()).await?;
                Some(Resolved::Released)
            }
        }
    }

    async fn status(&self, lock: &LockInfo, caller: Timestamp) -> Option<Resolved> {
        let (owner, now) = (Timestamp(lock.lock_version), self.draw().await?);
        let mut question = kvrpcpb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: owner.0,
            caller_start_ts: caller.0,
            current_ts: now.0,
            resolving_pessimistic_lock: is_pessimistic(lock),
            verify_is_primary: true,
            ..Default::default()
        };
        loop {
            let request = |context| kvrpcpb::CheckTxnStatusRequest { context: Some(context), ..question.clone() };
            let answer = self.calls.ask(&lock.primary_lock, request, <ClientLink as Rpc>::txn_status).await?;
            if let Some(error) = answer.error {
                if error.primary_mismatch.is_some() && is_pessimistic(lock) {
                    return Some(Resolved::Released);
                }
                if error.txn_not_found.is_none() {
                    return self.unexpected(format!("{error:?} for the status of {lock:?}"));
                }
                if question.rollback_if_not_exist || !owner.ttl_over(lock.lock_ttl, now) {
                    return Some(Resolved::Alive);
                }
                question.rollback_if_not_exist = true;
                continue;
            }
            let has_expired = owner.ttl_over(answer.lock_ttl, now) && !question.force_sync_commit;
            let Some(primary) = answer.lock_info.as_ref().filter(|lock| lock.use_async_commit && has_expired) else {
                return Some(conclusion(&answer));
            };
            match self.check_secondaries(primary).await? {
                Some(commit_ts) => {
                    for key in primary.secondaries.iter().chain([&primary.key]) {
                        self.end_locks(key, owner.0, commit_ts, vec![key.clone()]).await?;
                    }
                    return Some(Resolved::Ended(commit_ts));
                }
                None => question.force_sync_commit = true,
            }
        }
    }

    /// The commit timestamp of an async commit, zero if it is rolled back; the inner `None` if it fell back to two
    /// phases.
    async fn check_secondaries(&self, primary: &LockInfo) -> Option<Option<u64>> {
        let (mut bound, mut decided) = (primary.min_commit_ts, None);
        for key in &primary.secondaries {
            let request = |context| kvrpcpb::CheckSecondaryLocksRequest {
                context: Some(context),
                keys: vec![key.clone()],
                start_version: primary.lock_version,
            };
            let answer = self.calls.ask(key, request, <ClientLink as Rpc>::check_secondary_locks).await?;
            match answer.locks.first() {
                Some(lock) if !lock.use_async_commit => return Some(None),
                Some(lock) => bound = bound.max(lock.min_commit_ts),
                None => decided = decided.max(Some(answer.commit_ts)),
            }
        }
        Some(decided.or(Some(bound)))
    }

    async fn end_locks(&self, at: &[u8], start_version: u64, commit_version: u64, keys: Vec<Bytes>) -> Option<()> {
        let request = |context| kvrpcpb::ResolveLockRequest {
            context: Some(context),
            start_version,
            commit_version,
            keys: keys.clone(),
            ..Default::default()
        };
        match self.calls.ask(at, request, <ClientLink as Rpc>::kv_resolve_lock).await?.error {
            None => Some(()),
            Some(error) => self.unexpected(format!("{error:?} for resolving {start_version} at {commit_version}")),
        }
    }
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.lock_type() == Op::PessimisticLock
}

fn conclusion(answer: &CheckTxnStatusResponse) -> Resolved {
    match answer.action() {
        Action::MinCommitTsPushed => Resolved::Pushed,
        Action::TtlExpirePessimisticRollback | Action::LockNotExistDoNothing => Resolved::Released,
        _ if answer.lock_ttl != 0 => Resolved::Alive,
        _ => Resolved::Ended(answer.commit_version),
    }
}
