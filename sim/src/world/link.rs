//! A client's link to the stores: the client crate's `Rpc` over links that delay, lose and repeat. A request that was
//! sent goes on even if its client stops waiting, and may arrive seconds late; a response may be lost, which leaves the
//! client to determine the outcome.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_client::{FeedStream, FollowRequests, FollowStream, Reply, Rpc, RpcError};
use nokv_proto::nokvpb::{StandbyStepRequest, StandbyStepResponse, SubscribeRequest};
use nokv_proto::tikvpb::tikv_server::Tikv as _;
use nokv_proto::tinykvpb::tiny_kv_server::TinyKv as _;
use nokv_proto::{coprocessor, errors, kvrpcpb};
use nokv_server::standby::StandbySteps;
use nokv_transport::StoreId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::{Node, World};
use crate::random::Random;

/// Maximum delay of a late request behind the others.
pub(super) const LATE_MS_MAX: u64 = 6_000;
/// Maximum delay of a request under [`ClientLink::set_jitter`]: the time of a few commits.
const JITTER_MS_MAX: u64 = 25;
/// A store's own client has this number plus the store's id.
pub(super) const STORE_CLIENTS: u64 = 3_000_000;
/// The same for a node of placement.
pub(super) const PLACEMENT_CLIENTS: u64 = 2_500_000;

/// One client's links.
pub struct ClientLink {
    pub(super) world: Arc<World>,
    pub(super) client: u64,
    pub(super) random: Mutex<Random>,
    dead: AtomicBool,
    only_monitors: AtomicBool,
    allows_pushes: AtomicBool,
    has_jitter: AtomicBool,
    /// Time until which no request leaves the client.
    still_until: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for ClientLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientLink").field("client", &self.client).finish_non_exhaustive()
    }
}

/// Outcome of one request.
struct Outcome {
    /// Delay until it arrives; `None`: never.
    arrives: Option<Duration>,
    /// Delay until its second copy arrives.
    again: Option<Duration>,
    /// Delay of the response; `None`: it is lost.
    answered: Option<Duration>,
    /// True if a loss shows as a lost connection rather than as a timeout.
    breaks: bool,
}

impl ClientLink {
    /// The links of client number `client`.
    pub fn new(world: &Arc<World>, client: u64) -> Arc<Self> {
        let random = Mutex::new(world.random());
        Arc::new(ClientLink {
            world: world.clone(),
            client,
            random,
            dead: AtomicBool::new(false),
            only_monitors: AtomicBool::new(false),
            allows_pushes: AtomicBool::new(false),
            has_jitter: AtomicBool::new(false),
            still_until: Mutex::default(),
        })
    }

    /// The client dies: nothing that it does from now on reaches anybody, and no answer reaches it.
    pub fn die(&self) {
        self.dead.store(true, Ordering::Relaxed);
    }

    /// From now on its user has the right `monitor`, and no grant.
    pub(crate) fn restrict(&self) {
        self.only_monitors.store(true, Ordering::Relaxed);
    }

    /// Denies the call at `path` if the user lacks the right to it.
    pub(super) fn admit(&self, path: &str) -> Result<(), Status> {
        if self.only_monitors.load(Ordering::Relaxed) && !nokv_server::service::monitor_may_call(path) {
            return Err(Status::permission_denied(format!("permission denied: {path}")));
        }
        Ok(())
    }

    /// Has the client stand still: its requests leave when it goes on, and its locks get older meanwhile.
    pub fn stand_still(&self, lasts: Duration) {
        *self.still_until.lock() = Some(Instant::now() + lasts);
    }

    /// Lets readers push the client's two-phase commits to a later timestamp, and delays some commits so that they
    /// do. The client never asks for that, but has to handle a store that refuses its commit timestamp.
    pub fn allow_pushes(&self) {
        self.allows_pushes.store(true, Ordering::Relaxed);
    }

    /// Delays some requests, so that others overtake them even without faults.
    pub fn set_jitter(&self, has_jitter: bool) {
        self.has_jitter.store(has_jitter, Ordering::Relaxed);
    }

    /// TinyKV's `Coprocessor`, which the production client does not call.
    pub(crate) async fn coprocessor(
        &self,
        address: &str,
        request: coprocessor::Request,
    ) -> Result<coprocessor::Response, RpcError> {
        let serve = |node: Arc<Node>, request| async move { node.service.coprocessor(Request::new(request)).await };
        self.call(address, "coprocessor", request, serve).await
    }

    pub(super) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    /// Waits while the client stands still, and for ever if it is dead.
    pub(super) async fn may_send(&self) {
        if self.is_dead() {
            return std::future::pending().await;
        }
        let still_until = self.still_until.lock().filter(|until| *until > Instant::now());
        if let Some(until) = still_until {
            tokio::time::sleep_until(until).await;
        }
    }

    pub(super) fn is_cut_from(&self, store: StoreId) -> bool {
        let own_store = self.client.checked_sub(STORE_CLIENTS).map(StoreId);
        self.world.distance_of(self.client).is_cut
            || own_store.is_some_and(|own| self.world.network.is_partitioned(own, store))
            || self.world.weather.lock().client_partitions.contains(&(self.client, store.0))
    }

