//! The service `nokvpb.Diagnostics`: facts about this node. `cli/doctor/` judges them.
//!
//! | file | what |
//! | --- | --- |
//! | `machine.rs` | the file system, the disk's syncs, and the kernel's settings |
//! | `replicas.rs` | the regions that this store leads: their voters and their oldest lock |
//! | `recent_log.rs` | the latest log records, with and without keys |
//! | `cause.rs` | an error's text without the keys that it may have |
//!
//! Invariant: whatever touches the disk runs on a thread of its own, so that a node with a stalled disk answers.

mod cause;
pub(crate) mod machine;
mod recent_log;
mod replicas;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_engine::RocksEngine;
use nokv_proto::metapb::StoreLabel;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::diagnostics_server::{self, DiagnosticsServer};
use nokv_proto::nokvpb::{
    CollectRequest, CollectResponse, ExamineRequest, MemoryReport, NodeReport, PeerProbe, PingRequest, PingResponse,
    RegionsRequest,
};
use nokv_raftstore::StoreIdent;
use nokv_server::executor::Executor;
use nokv_server::readiness::Readiness;
use nokv_server::service::GrpcServer;
use nokv_server::stall_watch::StallWatch;
use nokv_transport::tls::Tls;
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};
use nokv_transport::{AddressBook, Recipient};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

pub(crate) use self::cause::redacted_cause;
use self::machine::DiskThread;
pub(super) use self::recent_log::RecentLog;
use super::NodeOptions;
use super::options::ExtraOptions;
use super::status::Pages;

/// Timeout of the call to another store.
const PROBE_MAX: Duration = Duration::from_secs(3);

/// This machine's wall clock, in milliseconds since 1970.
pub(crate) fn unix_ms() -> i64 {
    i64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}

pub(super) struct Diagnostics {
    executor: Executor<RocksEngine>,
    book: AddressBook,
    stopping: watch::Receiver<bool>,
    stall: StallWatch,
    readiness: Readiness,
    log: RecentLog,
    workdir: PathBuf,
    version: String,
    labels: Vec<StoreLabel>,
    memory_limit_bytes: Option<usize>,
    tls: Option<Tls>,
    /// The status pages, if the node has them.
    pages: OnceLock<Pages<RocksEngine>>,
    /// One each for the machine, the syncs and the locks.
    threads: [DiskThread; 3],
}

impl Diagnostics {
    pub(super) fn new(
        (options, extra): (&NodeOptions, &ExtraOptions),
        (executor, book): (&Executor<RocksEngine>, &AddressBook),
        (stopping, stall, readiness): (watch::Receiver<bool>, StallWatch, Readiness),
        log: RecentLog,
    ) -> Arc<Self> {
        Arc::new(Self {
            executor: executor.clone(),
            book: book.clone(),
            stopping,
            stall,
            readiness,
            log,
            workdir: options.workdir.clone(),
            version: options.version.clone(),
            labels: options.labels.clone(),
            memory_limit_bytes: extra.memory_limit_bytes,
            tls: options.tls.clone(),
            pages: OnceLock::new(),
            threads: Default::default(),
        })
    }

    pub(super) fn add_to(self: &Arc<Self>, server: GrpcServer<RocksEngine>) -> GrpcServer<RocksEngine> {
        server.with_services(Routes::new(DiagnosticsServer::from_arc(self.clone())))
    }

    /// Keeps a clone of the status pages, for their metrics.
    pub(super) fn share(&self, pages: Pages<RocksEngine>) -> Pages<RocksEngine> {
        self.pages.get_or_init(|| pages).clone()
    }

    /// Opens a new connection to a store, and asks who is there, by a call that every release has.
    async fn probe(&self, store_id: u64, address: &str) -> Result<(), String> {
        let ident = StoreIdent::load(self.executor.raftstore().engine()).map_err(|error| error.to_string())?;
        let recipient = Recipient::in_cluster(ident.map_or(0, |ident| ident.cluster));
        let channel = UnaryChannel::to(recipient, address, ConnectionTimes::default(), self.tls.as_ref());
        let mut client = AdminClient::new(channel.map_err(|error| error.to_string())?);
        let no_regions = RegionsRequest { region_id: 0, after_region_id: u64::MAX };
        let answer = timeout(PROBE_MAX, client.regions(no_regions)).await.map_err(|_| "request timed out")?;
        match answer.map_err(|status| PlacementLink::reason(&status))?.into_inner().store_id {
            found if found == store_id => Ok(()),
            found => Err(format!("store {found} answers at this address")),
        }
    }
}

#[tonic::async_trait]
impl diagnostics_server::Diagnostics for Diagnostics {
    async fn ping(&self, _: Request<PingRequest>) -> Result<Response<PingResponse>, Status> {
        let raftstore = self.executor.raftstore();
        let without_leader = raftstore.regions().iter().filter(|status| status.state.leader.is_none()).count();
        Ok(Response::new(PingResponse {
            store_id: raftstore.store_id().0,
            unix_ms: unix_ms(),
            stalled_ms: self.stall.stalled_for().map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            stopping: *self.stopping.borrow(),
            regions_without_leader: without_leader as u64,
            unready_reason: Some(self.readiness.reason().unwrap_or_default()),
            starting: false,
        }))
    }

    async fn examine(&self, _: Request<ExamineRequest>) -> Result<Response<NodeReport>, Status> {
        let raftstore = self.executor.raftstore();
        let others = self.book.entries().into_iter().filter(|(store, _)| *store != raftstore.store_id());
        let peers = join_all(others.map(|(store, address)| async move {
            let error = self.probe(store.0, &address).await.err().unwrap_or_default();
            PeerProbe { store_id: store.0, address: address.to_string(), error }
        }));
        let [for_machine, for_syncs, for_locks] = &self.threads;
        let store = raftstore.clone();
        let (peers, (machine, sync), oldest_lock) = tokio::join!(
            peers,
            machine::examine(&self.workdir, for_machine, for_syncs),
            for_locks.run(move || replicas::oldest_lock(&store))
        );
        let oldest_lock = oldest_lock.transpose().map_err(|error| Status::internal(error.to_string()))?.flatten();
        Ok(Response::new(NodeReport {
            version: self.version.clone(),
            labels: self.labels.clone(),
            machine,
            sync,
            memory: Some(MemoryReport {
                limit_bytes: self.memory_limit_bytes.unwrap_or_default() as u64,
                block_cache_bytes: raftstore.engine().block_cache_capacity(),
                short: self.executor.is_memory_short(),
            }),
            disk_low: raftstore.is_disk_low(),
            certificate_expires: self.tls.as_ref().and_then(Tls::expires).unwrap_or_default(),
            certificate_error: self.tls.as_ref().and_then(Tls::reload_error).unwrap_or_default(),
            peers,
            replica_sets: replicas::replica_sets(raftstore),
            oldest_lock,
        }))
    }

    async fn collect(&self, request: Request<CollectRequest>) -> Result<Response<CollectResponse>, Status> {
        let metrics = match self.pages.get() {
            Some(pages) => super::status::metrics_text(pages.clone()).await,
            None => String::new(),
        };
        Ok(Response::new(CollectResponse { metrics, log: self.log.lines(request.get_ref().with_keys) }))
    }
}
