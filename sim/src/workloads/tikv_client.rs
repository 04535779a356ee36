//! A client that behaves as TiKV's published ones, where the production client does otherwise: it lets readers push its
//! locks, pushes those that it meets and reads past them. Calls only; other workloads use them.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{RegionDirectory as _, Reply, Rpc, RpcError, TimestampOracle as _};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errorpb;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::kvrpcpb::{self, Action, Context, KeyError, LockInfo, Mutation};
use nokv_proto::metapb::{Peer, Region};

use crate::world::{ClientLink, NodesDirectory, OracleLink, World};

/// Number of tries of a call before its caller gives up.
const TRIES: usize = 40;
/// Timeout of one try.
const TIMEOUT: Duration = Duration::from_millis(700);
/// Time to live of its locks.
const LOCK_TTL_MS: u64 = 3_000;

/// One client of this kind, on the links of an actor.
pub struct TikvClient {
    world: Arc<World>,
    link: Arc<ClientLink>,
    oracle: Arc<OracleLink>,
    directory: Arc<NodesDirectory>,
}

/// Answers that may carry a region's error.
pub(super) trait Answer {
    fn region_error(&self) -> Option<&errorpb::Error>;
}

macro_rules! answers {
    ($($answer:ident)*) => {
        $(impl Answer for kvrpcpb::$answer {
            fn region_error(&self) -> Option<&errorpb::Error> {
                self.region_error.as_deref()
            }
        })*
    };
}

answers! {
    GetResponse PrewriteResponse CommitResponse
    CheckTxnStatusResponse BatchRollbackResponse ResolveLockResponse
    CheckSecondaryLocksResponse PessimisticLockResponse PessimisticRollbackResponse TxnHeartBeatResponse
}

/// Status of a transaction, from its primary.
enum Status {
    /// It ended; zero: without a commit.
    Ended(Timestamp),
    /// It commits later than the reader who asked.
    Pushed,
    /// It is alive, and may commit at any time.
    Alive,
}

/// The context and address of a request to `peer`.
pub(super) fn way_to(region: &Region, peer: Peer) -> (Context, String) {
    let context =
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: Some(peer), ..Default::default() };
    (context, format!("store-{}", peer.store_id))
}

impl TikvClient {
    pub(crate) fn new(world: &Arc<World>, link: Arc<ClientLink>, number: u64) -> Self {
        let (oracle, directory) = (OracleLink::distinct(world, number), NodesDirectory::new(world));
        TikvClient { world: world.clone(), link, oracle, directory }
    }

    /// A timestamp; `None` if the oracle does not respond.
    pub(super) async fn draw(&self) -> Option<Timestamp> {
        self.draw_many(1).await
    }

    /// The first of `count` consecutive timestamps.
    pub(super) async fn draw_many(&self, count: u32) -> Option<Timestamp> {
        tokio::time::timeout(TIMEOUT, self.oracle.timestamps(count)).await.ok()?.ok()
    }