    fn outcome(&self, store: StoreId, name: &str) -> Outcome {
        let partitioned = self.is_cut_from(store);
        let weather = self.world.weather.lock();
        let mut random = self.random.lock();
        let faults = weather.client_links;
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let mut delay = || random.micros(micros(faults.delay_min), micros(faults.delay_max));
        let (mut there, back, again) = (delay(), delay(), delay());
        if random.chance(weather.late_permille) {
            there += random.millis(0, LATE_MS_MAX);
        }
        if name == "txn_commit" && self.allows_pushes.load(Ordering::Relaxed) && random.chance(300) {
            there += random.millis(0, 40);
        }
        if self.has_jitter.load(Ordering::Relaxed) && random.chance(250) {
            there += random.millis(0, JITTER_MS_MAX);
        }
        let distance = self.world.distance_of(self.client);
        let (there, back) = (there + distance.delay, back + distance.delay);
        let drop_permille = u64::from(faults.drop_permille);
        let (lost, answer_lost) = (random.chance(drop_permille), random.chance(drop_permille));
        // No connection hands a request over twice; that copies come is harder than it must be, and nothing guards a
        // raw write against one that comes once its client knows it to be refused.
        let twice = random.chance(u64::from(faults.duplicate_permille)) && !matches!(name, "raw_put" | "raw_delete");
        let late = if twice { random.millis(0, LATE_MS_MAX) } else { Duration::ZERO };
        Outcome {
            arrives: (!lost && !partitioned).then_some(there),
            again: (twice && !partitioned).then_some(again + late),
            answered: (!answer_lost && !partitioned).then_some(back),
            breaks: random.chance(300),
        }
    }

    /// Sends `request` to the store at `address`, where `serve` answers it.
    pub(crate) async fn call<Q, A, F>(
        &self,
        address: &str,
        name: &'static str,
        request: Q,
        serve: impl Fn(Arc<Node>, Q) -> F + Clone + Send + 'static,
    ) -> Result<A, RpcError>
    where
        Q: Clone + Send + 'static,
        A: Send + 'static,
        F: Future<Output = Result<Response<A>, Status>> + Send + 'static,
    {
        self.may_send().await;
        self.admit(name).map_err(|denial| classify(&denial))?;
        let store = store_at(address)?;
        let outcome = self.outcome(store, name);
        if let Some(again) = outcome.again {
            let (answer, _) = oneshot::channel();
            self.carry(store, name, again, request.clone(), serve.clone(), answer);
        }
        let Some(arrives) = outcome.arrives else { return lost(outcome.breaks).await };
        let (answer, receiver) = oneshot::channel();
        self.carry(store, name, arrives, request, serve, answer);
        let answer = receiver.await.unwrap_or_else(|_| Err(RpcError::Disconnected("the store went away".to_owned())));
        let Some(back) = outcome.answered else { return lost(outcome.breaks).await };
        if !back.is_zero() {
            tokio::time::sleep(back).await;
        }
        if self.is_dead() {
            return std::future::pending().await;
        }
        answer
    }

    /// Takes a request to its store, in a task of its own: it travels on though nobody waits for it any more.
    fn carry<Q, A, F>(
        &self,
        store: StoreId,
        name: &'static str,
        delay: Duration,
        request: Q,
        serve: impl Fn(Arc<Node>, Q) -> F + Send + 'static,
        answer: oneshot::Sender<Result<A, RpcError>>,
    ) where
        Q: Send + 'static,
        A: Send + 'static,
        F: Future<Output = Result<Response<A>, Status>> + Send + 'static,
    {
        let (world, client) = (self.world.clone(), self.client);
        tokio::spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let Some(node) = world.slot(store).and_then(super::Slot::node) else {
                world.note(format_args!("client {client}: {name} finds store {store} down"));
                let _ = answer.send(Err(RpcError::Unreachable(format!("store {store} is down"))));
                return;
            };
            world.note(format_args!("client {client}: {name} at store {store}"));
            let (here, serving) = (world.clone(), node.clone());
            node.spawn(&world, async move {
                let result = serve(serving, request).await;
                let ended = if result.is_ok() { "answered" } else { "refused" };
                here.note(format_args!("client {client}: {name} {ended} by store {store}"));
                let _ = answer.send(result.map(Response::into_inner).map_err(|status| classify(&status)));
            });
        });
    }
}

/// The store with this address.
fn store_at(address: &str) -> Result<StoreId, RpcError> {
    let number = address.trim_end_matches(":1").strip_prefix("store-").and_then(|number| number.parse().ok());
    number.map(StoreId).ok_or_else(|| RpcError::Unreachable(format!("{address} is no address")))
}

async fn lost<A>(breaks: bool) -> Result<A, RpcError> {
    if !breaks {
        return std::future::pending().await;
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    Err(RpcError::Disconnected("the connection broke".to_owned()))
}

/// As the gRPC client does with a status that came from the store.
pub(super) fn classify(status: &Status) -> RpcError {
    let message = status.message().to_owned();
    match status.code() {
        Code::Unimplemented => RpcError::Unimplemented(message),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            RpcError::Refused(errors::of_status(status))
        }
        Code::OutOfRange | Code::ResourceExhausted => RpcError::TooLarge(message),
        code => RpcError::Other(format!("{code:?}: {message}")),
    }
}

