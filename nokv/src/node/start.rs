//! Bringing a node up. The order matters: the directory and the ports (`ports.rs`), its identity, then replication.
//! Until then it answers only probes.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use nokv_client::{PlacementLink, TimestampOracle};
use nokv_engine::{Engine, RaftLog, RocksEngine};
use nokv_raftstore::{Clock, OpenStore, Raftstore, RunningStore, StoreError, open};
use nokv_server::access::Access;
use nokv_server::admin::StoreHandshake;
use nokv_server::backup::ExportOptions;
use nokv_server::boot_clock::BootClock;
use nokv_server::consistency::Checker;
use nokv_server::executor::{Executor, OnFailure};
use nokv_server::fence::StoreDisk;
use nokv_server::names;
use nokv_server::node::{Assembly, Foundation, StoreHalf, StoreTasks};
use nokv_server::placement::BothInboxes;
use nokv_server::read_pool::ReadPool;
use nokv_server::readiness::Watcher;
use nokv_server::region_ids::RegionIds;
use nokv_server::service::{Calls, GrpcServer, ThisStore};
use nokv_server::slow_log::SlowLog;
use nokv_server::stall_watch::StallWatch;
use nokv_transport::grpc::GrpcNetwork;
use nokv_transport::tls::{Tls, TlsMode};
use nokv_transport::{AddressBook, Network, StoreId};
use slog::Logger;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic_health::server::HealthReporter;

use super::certificates::{check_address, keep_current};
use super::dashboard::{Dashboard, Sources};
use super::diagnostics::{Diagnostics, RecentLog};
use super::disk::{Disk, OpenDirectory};
use super::disk_watch::DiskWatch;
use super::formation::Formation;
use super::handshaker::Handshaker;
use super::leaders::StoreLeaders;
use super::memory::MemoryWatch;
use super::notify::NotifyOnRuntime;
use super::options::ExtraOptions;
use super::permissions::Permissions;
use super::placement_host::PlacementHost;
use super::placement_role::{self as role, PlacementRole};
use super::ports::{Ports, off_runtime};
use super::pressure_watch::watch_pressure;
use super::quiet_raft::raft_log;
use super::reclaim::reclaim;
use super::replica_check;
use super::statistics::Collector;
use super::status::{Pages, StatusPort, StatusServer};
use super::tasks::Tasks;
use super::{NodeError, NodeOptions, OnFatal, gateway, store_client};
use crate::stopped_node::remove_rest_mark;

/// A node that serves. Dropping it does not stop it in order; [`Node::stop`] does.
pub struct Node {
    pub(super) store: StoreId,
    pub(super) address: SocketAddr,
    pub(super) status_address: Option<SocketAddr>,
    pub(super) book: AddressBook,
    pub(super) raftstore: Raftstore<RocksEngine>,
    pub(super) running: RunningStore,
    /// What this node has to do with placement.
    pub(super) placement_role: PlacementRole,
    pub(super) network: Arc<GrpcNetwork>,
    pub(super) health: HealthReporter,
    /// True once the node is to stop.
    pub(super) stopping: watch::Sender<bool>,
    pub(super) serving: JoinHandle<Result<(), tonic::transport::Error>>,
    pub(super) status: Option<StatusPort>,
    pub(super) tasks: Tasks,
    pub(super) permissions: Permissions,
    /// Its data, for clients in this process, and the address by which they know it.
    pub(super) near: (String, Arc<ThisStore<RocksEngine>>),
    pub(super) tls: Option<Tls>,
    pub(super) workdir: PathBuf,
    pub(super) log: Logger,
}

/// Resolves once the node is to stop.
async fn until(mut stopped: watch::Receiver<bool>) {
    // An error means that the node is gone, which is a reason to stop as well.
    let _ = stopped.wait_for(|stop| *stop).await;
}

impl Node {
    /// Brings a node up; it serves when this returns. `on_fatal` is called if it cannot go on.
    ///
    /// # Errors
    /// [`NodeError`]; each text says what to do.
    pub async fn start(options: NodeOptions, log: Logger, on_fatal: OnFatal) -> Result<Node, NodeError> {
        Self::start_with_backups(options, ExportOptions::default(), log, on_fatal).await
    }

