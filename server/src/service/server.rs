//! The gRPC server of a node: the client services, Admin, Raft streams, health and reflection.
//! The server's limits keep one client from using up the memory or the connections that other clients need.

use futures_util::TryStreamExt as _;
use nokv_client::Client;
use nokv_engine::Engine;
use nokv_proto::FILE_DESCRIPTOR_SET;
use nokv_proto::etcdserverpb::cluster_server::ClusterServer;
use nokv_proto::etcdserverpb::kv_server::KvServer;
use nokv_proto::keyspacepb::keyspace_server::KeyspaceServer;
use nokv_proto::nokvpb::admin_server::{AdminServer, SERVICE_NAME as ADMIN};
use nokv_proto::nokvpb::change_feed_server::SERVICE_NAME as CHANGE_FEED;
use nokv_proto::nokvpb::cluster_settings_server::ClusterSettingsServer;
use nokv_proto::nokvpb::confirmation_server::ConfirmationServer;
use nokv_proto::nokvpb::event_log_server::EventLogServer;
use nokv_proto::nokvpb::feed_state_server::{FeedStateServer, SERVICE_NAME as FEED_STATE};
use nokv_proto::nokvpb::grants_server::GrantsServer;
use nokv_proto::nokvpb::jobs_server::JobsServer;
use nokv_proto::nokvpb::placement_server::PlacementServer;
use nokv_proto::nokvpb::raft_transport_server::SERVICE_NAME as RAFT_TRANSPORT;
use nokv_proto::nokvpb::scheduling_server::SchedulingServer;
use nokv_proto::nokvpb::sharding_server::ShardingServer;
use nokv_proto::nokvpb::store_feed_server::SERVICE_NAME as STORE_FEED;
use nokv_proto::nokvpb::store_upgrade_server::StoreUpgradeServer;
use nokv_proto::nokvpb::upgrade_server::UpgradeServer;
use nokv_proto::pb::pd_server::PdServer as GoPlacementServer;
use nokv_proto::pb::tiny_kv_server::{SERVICE_NAME as GO_CLIENT, TinyKvServer as GoClientServer};
use nokv_proto::pdpb::pd_server::{PdServer, SERVICE_NAME as PD};
use nokv_proto::schedulerpb::scheduler_server::SchedulerServer;
use nokv_proto::tikvpb::tikv_server::{SERVICE_NAME as TIKV, TikvServer};
use nokv_proto::tinykvpb::tiny_kv_server::{SERVICE_NAME as TINY_KV, TinyKvServer};
use nokv_transport::buffered::Buffered;
use nokv_transport::grpc::{self, GrpcOptions, RaftTransportService};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::transport::server::{Server, TcpIncoming};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::admin::AdminService;
use super::calls::Calls;
use super::cluster_check::{ClusterCheck, RecipientCheck};
use super::nokv_go::placement::GoPlacementService;
use super::nokv_go::store::GoClientService;
use super::permissions::Authorizer;
use super::router::Router;
use super::serve_each::serve_each;
use super::tikv::TikvService;
use super::tinykv::TinyKvService;
use crate::access::Access;
use crate::admin::{RegionAdmin, StoreHandshake};
use crate::audit::Audit;
use crate::executor::Executor;
use crate::feed::FeedService;
use crate::placement::pages;
use crate::placement::{
    ConfirmationService, EtcdService, FeedStateService, JobsService, KeyspaceService, PdService, Placement,
    SchedulerService, SchedulingService, SettingsService, ShardingService, UpgradeService, ViewService, unknown_path,
};
use crate::response_memory::{ClosableStream, LARGE_RESPONSE_BYTES_MAX, RESPONSE_BYTES_MAX, ResponseMemory};
use crate::stall_watch::StallWatch;

/// The maximum size of a request, in bytes. A larger request is rejected with `OutOfRange` as soon as its length is
/// known. `tikvpb.Tikv` accepts twice this size, for its batches. A write must also fit in one Raft log entry.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The maximum size of a `BatchCommands` frame, in bytes. A frame can hold the largest request and others beside it.
const FRAME_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;

/// The services that a node serves besides health and reflection.
pub const SERVICE_NAMES: [&str; 5] = [TINY_KV, TIKV, GO_CLIENT, ADMIN, RAFT_TRANSPORT];
/// The services of placement that a subscriber of the change feed needs.
const PLACEMENT_NAMES: [&str; 2] = [PD, FEED_STATE];

