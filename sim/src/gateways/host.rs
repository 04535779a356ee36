//! A running gateway: the production code on a simulated client, with its Redis port, HTTP port and expiry task.
//! When it is killed its connections close, and nothing that it still does reaches a store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use nokv_client::{Client, Error, Options, ScanRange};
use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, ReadView as _};
use nokv_gateway::Gateway;
use nokv_gateway::testing::{InMemoryHttp, InMemoryRedis, run_in_lockstep};
use nokv_percolator::Key;
use nokv_spaces::{RESERVED, RESERVED_END};
use tokio::io::DuplexStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::Gateways;
use crate::random::Random;
use crate::world::{ClientLink, Process, World};

/// A gateway.
#[derive(Debug)]
pub(crate) struct Host {
    pub(super) number: u64,
    world: Arc<World>,
    process: Arc<Process>,
    redis: InMemoryRedis,
    http: InMemoryHttp,
}

/// An HTTP request.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpRequest {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    pub(crate) body: String,
    pub(crate) idempotency_key: Option<String>,
    /// Time between the head and the body.
    pub(crate) delay: Duration,
}

/// Seeds the random numbers of gateways on this thread, and has their scripts run in lockstep with it.
pub(crate) fn make_deterministic(seed: u64) {
    static SCRIPT_THREADS: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_current_thread().build().expect("a runtime without I/O needs nothing that could be missing")
    });
    fastrand::seed(seed);
    run_in_lockstep(SCRIPT_THREADS.handle());
}

/// Kills a gateway when it is dropped.
struct Running(Arc<Gateways>, Arc<Host>, Arc<ClientLink>);

impl Drop for Running {
    fn drop(&mut self) {
        let Running(gateways, host, link) = self;
        gateways.hosts.lock().retain(|other| other.number != host.number);
        link.die();
        host.process.kill();
    }
}

impl Gateways {
    /// Starts a gateway on `client`. It runs until the users have finished, or the result is dropped.
    pub fn host(
        self: &Arc<Self>,
        number: u64,
        (client, link): (Client, Arc<ClientLink>),
        random: &mut Random,
    ) -> impl Future<Output = ()> + use<> {
        // Where no request may fail, it has the default time: a client that sends one key at a time needs seconds.
        let client = if self.scenario.is_still() { client.with_deadline(Options::default().deadline) } else { client };
        let gateway = Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()));
        let gateway = gateway.with_expiry_interval(random.millis(1_000, 3_000));
        let expiry = gateway.start_expiry();
        let host = Host::new(&self.world, number, gateway);
        self.hosts.lock().push(host.clone());
        let running = Running(self.clone(), host, link);
        async move {
            while !running.0.is_over.load(Ordering::Relaxed) {
                running.0.note_time();
                sleep(Duration::from_millis(200)).await;
            }
            drop((running, expiry));
        }
    }

    /// One of the gateways that are alive.
    pub(super) async fn some_host(&self, random: &mut Random) -> Arc<Host> {
        loop {
            if let Some(host) = random.pick(&self.hosts.lock()) {
                return host.clone();
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Host {
    pub(crate) fn new(world: &Arc<World>, number: u64, gateway: Gateway) -> Arc<Self> {
        let (redis, http) = (InMemoryRedis::new(gateway.clone()), InMemoryHttp::new(gateway));
        Arc::new(Host { number, world: world.clone(), process: Arc::default(), redis, http })
    }

    pub(super) fn is_dead(&self) -> bool {
        self.process.is_dead()
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let world = self.world.clone();
        self.process.spawn(false, work, move |panic| world.violate("gateways do not panic", panic));
    }

    /// Opens a Redis connection.
    pub(super) fn connect(&self) -> DuplexStream {
        let (near, far) = tokio::io::duplex(64 << 10);
        self.spawn(self.redis.clone().serve(far));
        near
    }

    /// The status and the JSON body of the response; `None` if the gateway is killed first.
    pub(crate) async fn send(self: &Arc<Self>, request: &HttpRequest) -> Option<(u16, serde_json::Value)> {
        let (host, (respond, response)) = (self.clone(), oneshot::channel());
        let HttpRequest { method, path, body, idempotency_key, delay } = request.clone();
        self.world.note(format_args!("gateway {}: {method} {path} {idempotency_key:?} {body:.300}", self.number));
        if self.is_dead() {
            return None;
        }
        self.spawn(async move {
            let media_type = if path.ends_with("/load") { "application/x-ndjson" } else { "application/json" };
            let mut headers = vec![("content-type", media_type)];
            headers.extend(idempotency_key.as_deref().map(|key| ("idempotency-key", key)));
            let body = stream::once(async move {
                sleep(delay).await;
                Bytes::from(body)
            });
            drop(respond.send(host.http.call((method, &path), &headers, body).await));
        });
        let (status, body) = response.await.ok()?.expect("the workloads send well-formed requests");
        let body = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
        self.world.note(format_args!("gateway {}: {method} {}: {status} {body}", self.number, request.path));
        Some((status, body))
    }
}

/// The part of the key space that gateways use.
pub(super) fn reserved() -> ScanRange {
    ScanRange::new(RESERVED, RESERVED_END)
}

/// Resolves the locks that killed gateways have left. Reads pass pessimistic locks, so those keys are locked again.
pub(crate) async fn clear_locks(world: &World, client: &Client) -> Result<(), Error> {
    client.scan(reserved(), usize::MAX).await?;
    lock_again(world, client, |_| true).await
}

/// Locks and releases the keys whose lock records are `chosen`, and so resolves those.
pub(crate) async fn lock_again(world: &World, client: &Client, chosen: fn(&[u8]) -> bool) -> Result<(), Error> {
    let mut keys = std::collections::BTreeSet::new();
    for node in world.nodes() {
        let view = node.engine.view();
        let Ok(mut cursor) = view.cursor(Cf::Lock, KeyRange::ALL) else { continue };
        let mut moved = cursor.seek_to_first();
        while let Some((key, record)) = cursor.item().filter(|_| moved.is_ok()) {
            keys.extend(Key::decode_encoded(key).ok().filter(|_| chosen(record)));
            moved = cursor.next();
        }
    }
    if keys.is_empty() {
        return Ok(());
    }
    client.begin_pessimistic().await?.lock_keys(keys).await
}