    /// Sends a call to the leader of the region of `key` until there is a response. `None`: the outcome of the call is
    /// unknown.
    pub(super) async fn ask<Q, A: Answer>(
        &self,
        key: impl AsRef<[u8]>,
        request: impl Fn(Context) -> Q,
        send: impl for<'a> Fn(&'a ClientLink, &'a str, Q) -> Reply<'a, A>,
    ) -> Option<A> {
        for _ in 0..TRIES {
            if let Some((context, address)) = self.route(key.as_ref()).await {
                match tokio::time::timeout(TIMEOUT, send(&self.link, &address, request(context))).await {
                    Ok(Ok(answer)) => match answer.region_error() {
                        None => return Some(answer),
                        // client-go returns a standby's refusal at once.
                        Some(error) if errors::code_of(&error.message) == Some(ErrorCode::ReadOnly) => return None,
                        Some(_) => {}
                    },
                    Ok(Err(error)) if error.to_string().contains(&errors::tag(ErrorCode::Unconfirmed, "")) => {
                        return None;
                    }
                    Ok(Err(RpcError::Refused(reason))) => self.world.violate("good requests are served", reason),
                    _ => {}
                }
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        None
    }

    /// The context and address of the supposed leader of the region of `key`.
    pub(super) async fn route(&self, key: &[u8]) -> Option<(Context, String)> {
        self.locate(key).await.map(|(region, peer)| way_to(&region, peer))
    }

    /// The region of `key`, and its supposed leader.
    pub(super) async fn locate(&self, key: &[u8]) -> Option<(Region, Peer)> {
        let located = self.directory.region(Key::encode(key).as_encoded()).await.ok()??;
        let peer = located.leader.or_else(|| located.region.peers.first().copied())?;
        Some((located.region, peer))
    }

    /// `items` by the region of their keys, the region of the first one first.
    pub(super) async fn by_region<T>(&self, items: Vec<T>, key: impl Fn(&T) -> &[u8]) -> Option<Vec<Vec<T>>> {
        let mut batches: Vec<(u64, Vec<T>)> = Vec::new();
        for item in items {
            let (context, _) = self.route(key(&item)).await?;
            match batches.iter_mut().find(|(region, _)| *region == context.region_id) {
                Some((_, batch)) => batch.push(item),
                None => batches.push((context.region_id, vec![item])),
            }
        }
        Some(batches.into_iter().map(|(_, batch)| batch).collect())
    }

    /// Locks `key` in two phases, so that readers may push the transaction. Returns the conflicts.
    pub(super) async fn prewrite(
        &self,
        start_ts: Timestamp,
        primary: &str,
        key: &str,
        value: &str,
    ) -> Option<Vec<KeyError>> {
        let request = |context| kvrpcpb::PrewriteRequest {
            context: Some(context),
            mutations: vec![Mutation {
                key: key.to_owned().into(),
                value: value.to_owned().into(),
                ..Default::default()
            }],
            primary_lock: primary.to_owned().into(),
            start_version: start_ts.0,
            lock_ttl: LOCK_TTL_MS,
            min_commit_ts: start_ts.next().0,
            ..Default::default()
        };
        Some(self.ask(key, request, <ClientLink as Rpc>::txn_prewrite).await?.errors)
    }

    /// Commits `key`; the inner value is the reason if it does not.
    pub(super) async fn commit(
        &self,
        start_ts: Timestamp,
        commit_ts: Timestamp,
        key: impl AsRef<[u8]>,
    ) -> Option<Option<Box<KeyError>>> {
        let key = key.as_ref();
        let request = |context| kvrpcpb::CommitRequest {
            context: Some(context),
            start_version: start_ts.0,
            commit_version: commit_ts.0,
            keys: vec![key.to_vec().into()],
            ..Default::default()
        };
        Some(self.ask(key, request, <ClientLink as Rpc>::txn_commit).await?.error)
    }

    /// Rolls a transaction back on `key`; `true` once that is certain.
    pub(super) async fn roll_back(&self, start_ts: Timestamp, key: &str) -> bool {
        let request = |context| kvrpcpb::BatchRollbackRequest {
            context: Some(context),
            start_version: start_ts.0,
            keys: vec![key.to_owned().into()],
            ..Default::default()
        };
        let answer = self.ask(key, request, <ClientLink as Rpc>::kv_batch_rollback).await;
        answer.is_some_and(|answer| answer.error.is_none())
    }

    /// Checks, without changing anything there, that the transaction is rolled back at its primary `key`.
    pub(super) async fn is_rolled_back(&self, start_ts: Timestamp, key: &str) -> Option<bool> {
        let request = |context| kvrpcpb::CheckTxnStatusRequest {
            context: Some(context),
            primary_key: key.to_owned().into(),
            lock_ts: start_ts.0,
            current_ts: start_ts.0,
            ..Default::default()
        };
        let answer = self.ask(key, request, <ClientLink as Rpc>::txn_status).await?;
        Some(answer.error.is_none() && (answer.lock_ttl, answer.commit_version) == (0, 0))
    }

    /// The value of `key` as of `version`, past the locks of transactions that commit later. `None`: it cannot be had.
    pub(super) async fn get(&self, key: &str, version: Timestamp) -> Option<Option<bytes::Bytes>> {
        let mut passed = Vec::new();
        for _ in 0..TRIES {
            let request = |context| kvrpcpb::GetRequest {
                context: Some(Context { resolved_locks: passed.clone(), ..context }),
                key: key.to_owned().into(),
                version: version.0,
                ..Default::default()
            };
            let answer = self.ask(key, request, <ClientLink as Rpc>::kv_get).await?;
            let Some(error) = answer.error else { return Some((!answer.not_found).then_some(answer.value)) };
            let lock = error.locked?;
            match self.status(&lock, version).await? {
                Status::Ended(commit_ts) => self.resolve(&lock, commit_ts).await?,
                Status::Pushed => passed.push(lock.lock_version),
                Status::Alive => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        None
    }

    /// Resolves the locks in a writer's way. `None`: it cannot.
    pub(super) async fn clear(&self, errors: Vec<KeyError>) -> Option<()> {
        for lock in errors.into_iter().map(|error| error.locked) {
            match self.status(&lock?, Timestamp::ZERO).await? {
                Status::Ended(_) => {}
                Status::Pushed | Status::Alive => return None,
            }
        }
        Some(())
    }

    /// Asks the lock's primary, pushing the transaction past `reader`.
    async fn status(&self, lock: &LockInfo, reader: Timestamp) -> Option<Status> {
        let now = self.draw().await?;
        let is_over = Timestamp(lock.lock_version).ttl_over(lock.lock_ttl, now);
        let request = |context| kvrpcpb::CheckTxnStatusRequest {
            context: Some(context),
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: reader.0,
            current_ts: now.0,
            rollback_if_not_exist: is_over,
            ..Default::default()
        };
        let primary = std::str::from_utf8(&lock.primary_lock).ok()?;
        let answer = self.ask(primary, request, <ClientLink as Rpc>::txn_status).await?;
        Some(if answer.error.is_some() {
            Status::Alive
        } else if answer.lock_ttl == 0 {
            Status::Ended(Timestamp(answer.commit_version))
        } else if answer.action() == Action::MinCommitTsPushed {
            Status::Pushed
        } else {
            Status::Alive
        })
    }

    async fn resolve(&self, lock: &LockInfo, commit_ts: Timestamp) -> Option<()> {
        let key = std::str::from_utf8(&lock.key).ok()?;
        let request = |context| kvrpcpb::ResolveLockRequest {
            context: Some(context),
            start_version: lock.lock_version,
            commit_version: commit_ts.0,
            keys: vec![lock.key.clone()],
            ..Default::default()
        };
        self.ask(key, request, <ClientLink as Rpc>::kv_resolve_lock).await.map(drop)
    }
}
