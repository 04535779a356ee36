//! One node in memory with a gateway inside, and connections to it. The gateway, the client and the executor run on the
//! test's thread, where steps and bytes are counted. The simulator's world is not used: its checks read the engine too.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use nokv_client::{
    Client, Located, Options, OracleError, StaticDirectory, StreamRpc, Timestamp, TimestampOracle, Topology,
};
use nokv_engine::{MemoryEngine, RaftLog, SharedRaftLog};
use nokv_gateway::Gateway;
use nokv_gateway::testing::InMemoryRedis;
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_raftstore::{Config, Raftstore, RunningStore, StoreError, bootstrap, open};
use nokv_server::boot_clock::BootClock;
use nokv_server::executor::{Executor, ExecutorOptions};
use nokv_server::service::ThisStore;
use nokv_transport::memory::{MemoryNetwork, MemoryOptions};
use nokv_transport::{Network, RegionId, StoreId};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

const STORE: StoreId = StoreId(1);
/// Only a name: requests for it stay in the process.
const ADDRESS: &str = "127.0.0.1:1";
/// Nothing is to time out, however slow the machine is.
const PATIENCE: Duration = Duration::from_secs(600);

/// Timestamps whose time moves only when a test says so.
struct Oracle(AtomicU64);

impl TimestampOracle for Oracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        ready(Ok(Timestamp(self.0.fetch_add(count.into(), Ordering::SeqCst)))).boxed()
    }
}

pub struct Node {
    redis: InMemoryRedis,
    oracle: Arc<Oracle>,
    raftstore: Raftstore<MemoryEngine>,
    running: Option<RunningStore>,
}

impl Node {
    pub fn start() -> Self {
        let (engine, logger) = (MemoryEngine::new(), slog::Logger::root(slog::Discard, slog::o!()));
        let log: Arc<dyn RaftLog> = Arc::new(SharedRaftLog::new(engine.clone()));
        let peer = Peer { id: 2, store_id: STORE.0, ..Peer::default() };
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
        let region = Region { id: 1, region_epoch, peers: vec![peer], ..Region::default() };
        bootstrap(&engine, log.as_ref(), STORE, std::slice::from_ref(&region)).unwrap();
        let config = Config { tick: Duration::from_secs(10), ..Config::default() };
        let mut opened = open(engine, log, STORE, config, Arc::new(BootClock), &logger).unwrap();
        opened.loops.iter_mut().for_each(|parts| parts.store.campaign_first(RegionId(1)).unwrap());
        let raftstore = opened.handle.clone();
        let network: Arc<dyn Network> = MemoryNetwork::new(MemoryOptions::default()).endpoint(STORE);
        let on_failure: Arc<dyn Fn(StoreError) + Send + Sync> = Arc::new(|error| panic!("{error}"));
        let running = Some(opened.start(&network, &on_failure).unwrap());

        let oracle = Arc::new(Oracle(Timestamp::compose(1_700_000_000_000, 0).0.into()));
        let executor =
            Executor::new(raftstore.clone(), ExecutorOptions::default(), Arc::new(|error| panic!("{error}")));
        let store = ThisStore::new(executor.with_oracle(oracle.clone()), Arc::default());
        let rpc = StreamRpc::default().with_near_store(ADDRESS.to_owned(), store);
        let topology =
            Topology::new([(STORE.0, ADDRESS.to_owned())], [Located { region, leader: Some(peer) }]).unwrap();
        // One request for any transaction: several would commit in two phases, which costs more for each key.
        let options =
            Options { deadline: PATIENCE, request_timeout: PATIENCE, batch_keys_max: 100_000, ..Options::default() };
        let client = Client::new(Arc::new(rpc), oracle.clone(), Arc::new(StaticDirectory::new(topology)), options);
        let redis = InMemoryRedis::with_script_time_max(Gateway::new(client, logger), PATIENCE);
        Self { redis, oracle, raftstore, running }
    }

    pub fn connect(&self) -> Connection {
        let (near, far) = tokio::io::duplex(64 << 20);
        tokio::spawn(self.redis.clone().serve(far));
        Connection(BufReader::new(near))
    }

    /// Advances the cluster's time by a minute.
    pub fn wait_a_minute(&self) {
        self.oracle.0.fetch_add(Timestamp::compose(60_000, 0).0, Ordering::SeqCst);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.raftstore.stop();
        self.running.take().into_iter().for_each(RunningStore::join);
    }
}

pub struct Connection(BufReader<DuplexStream>);

/// What some commands have returned.
#[derive(Debug, Default)]
pub struct Replies {
    /// Strings and numbers, at any depth.
    pub items: usize,
    pub errors: Vec<String>,
}

impl Connection {
    /// Sends inline commands at once, and reads their replies.
    pub async fn send(&mut self, commands: &[impl AsRef<str>]) -> Replies {
        let request: String = commands.iter().flat_map(|command| [command.as_ref(), "\r\n"]).collect();
        self.0.write_all(request.as_bytes()).await.unwrap();
        let (mut replies, mut left, mut line) = (Replies::default(), commands.len(), String::new());
        while left > 0 {
            left -= 1;
            line.clear();
            assert!(self.0.read_line(&mut line).await.unwrap() > 0, "the connection was closed");
            let (kind, rest) = line.trim_end().split_at(1);
            replies.items += usize::from(kind != "*");
            match (kind, rest.parse::<usize>()) {
                ("*", Ok(count)) => left += count,
                ("$", Ok(length)) => drop(self.0.read_exact(&mut vec![0; length + 2]).await.unwrap()),
                ("-", _) => replies.errors.push(rest.to_owned()),
                _ => {}
            }
        }
        replies
    }

    /// The same for commands that must succeed; returns the number of items.
    pub async fn run(&mut self, commands: &[impl AsRef<str>]) -> usize {
        let Replies { items, errors } = self.send(commands).await;
        assert_eq!(errors.first(), None, "{:?}", commands.iter().map(AsRef::as_ref).take(5).collect::<Vec<_>>());
        items
    }
}
