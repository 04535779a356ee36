//! A program on NoKV's client in Go (`pb.TinyKv`). That client visits one region after the other, the primary's first,
//! and names the caller's commit timestamp in each. It repeats a request only after two kinds of region error, never
//! rolls back, and leaves locks to the program. A method returns `None` where the program gets an error, or dies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::RpcError;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::pb::{self, tiny_kv_server::TinyKv as _};
use nokv_server::service::RequestScope;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::mutate::Versions;
use crate::random::Random;
use crate::workloads::TikvClient;
use crate::workloads::go::Outcome;
use crate::world::{ClientLink, Node, World};

/// Attempts of a request that gets region errors, and of a read that meets locks.
const TRIES: usize = 5;
/// The program's deadline for a request.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// Its pause when a lock's owner is alive.
const BACKOFF: Duration = Duration::from_millis(10);
/// Requests of a transaction, of a thousand, before which it dies.
const DIES_PERMILLE: u64 = 40;

#[derive(Clone)]
pub(super) struct NokvGoClient {
    world: Arc<World>,
    link: Arc<ClientLink>,
    /// For regions and timestamps.
    placement: Arc<TikvClient>,
    /// The peers of each region, which only `epoch_not_match` renews.
    cached: Arc<Mutex<BTreeMap<u64, Peers>>>,
    /// The peer that served the last request of each region. The next request goes there too, as in the real client.
    leaders: Arc<Mutex<BTreeMap<u64, pb::RegionPeer>>>,
}

/// A region's peers as the client knows them.
#[derive(Clone, Debug)]
struct Peers {
    conf_ver: u64,
    stores: Vec<u64>,
}

/// Defines methods that send a request to the region of a key, and return the response and that region's end.
macro_rules! calls {
    ($($method:ident: $envelope:ident, $request:ident => $response:ident;)*) => {
        $(async fn $method(&self, key: &[u8], request: pb::$request) -> Option<(pb::$response, Bytes)> {
            let serve = |node: Arc<Node>, request| async move {
                node.go.$method(RequestScope::unrestricted().request(request)).await
            };
            for _ in 0..TRIES {
                let (context, peers, address, end) = self.route(key).await?;
                let (region, peer) = (context.region_id, context.peer);
                let request = pb::$envelope { context: Some(context), request: Some(request.clone()) };
                let call = self.link.call(&address, concat!("pb.", stringify!($method)), request, serve);
                let answer = timeout(TIMEOUT, call).await.ok()?.inspect_err(|error| self.failed(error)).ok()?;
                match answer.region_error {
                    None => {
                        let has_placement = self.world.options.placement.is_some();
                        self.leaders.lock().extend(peer.filter(|_| has_placement).map(|peer| (region, peer)));
                        return Some((answer.response.unwrap_or_default(), end));
                    }
                    Some(error) => self.follow(region, &peers, error)?,
                }
            }
            None
        })*
    };
}

impl NokvGoClient {
    pub(super) fn new(world: &Arc<World>, link: Arc<ClientLink>, placement: Arc<TikvClient>) -> Self {
        NokvGoClient { world: world.clone(), link, placement, cached: Arc::default(), leaders: Arc::default() }
    }

    calls! {
        kv_get: KvGetRequest, GetRequest => GetResponse;
        kv_batch_get: KvBatchGetRequest, BatchGetRequest => BatchGetResponse;
        kv_scan: KvScanRequest, ScanRequest => ScanResponse;
        kv_prewrite: KvPrewriteRequest, PrewriteRequest => PrewriteResponse;
        kv_commit: KvCommitRequest, CommitRequest => CommitResponse;
        kv_check_txn_status: KvCheckTxnStatusRequest, CheckTxnStatusRequest => CheckTxnStatusResponse;
        kv_resolve_lock: KvResolveLockRequest, ResolveLockRequest => ResolveLockResponse;
    }