    /// As [`Node::start`], with backup locations.
    ///
    /// # Errors
    /// [`NodeError`]; each text says what to do.
    pub async fn start_with_backups(
        options: NodeOptions,
        backup: ExportOptions,
        log: Logger,
        on_fatal: OnFatal,
    ) -> Result<Node, NodeError> {
        Self::start_with(options, backup, ExtraOptions::default(), log, on_fatal).await
    }

    /// As [`Node::start_with_backups`], with the other options of `nokv serve`.
    pub(super) async fn start_with(
        mut options: NodeOptions,
        backup: ExportOptions,
        extra: ExtraOptions,
        log: Logger,
        on_fatal: OnFatal,
    ) -> Result<Node, NodeError> {
        let (log, recent_log) = RecentLog::tee(log);
        let (directory, ports) = Ports::open(&mut options, &log).await?;
        let startup =
            Startup { link: role::link(&options, ports.address), options, backup, extra, ports, log, on_fatal };
        let (startup, member) = startup.join(directory).await?;
        let parts = startup.assemble(&member).await?;
        startup.run(member, parts, recent_log)
    }

    /// This store.
    pub fn store(&self) -> StoreId {
        self.store
    }

    /// Where it answers gRPC.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where its status pages are.
    pub fn status_address(&self) -> Option<SocketAddr> {
        self.status_address
    }

    /// Scheme of its status pages' addresses.
    pub fn status_scheme(&self) -> &'static str {
        if self.tls.as_ref().is_some_and(|tls| tls.mode() == TlsMode::Require) { "https" } else { "http" }
    }

    /// Where it finds the other stores; may be changed while it runs.
    pub fn address_book(&self) -> &AddressBook {
        &self.book
    }

    /// Who may do what here, as far as the node knows.
    pub fn access(&self) -> &Access {
        &self.permissions.access
    }

    /// Its regions.
    pub fn raftstore(&self) -> &Raftstore<RocksEngine> {
        &self.raftstore
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("store", &self.store).field("address", &self.address).finish_non_exhaustive()
    }
}

/// What all stages of a start share. They run in this order: `join`, `assemble`, `run`.
struct Startup {
    options: NodeOptions,
    backup: ExportOptions,
    extra: ExtraOptions,
    ports: Ports,
    /// `None` in a cluster without placement.
    link: Option<PlacementLink>,
    log: Logger,
    on_fatal: OnFatal,
}

/// A store whose directory and identity the cluster has accepted.
struct Member {
    disk: Disk,
    formation: Arc<Formation>,
    handshaker: Handshaker<RocksEngine>,
    permissions: Permissions,
    oracle: Option<Arc<dyn TimestampOracle>>,
    ids: Option<RegionIds>,
}

/// The components of a node, connected to each other and not running yet.
struct Parts {
    store: OpenStore<RocksEngine>,
    network: Arc<GrpcNetwork>,
    hosted: Option<PlacementHost>,
    leaders: Arc<StoreLeaders>,
    assembly: Assembly<RocksEngine>,
    calls: Arc<Calls>,
    near: Arc<ThisStore<RocksEngine>>,
    grpc: GrpcServer<RocksEngine>,
    checker: Arc<Checker<RocksEngine>>,
    dashboard: Dashboard,
}

impl Startup {
    /// Bootstraps or checks the directory, and agrees on this store's identity with the cluster.
    async fn join(mut self, directory: OpenDirectory) -> Result<(Self, Member), NodeError> {
        let (options, link, address, log) = (&mut self.options, self.link.as_ref(), self.ports.address, &self.log);
        let (oracle, ids) = (role::oracle(options, link)?, role::ids(options, link));
        let dialer = link.map(PlacementLink::dialer).unwrap_or_default();
        let formation = Formation::new(options, &self.extra.cluster_name, dialer);
        let waiting = (&formation, &self.ports.interim);
        let disk = directory.begin(options, (link, oracle.as_ref()), waiting, address, log).await?;
        let handshaker = disk.introduce(options, address, log).await?;
        disk.begin_version(options)?;
        check_address(options, address, log);
        let permissions = Permissions::open(options, disk.is_new, link, log)?;
        Ok((self, Member { disk, formation, handshaker, permissions, oracle, ids }))
    }