macro_rules! calls {
    (
        tiny { $($method:ident: $request:ty => $response:ty;)* }
        tikv { $($call:ident, $tikv_method:ident: $asked:ty => $returned:ty;)* }
    ) => {
        impl Rpc for ClientLink {
            fn follow(&self, address: &str, requests: FollowRequests) -> FollowStream {
                if self.is_dead() {
                    return Box::pin(futures_util::stream::pending());
                }
                super::feed_link::follow(&self.world, self.client, store_at(address).unwrap_or(StoreId(0)), requests)
            }

            fn subscribe(&self, address: &str, _feed: u64, request: SubscribeRequest) -> FeedStream {
                if self.is_dead() {
                    return Box::pin(futures_util::stream::pending());
                }
                let store = store_at(address).unwrap_or(StoreId(0));
                super::feed_link::subscribe(&self.world, self.client, store, request)
            }

            fn standby_step<'a>(
                &'a self,
                address: &'a str,
                request: StandbyStepRequest,
            ) -> Reply<'a, StandbyStepResponse> {
                let cluster_id = self.world.cluster_id();
                Box::pin(self.call(address, "standby_step", request, move |node: Arc<Node>, request| async move {
                    Ok(Response::new(StandbySteps::new(node.executor.clone(), cluster_id).step(&request).await))
                }))
            }

            fn txn_prewrite<'a>(
                &'a self,
                address: &'a str,
                mut request: kvrpcpb::PrewriteRequest,
            ) -> Reply<'a, kvrpcpb::PrewriteResponse> {
                let (client, start_ts, writes) = (self.client, request.start_version, &request.mutations);
                self.world.trace.aside(self.world.now(), || format!("client {client} at {start_ts}: {writes:?}"));
                if self.allows_pushes.load(Ordering::Relaxed) {
                    request.min_commit_ts = request.min_commit_ts.max(request.start_version + 1);
                }
                let world = self.world.clone();
                Box::pin(self.call(address, "txn_prewrite", request, move |node: Arc<Node>, request| {
                    let world = world.clone();
                    async move {
                        let response = node.tikv.kv_prewrite(Request::new(request)).await?;
                        world.check_write_conflicts(response.get_ref());
                        Ok(response)
                    }
                }))
            }

            $(fn $call<'a>(&'a self, address: &'a str, request: $asked) -> Reply<'a, $returned> {
                Box::pin(self.call(address, stringify!($call), request, |node: Arc<Node>, request| async move {
                    node.tikv.$tikv_method(Request::new(request)).await
                }))
            })*

            $(fn $method<'a>(&'a self, address: &'a str, request: $request) -> Reply<'a, $response> {
                Box::pin(self.call(address, stringify!($method), request, |node: Arc<Node>, request| async move {
                    node.service.$method(Request::new(request)).await
                }))
            })*
        }
    };
}

nokv_proto::for_tiny_kv_calls! {
    calls
    tikv {
        kv_batch_get, kv_batch_get: kvrpcpb::BatchGetRequest => kvrpcpb::BatchGetResponse;
        txn_scan, kv_scan: kvrpcpb::ScanRequest => kvrpcpb::ScanResponse;
        txn_commit, kv_commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse;
        txn_status, kv_check_txn_status: kvrpcpb::CheckTxnStatusRequest => kvrpcpb::CheckTxnStatusResponse;
        check_secondary_locks, kv_check_secondary_locks:
            kvrpcpb::CheckSecondaryLocksRequest => kvrpcpb::CheckSecondaryLocksResponse;
        kv_pessimistic_lock, kv_pessimistic_lock: kvrpcpb::PessimisticLockRequest => kvrpcpb::PessimisticLockResponse;
        kv_pessimistic_rollback, kv_pessimistic_rollback:
            kvrpcpb::PessimisticRollbackRequest => kvrpcpb::PessimisticRollbackResponse;
        kv_scan_lock, kv_scan_lock: kvrpcpb::ScanLockRequest => kvrpcpb::ScanLockResponse;
        kv_gc, kv_gc: kvrpcpb::GcRequest => kvrpcpb::GcResponse;
        kv_txn_heart_beat, kv_txn_heart_beat: kvrpcpb::TxnHeartBeatRequest => kvrpcpb::TxnHeartBeatResponse;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Raw writes are not deduplicated, and no real connection repeats a request. A delayed duplicate would apply a
    /// write that every leader has rejected.
    #[tokio::test(start_paused = true)]
    async fn raw_writes_are_never_repeated() {
        let world = crate::run::test_world();
        world.weather.lock().client_links.duplicate_permille = 1_000;
        let link = ClientLink::new(&world, 1);
        let is_repeated = |name| link.outcome(StoreId(1), name).again.is_some();
        assert_eq!(["raw_get", "raw_put", "raw_delete"].map(is_repeated), [true, false, false]);
    }
}