    async fn route(&self, key: &[u8]) -> Option<(pb::Context, Peers, String, Bytes)> {
        let (region, peer) = self.placement.locate(key).await?;
        let (epoch, stores) = (region.region_epoch?, region.peers.iter().map(|peer| peer.store_id).collect());
        let peers = self.cached.lock().entry(region.id).or_insert(Peers { conf_ver: epoch.conf_ver, stores }).clone();
        let located = pb::RegionPeer { store_id: peer.store_id, peer_id: peer.id };
        let peer = self.leaders.lock().remove(&region.id).unwrap_or(located);
        let context = pb::Context {
            region_id: region.id,
            region_epoch: Some(pb::RegionEpoch { conf_ver: peers.conf_ver, version: epoch.version }),
            peer: Some(peer),
            ..Default::default()
        };
        Some((context, peers, format!("store-{}", peer.store_id), Key::first_from(&region.end_key).into()))
    }

    /// Learns from the error of a request that was sent with `peers`. `None` if the client does not try again.
    fn follow(&self, region: u64, peers: &Peers, error: pb::RegionError) -> Option<()> {
        if let Some(pb::NotLeader { leader, .. }) = error.not_leader {
            let unknown = leader.filter(|leader| !peers.stores.contains(&leader.store_id));
            if unknown.is_some() && self.world.options.placement.is_some() {
                self.world.violate("the Go client can follow a leader", format!("{unknown:?} of {region}: {peers:?}"));
            }
            return Some(());
        }
        let (regions, mut cached) = (error.epoch_not_match?.regions, self.cached.lock());
        cached.remove(&region);
        for region in regions {
            let stores = region.peers.iter().map(|peer| peer.store_id).collect();
            cached.insert(region.id, Peers { conf_ver: region.epoch_conf_version, stores });
        }
        Some(())
    }

    fn failed(&self, error: &RpcError) {
        self.world.note(format_args!("Go client: {error}"));
        let RpcError::Refused(reason) = error else { return };
        if !matches!(errors::code_of(reason), Some(ErrorCode::SnapshotTooOld | ErrorCode::TimestampInFuture)) {
            self.world.violate("good requests are served", reason.clone());
        }
    }

    /// Puts `pairs`, whose first key is the primary. It is acknowledged when every region has committed.
    pub(super) async fn mutate(
        &self,
        pairs: &[(String, String)],
        versions: Versions,
        ttl_ms: u64,
        random: &mut Random,
    ) -> Outcome {
        let Some(batches) = self.prewrite(pairs, versions.start_ts, ttl_ms, random).await else {
            return Outcome::Failed;
        };
        self.commit(batches, versions, random).await.map_or(Outcome::Unknown, Outcome::Committed)
    }

    /// Returns the keys by region.
    async fn prewrite(
        &self,
        pairs: &[(String, String)],
        start_ts: Timestamp,
        lock_ttl: u64,
        random: &mut Random,
    ) -> Option<Vec<Vec<Bytes>>> {
        let put = |(key, value): (String, String)| pb::Mutation {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let (primary, mut batches) = (Bytes::from(pairs.first()?.0.clone()), Vec::new());
        for mutations in self.placement.by_region(pairs.iter().cloned().map(put).collect(), |it| &it.key).await? {
            let keys: Vec<Bytes> = mutations.iter().map(|it| it.key.clone()).collect();
            let (primary_lock, start_version) = (primary.clone(), start_ts.0);
            let request =
                pb::PrewriteRequest { mutations, primary_lock, start_version, lock_ttl, ..Default::default() };
            survives(random)?;
            if let Some(error) = self.kv_prewrite(keys.first()?, request).await?.0.errors.pop() {
                self.resolve(error.locked?).await;
                return None;
            }
            batches.push(keys);
        }
        Some(batches)
    }

    /// The protocol's response has no commit timestamp, so that is taken from what the replicas have applied.
    async fn commit(&self, batches: Vec<Vec<Bytes>>, versions: Versions, random: &mut Random) -> Option<Timestamp> {
        let (start_version, commit_version) = (versions.start_ts.0, versions.commit_ts.0);
        let primary = batches.first()?.first()?.clone();
        for keys in batches {
            survives(random)?;
            let first = keys.first()?.clone();
            // A program that cleans up after itself names its own commit timestamp too.
            let error = if first != primary && random.chance(200) {
                let request = pb::ResolveLockRequest { start_version, commit_version, keys };
                self.kv_resolve_lock(&first, request).await?.0.error
            } else {
                self.kv_commit(&first, pb::CommitRequest { keys, start_version, commit_version }).await?.0.error
            };
            let Some(error) = error else { continue };
            self.world.note(format_args!("Go client: commit of {first:?}: {error:?}"));
            if error.commit_ts_expired.is_some() {
                self.world.violate("a caller's commit timestamp is a lower bound", format!("{error:?}"));
            }
            return None;
        }
        let applied = self.world.invariants.history.lock().as_ref()?.outcomes.get(&start_version).copied();
        if applied.is_none() {
            self.world.violate("an acknowledged commit was applied", format!("{primary:?} from {start_version}"));
        }
        applied.map(Timestamp)
    }

    /// Finishes a lock as its primary says, or waits a little.
    async fn resolve(&self, lock: pb::Locked) -> Option<()> {
        let now = self.placement.draw().await?.0;
        let request = pb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            current_ts: now,
            caller_start_ts: now,
            rollback_if_not_exist: true,
            ..Default::default()
        };
        let (status, _) = self.kv_check_txn_status(&lock.primary_lock, request).await?;
        self.world.note(format_args!("Go client: {lock:?} has {status:?}"));
        if status.error.is_some() || status.lock_ttl > 0 {
            sleep(BACKOFF).await;
            return Some(());
        }
        let (start_version, commit_version) = (lock.lock_version, status.commit_version);
        let request = pb::ResolveLockRequest { start_version, commit_version, keys: vec![lock.key.clone()] };
        self.kv_resolve_lock(&lock.key, request).await.map(drop)
    }