    /// Opens replication and placement, and builds the services on them.
    async fn assemble(&self, member: &Member) -> Result<Parts, NodeError> {
        let Self { options, log, .. } = self;
        let Member { disk, permissions, handshaker: Handshaker { handshake, .. }, .. } = member;
        let link = self.link.as_ref();
        let (engine, entries, own_options, own_log) =
            (disk.engine.clone(), disk.log.clone(), options.clone(), log.clone());
        let store = off_runtime(move || open_store(engine, entries, &own_options, &own_log)).await?;
        let network = guarded_network(options, &disk.book, handshake, log);
        let hosted = PlacementRole::open(options, disk, handshake.ident(), self.ports.address, link, log)?;
        let inboxes = BothInboxes { data: store.inbox.clone(), placement: hosted.as_ref().map(PlacementHost::inbox) };
        let (raft, arrivals) = network.attach(Arc::new(inboxes)).map_err(NodeError::Threads)?;
        let store = store.with_notifier(Arc::new(NotifyOnRuntime::here())).with_poller(Box::new(arrivals));
        let leaders = Arc::new(StoreLeaders::new(disk.book.clone(), Arc::new(handshake.clone()), options.tls.clone()));
        let placement = hosted.as_ref().map(|host| host.placement.clone());
        let checker = replica_check::checker(&store.handle, &leaders, self.extra.check, log);
        let (data, of_placement) = ((disk.engine.clone(), disk.log.clone()), hosted.as_ref().map(|it| it.disk.clone()));
        let assembly = Assembly::new(Foundation {
            executor: self.executor(member, &store.handle)?.with_leaders(leaders.clone()),
            ids: member.ids.clone(),
            handshake: handshake.clone(),
            disk: StoreDisk { workdir: options.workdir.clone(), data, placement: of_placement },
            checker: checker.clone(),
            placement: placement.clone(),
            link: self.link.clone(),
            client: permissions.client.clone(),
            backup: self.backup.clone(),
            log: log.clone(),
        });
        let executor = assembly.executor();
        let slow = Arc::new(SlowLog::new(self.extra.slow_request, log.clone()));
        let calls = Arc::new(Calls::with_slow_log(slow.clone()));
        let services = (executor.clone(), assembly.admin.clone(), handshake.clone());
        let grpc = GrpcServer::new(services, raft, calls.clone(), placement.as_ref(), &options.grpc).await?;
        let grpc = assembly.add_to(grpc.with_no_old_clients(self.extra.no_old_clients));
        let grpc = gateway::with_services(permissions.guard(grpc), permissions.client.as_ref(), options);
        let grpc = grpc.with_services(slow.routes(options.store));
        let grpc = grpc.with_services(names::routes(permissions.client.clone(), permissions.access.clone()));
        let statistics = Collector::new(executor.clone(), calls.clone());
        let grpc = grpc.with_services(statistics.routes());
        let sources =
            Sources::new(options, &self.extra.cluster_name, self.link.clone(), &disk.book, &leaders, permissions);
        let dashboard = Dashboard::new(sources, statistics, placement.clone());
        let grpc = grpc.with_services(dashboard.routes());
        let grpc = grpc.with_services(self.store_settings(&store.handle, permissions));
        let hosting = placement.as_ref().map(|placement| placement.raftstore());
        let grpc = grpc.with_services(member.formation.routes_of_member(handshake, &store.handle, hosting));
        let near = ThisStore::with_placement(executor, calls.clone(), placement);
        Ok(Parts { store, network, hosted, leaders, assembly, calls, near, grpc, checker, dashboard })
    }

    fn executor(
        &self,
        member: &Member,
        raftstore: &Raftstore<RocksEngine>,
    ) -> Result<Executor<RocksEngine>, NodeError> {
        let (options, link) = (&self.options, self.link.as_ref());
        let executor = Executor::new(raftstore.clone(), options.executor, command_failure(&self.on_fatal))
            .with_read_pool(ReadPool::start(self.extra.read_threads).map_err(NodeError::Threads)?)
            .with_writes_per_key_max(self.extra.writes_per_key_max)
            .with_histories(link.is_some())
            .with_later_commits(self.extra.later_commits && link.is_none());
        let connect = |oracle| store_client::connect(options, (raftstore, &member.disk.book), oracle, link);
        let executor = member.oracle.clone().map(connect).into_iter().fold(executor, Executor::with_client);
        Ok(member.oracle.clone().into_iter().fold(executor, Executor::with_oracle))
    }

    fn store_settings(&self, raftstore: &Raftstore<RocksEngine>, permissions: &Permissions) -> tonic::service::Routes {
        let settings = super::store_settings::all(raftstore.engine(), &self.backup.rate);
        let (access, link) = (permissions.access.clone(), self.link.clone());
        nokv_server::store_settings::routes(settings, raftstore.clone(), access, link, self.log.clone())
    }