/// The maximum number of requests in flight on one connection. A client queues further requests, or opens another
/// connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 2_048;
/// The number of requests that a client may cancel in a row before the server treats the resets as an attack. A client
/// whose deadline expires cancels all its requests together.
const RESETS_PENDING_MAX: usize = 4_096;
/// The TCP keep-alive time. TCP keep-alive is only a fallback for the keep-alive of HTTP/2.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// A node's gRPC server, ready to serve.
pub struct GrpcServer<E: Engine> {
    server: Server,
    router: Router<E>,
    cluster: Arc<ClusterCheck>,
    health: HealthReporter,
    stall: StallWatch,
    /// Accepts Raft connections from other nodes.
    raft: RaftTransportService,
    /// Tells open streams that the node is stopping. They would not end otherwise.
    stopping: watch::Sender<bool>,
    memory: ResponseMemory,
    /// The services that reflection lists besides health and [`SERVICE_NAMES`].
    listed: Vec<&'static str>,
}

impl<E: Engine> GrpcServer<E> {
    /// Builds the services. `raft` accepts the streams of other nodes. If this node hosts placement, the server also
    /// serves placement, under NoKV's service names and under the names that other projects' clients use.
    ///
    /// # Errors
    /// If the file descriptors for reflection are invalid, which is a defect of the build.
    pub async fn new(
        (executor, admin, handshake): (Executor<E>, RegionAdmin<E>, StoreHandshake<E>),
        raft: RaftTransportService,
        calls: Arc<Calls>,
        placement: Option<&Placement<E>>,
        options: &GrpcOptions,
    ) -> Result<Self, tonic_reflection::server::Error> {
        let stopping = placement.map(Placement::stopping).unwrap_or_default();
        let stopped = stopping.subscribe();
        let tikv = TikvService::new(executor.clone(), admin.clone(), calls.clone(), stopped).behind_admission();
        let stall = tikv.stall_watch();
        let tikv = TikvServer::new(tikv.guarded_by(Arc::new(handshake.clone())))
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(LARGE_RESPONSE_BYTES_MAX);
        let go_client = GoClientServer::new(GoClientService::new(executor.clone(), calls.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(LARGE_RESPONSE_BYTES_MAX);
        let cluster = Arc::new(ClusterCheck::new(Arc::new(handshake.clone())));
        let tinykv = TinyKvService::new(executor, raft.clone(), calls).behind_admission();
        let tinykv = TinyKvServer::new(tinykv.of_cluster(cluster.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(LARGE_RESPONSE_BYTES_MAX);
        let recipient = Arc::new(RecipientCheck::new(handshake.clone()));
        let (others, health) = cluster_routes(admin, handshake, placement);
        for name in SERVICE_NAMES {
            health.set_service_status(name, ServingStatus::Serving).await;
        }
        let server = grpc::server(options)
            .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
            .http2_max_pending_accept_reset_streams(Some(RESETS_PENDING_MAX))
            .accept_http1(placement.is_some());
        let others = placement.into_iter().fold(others, with_foreign_names);
        let others = others.add_service(raft.clone().into_server()).prepare();
        let listed = placement.map(|_| PLACEMENT_NAMES.to_vec()).unwrap_or_default();
        reflection(&listed)?;
        let (router, memory) = (
            Router { tinykv, tikv, go_client, others, recipient, authorizer: Arc::default(), no_old_clients: None },
            ResponseMemory::default(),
        );
        Ok(Self { server, router, cluster, health, stall, raft, stopping, memory, listed })
    }

    /// Sets the users and the audit log. `node` is this node's client of its own cluster. The node uses that client to
    /// resolve locks that a user has no permission to resolve.
    #[must_use]
    pub fn with_access(mut self, access: Access, node: Option<Client>, audit: Audit) -> Self {
        self.router.authorizer = Arc::new(Authorizer::new(access, node, audit));
        self
    }

    /// With `no_old_clients`, a caller that does not declare itself never counts as NoKV's Rust client.
    #[must_use]
    pub fn with_no_old_clients(mut self, no_old_clients: bool) -> Self {
        self.router.no_old_clients = no_old_clients.then_some(super::permissions::NoOldClients);
        self
    }

    /// Sets the memory limit that all responses share.
    #[must_use]
    pub fn with_response_memory(self, memory: ResponseMemory) -> Self {
        Self { memory, ..self }
    }

    /// Adds services. Their paths must differ from the paths of all other services.
    #[must_use]
    pub fn with_services(mut self, services: Routes) -> Self {
        self.router.others = merged(std::mem::take(&mut self.router.others), services).prepare();
        self
    }

    /// Adds the change feed. `node` is this node's client of its own cluster, which resolves expired locks.
    #[must_use]
    pub fn with_change_feed(mut self, executor: Executor<E>, node: Option<Client>) -> Self {
        self.listed.extend([CHANGE_FEED, STORE_FEED]);
        let feed = FeedService::new(executor, node, self.stopping.subscribe()).of_cluster(self.cluster.clone());
        self.with_services(feed.into_routes())
    }

    /// The reporter with which the caller tells health checks that this node is about to stop.
    pub fn health(&self) -> HealthReporter {
        self.health.clone()
    }

    /// The watch whose state clients get as health feedback. The caller runs it.
    pub fn stall_watch(&self) -> StallWatch {
        self.stall.clone()
    }

    /// Serves until `stop` resolves and the connections are drained.
    ///
    /// # Errors
    /// If the listener fails permanently.
    pub async fn serve(
        mut self,
        listener: TcpListener,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<(), tonic::transport::Error> {
        let reflection = reflection(&self.listed).expect("`new` has decoded the same descriptors");
        self = self.with_services(reflection);
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true)).with_keepalive(Some(TCP_KEEPALIVE));
        let stopping = self.stopping;
        let stop = async move {
            stop.await;
            stopping.send_replace(true);
        };
        let (memory, has_identity) = (self.memory, self.raft.has_identity());
        let others = grpc::sort(incoming, self.raft).map_ok(move |stream| {
            let connection = memory.connection(stream.peer().cloned());
            stream.tcp().peer_addr().into_iter().for_each(|address| connection.comes_from(address));
            ClosableStream::new(Buffered::new(stream), connection)
        });
        if has_identity {
            serve_each(self.server, self.router, others, stop).await;
            return Ok(());
        }
        self.server.serve_with_incoming_shutdown(self.router, others, stop).await
    }
}

impl<E: Engine> std::fmt::Debug for GrpcServer<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GrpcServer").finish_non_exhaustive()
    }
}

/// The service `pb.PD`, which forwards each request over `link`.
pub(crate) fn go_placement_routes(link: nokv_client::PlacementLink) -> Routes {
    Routes::new(GoPlacementServer::new(GoPlacementService::new(link)))
}

/// Merges two sets of routes, which must have no path in common.
pub(crate) fn merged(served: Routes, more: Routes) -> Routes {
    Routes::from(served.into_axum_router().merge(more.into_axum_router().reset_fallback()))
}

/// The services that other nodes and operators call: Admin, upgrades, health, and placement if this node hosts it.
pub(crate) fn cluster_routes<E: Engine>(
    admin: RegionAdmin<E>,
    handshake: StoreHandshake<E>,
    placement: Option<&Placement<E>>,
) -> (Routes, HealthReporter) {
    let service = Arc::new(AdminService::new(admin, handshake));
    let admin = AdminServer::from_arc(service.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let (health, health_service) = tonic_health::server::health_reporter();
    let routes = placement.map(placement_routes).unwrap_or_default();
    (routes.add_service(admin).add_service(StoreUpgradeServer::from_arc(service)).add_service(health_service), health)
}

fn placement_routes<E: Engine>(placement: &Placement<E>) -> Routes {
    let pd = PdServer::new(PdService::new(placement.clone()).behind_admission())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let view = PlacementServer::new(ViewService::new(placement.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    Routes::new(pd)
        .add_service(view)
        .add_service(ClusterSettingsServer::new(SettingsService(placement.clone())))
        .add_service(ConfirmationServer::new(ConfirmationService(placement.clone())))
        .add_service(SchedulingServer::new(SchedulingService(placement.clone())))
        .add_service(ShardingServer::new(ShardingService(placement.clone())))
        .add_service(GrantsServer::new(ViewService::new(placement.clone())))
        .add_service(UpgradeServer::new(UpgradeService(placement.clone())))
        .add_service(EventLogServer::new(SettingsService(placement.clone())))
        .add_service(FeedStateServer::new(FeedStateService::new(placement.clone())))
        .add_service(JobsServer::new(JobsService(placement.clone())))
}

/// Adds placement's HTTP pages, and its services under the names that other projects' clients use.
fn with_foreign_names<E: Engine>(routes: Routes, placement: &Placement<E>) -> Routes {
    let scheduler = SchedulerServer::new(SchedulerService::new(placement.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let etcd = EtcdService::new(placement.clone()).behind_admission();
    let mut routes = routes
        .add_service(scheduler)
        .add_service(GoPlacementServer::new(GoPlacementService::new(placement.link())))
        .add_service(ClusterServer::new(etcd.clone()))
        .add_service(KvServer::new(etcd))
        .add_service(KeyspaceServer::new(KeyspaceService::new(placement.clone())));
    let router = std::mem::take(routes.axum_router_mut());
    *routes.axum_router_mut() = router.merge(pages(placement.clone())).fallback(unknown_path);
    routes
}

/// Both versions of the reflection service. They describe all services, but list only health, [`SERVICE_NAMES`] and
/// `listed`.
fn reflection(listed: &[&str]) -> Result<Routes, tonic_reflection::server::Error> {
    let describe = || {
        let described = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name("grpc.health.v1.Health");
        SERVICE_NAMES.iter().chain(listed).fold(described, |described, name| described.with_service_name(*name))
    };
    Ok(Routes::new(describe().build_v1()?).add_service(describe().build_v1alpha()?))
}