    /// The value of `key` at `version`; at zero, the newest.
    pub(super) async fn get(&self, key: &str, version: Timestamp) -> Option<Option<Bytes>> {
        for _ in 0..TRIES {
            let request = pb::GetRequest { key: key.to_owned().into(), version: version.0 };
            let (answer, _) = self.kv_get(key.as_bytes(), request).await?;
            let Some(error) = answer.error else { return Some((!answer.not_found).then_some(answer.value)) };
            self.resolve(error.locked?).await?;
        }
        None
    }

    pub(super) async fn batch_get(&self, keys: &[String], version: Timestamp) -> Option<BTreeMap<Bytes, Bytes>> {
        let mut values = BTreeMap::new();
        for keys in self.placement.by_region(keys.to_vec(), |key| key.as_bytes()).await? {
            let get = |key: &String| pb::GetRequest { key: key.clone().into(), version: version.0 };
            let request = pb::BatchGetRequest { requests: keys.iter().map(get).collect() };
            let (answer, _) = self.kv_batch_get(keys.first()?.as_bytes(), request).await?;
            for (key, answer) in keys.into_iter().zip(answer.responses) {
                let value = match answer.error {
                    Some(_) => self.get(&key, version).await?,
                    None => (!answer.not_found).then_some(answer.value),
                };
                values.extend(value.map(|value| (key.into(), value)));
            }
        }
        Some(values)
    }

    /// Reads no error in a response. An empty page ends a region; after any other, it goes on at the last key with
    /// its last byte raised.
    pub(super) async fn scan(&self, start: &str, limit: usize, version: Timestamp) -> Option<Vec<(Bytes, Bytes)>> {
        let (mut from, mut pairs) = (Bytes::from(start.to_owned()), Vec::new());
        while pairs.len() < limit && !from.is_empty() {
            let (start_key, limit) = (from.clone(), u32::try_from(limit - pairs.len()).ok()?);
            let request = pb::ScanRequest { start_key, limit, version: version.0, include_start: true, reverse: false };
            let (page, end) = self.kv_scan(&from, request).await?;
            let last = page.kvs.last().and_then(|pair| pair.key.split_last());
            let next = last.map(|(byte, head)| Bytes::from([head, &[byte.saturating_add(1)]].concat()));
            from = next.filter(|next| end.is_empty() || *next < end).unwrap_or(end);
            pairs.extend(page.kvs.into_iter().map(|pair| (pair.key, pair.value)));
        }
        Some(pairs)
    }
}

fn survives(random: &mut Random) -> Option<()> {
    (!random.chance(DIES_PERMILLE)).then_some(())
}