    fn readiness_watcher(&self, member: &Member, parts: &Parts) -> Watcher<RocksEngine> {
        let stores = parts.leaders.clone();
        Watcher {
            readiness: self.ports.interim.readiness.clone(),
            executor: parts.assembly.executor(),
            handshake: member.handshaker.handshake.clone(),
            is_new: member.disk.is_new,
            placement: parts.hosted.as_ref().map(|host| host.placement.raftstore().clone()),
            link: self.link.clone(),
            book: member.disk.book.clone(),
            channel: Box::new(move |store| stores.channel(store)),
            log: self.log.clone(),
        }
    }

    /// Starts replication, then placement, then the background tasks, serving and the status pages.
    fn run(self, member: Member, parts: Parts, recent_log: RecentLog) -> Result<Node, NodeError> {
        let watcher = self.readiness_watcher(&member, &parts);
        let Self { options, extra, ports, log, on_fatal, .. } = self;
        let Member { handshaker, permissions, .. } = member;
        let Parts { store, network, hosted, leaders, assembly, calls, checker, .. } = parts;
        let (address, executor, raftstore) = (ports.address, assembly.executor(), store.handle.clone());
        let (health, (stopping, stopped)) = (parts.grpc.health(), watch::channel(false));
        tokio::spawn(handshaker.go_on(stopping.subscribe(), network.clone(), on_fatal.clone()));

        let (as_network, on_failure): (Arc<dyn Network>, _) = (network.clone(), store_failure(on_fatal.clone()));
        remove_rest_mark(&options.workdir)?;
        let running = store.start(&as_network, &on_failure).map_err(NodeError::Threads)?;
        let hosted = hosted.map(|host| host.start(&as_network, &on_failure)).transpose().map_err(NodeError::Threads)?;
        let ((hosted, half), stall) = (hosted.unzip(), parts.grpc.stall_watch());
        let half_of_store = store_half(&options, address, &member.disk, leaders, &stall, stopping.subscribe());
        let StoreTasks { tasks, notice, auto_split } = assembly.store_tasks(half_of_store);
        let of_placement = half.into_iter().flat_map(|half| assembly.placement_tasks(half));
        let mut tasks = Tasks::start(tasks.into_iter().chain(of_placement));
        let (placement_role, book) = (PlacementRole { hosted, stall, notice }, member.disk.book);
        let condition = (stopping.subscribe(), placement_role.stall.clone(), ports.interim.readiness);
        let diagnostics = Diagnostics::new((&options, &extra), (&executor, &book), condition.clone(), recent_log);
        drop(ports.starting);
        let serving = tokio::spawn(diagnostics.add_to(parts.grpc).serve(ports.listener, until(stopped)));

        // Only what looks after the machine or observes; tasks that act on the cluster belong to the assembly.
        tasks.spawn(watcher.run());
        tasks.spawn(member.formation.clone().keep_checking_list());
        tasks.spawn(member.formation.keep_calling_founder());
        tasks.spawn(reclaim(raftstore.clone(), log.clone()));
        tasks.spawn(parts.dashboard.clone().record());
        tasks.spawn(DiskWatch::of(&options).run(member.disk.anchor, raftstore.clone(), on_fatal, log.clone()));
        tasks.spawn(watch_pressure(raftstore.clone(), log.clone()));
        let memory = MemoryWatch::new(extra.memory_limit_bytes);
        tasks.spawn(memory.clone().run(executor.clone(), log.clone()));
        options.tls.iter().for_each(|tls| tasks.spawn(keep_current(tls.clone(), log.clone())));

        let Assembly { backups, restores, gc_metrics, .. } = assembly;
        let status = ports.status.inspect(|port| {
            let pages = Pages::new(executor, network.clone(), &calls, &gc_metrics, address, condition, auto_split);
            let pages = pages.with_checks(checker.metrics()).with_placement(placement_role.placement());
            let pages = pages.with_machine(&options.workdir, &mut tasks);
            backups.collectors().into_iter().chain(memory.collectors()).for_each(|metric| pages.show(metric));
            [restores.records(), restores.downloaded_bytes()].into_iter().for_each(|counter| pages.count(counter));
            StatusServer::new(diagnostics.share(pages), &permissions).with_dashboard(parts.dashboard).serve(port);
        });
        Ok(Node {
            store: options.store,
            address,
            status_address: ports.status_address,
            book,
            raftstore,
            running,
            placement_role,
            network,
            health,
            stopping,
            serving,
            status,
            tasks,
            permissions,
            near: (options.advertise.unwrap_or_default(), parts.near),
            tls: options.tls,
            workdir: options.workdir,
            log,
        })
    }
}

fn store_half(
    options: &NodeOptions,
    address: SocketAddr,
    disk: &Disk,
    followers: Arc<StoreLeaders>,
    stall: &StallWatch,
    stopping: watch::Receiver<bool>,
) -> StoreHalf<RocksEngine> {
    StoreHalf {
        store: role::myself(options, options.store, address),
        book: disk.book.clone(),
        addresses: disk.addresses.clone(),
        followers,
        machine: Box::new(super::store_machine::ThisMachine::new(options.disk_reserve_bytes)),
        stall: stall.clone(),
        stopping,
        auto_split: options.auto_split,
        gc: options.gc,
        resolved_ts_interval: options.resolved_ts_interval,
    }
}

/// Opens replication. In a new region, the store that the topology names campaigns at once; the others wait for it.
fn open_store<E: Engine>(
    engine: E,
    raft_entries: Arc<dyn RaftLog>,
    options: &NodeOptions,
    log: &Logger,
) -> Result<OpenStore<E>, StoreError> {
    let clock: Arc<dyn Clock> = Arc::new(BootClock);
    let mut opened = open(engine, raft_entries, options.store, options.raft.clone(), clock, &raft_log(log))?;
    for (region, leader) in &options.first_leaders {
        // The other loops know no such region, and a region that has had a leader is left alone.
        for store in opened.loops.iter_mut().map(|parts| &mut parts.store) {
            if *leader == options.store {
                store.campaign_first(*region)?;
            } else {
                store.await_first_leader(*region);
            }
        }
    }
    Ok(opened)
}

/// The network between nodes, which takes messages only of those that belong here.
fn guarded_network(
    options: &NodeOptions,
    book: &AddressBook,
    handshake: &StoreHandshake<RocksEngine>,
    log: &Logger,
) -> Arc<GrpcNetwork> {
    let runtime = Handle::current();
    let network = GrpcNetwork::start(options.store, book.clone(), options.grpc, runtime, log);
    network.guard(Arc::new(handshake.clone()));
    options.tls.iter().for_each(|tls| network.encrypt(tls.clone()));
    network
}

fn store_failure(on_fatal: OnFatal) -> Arc<dyn Fn(StoreError) + Send + Sync> {
    Arc::new(move |error| on_fatal(&error))
}

fn command_failure(on_fatal: &OnFatal) -> OnFailure {
    let on_fatal = on_fatal.clone();
    Arc::new(move |error| on_fatal(error))
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, SharedRaftLog};
    use nokv_raftstore::bootstrap;
    use nokv_transport::RegionId;

    use super::*;
    use crate::node::layout::whole_region;

    /// Whether store 1 leads a new region, after so many ticks, that the topology gives to `first`. It is the region's
    /// only replica, so that it leads as soon as it campaigns.
    fn leads_after(ticks: usize, first: StoreId) -> bool {
        let (engine, store) = (MemoryEngine::new(), StoreId(1));
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        let region = whole_region(store, &[]);
        let id = RegionId(region.id);
        bootstrap(&engine, log.as_ref(), store, &[region]).unwrap();
        let mut options = NodeOptions::new(store, "", "");
        options.first_leaders = vec![(id, first)];
        let mut opened = open_store(engine, log, &options, &Logger::root(slog::Discard, slog::o!())).unwrap();
        for store in opened.loops.iter_mut().map(|parts| &mut parts.store) {
            (0..ticks).for_each(|_| store.tick(store.next_tick()));
        }
        opened.loops.iter().flat_map(|parts| parts.store.peers()).any(nokv_raftstore::peer::Peer::leads)
    }

    #[test]
    fn whom_the_topology_names_campaigns_and_the_others_wait() {
        let timeout = NodeOptions::new(StoreId(1), "", "").raft.election_ticks_max;
        assert!(leads_after(0, StoreId(1)));
        assert!(!leads_after(2 * timeout, StoreId(2)));
        assert!(leads_after(10 * timeout, StoreId(2)), "not for ever");
    }
}
