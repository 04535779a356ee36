//! This node's own heartbeats: who and where it is, how its disk is, and how the regions are that it leads. They go to
//! whoever leads placement; the answers say what to do, and where the other stores are.
//!
//! A region whose leader, range or members changed is reported within a fraction of a second: clients ask placement
//! again after an error, and wait no longer than that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use nokv_client::{PlacementLeader, PlacementLink};
use nokv_engine::Engine;
use nokv_placement::schedule::CpuReport;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::metapb::{Peer, Region, Store};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{
    Error, ErrorType, GetAllStoresRequest, PeerStats, PutStoreRequest, RegionHeartbeatRequest, RegionHeartbeatResponse,
    RequestHeader, StoreHeartbeatRequest, StoreStats,
};
use nokv_proto::version::Version;
use nokv_raftstore::{
    LoadTotals, PeerProgress, ProgressState, Raftstore, RegionExt as _, RegionId, RegionStatus, Role, StoreError,
    StoreId,
};
use nokv_transport::Channel;
use nokv_transport::{AddressBook, Seldom};
use slog::{Logger, info, warn};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use super::addresses::{KeptAddresses, stores_digest};
use super::copies::{find_copy, is_a_copy};
use super::cpu_usages;
use super::followers::is_silent_learner;
use super::isolation::LastHeartbeat;
use super::loads::{Counted, StoreLoad, sample, stop_sampling};
use super::own_health::{HealthReport, OwnHealth};
use super::receipt::Receipt;
use super::shutdown_notice::ShutdownNotice;
use super::step_runner::StepRunner;
use super::strays::check_strays;
use super::version::VersionWriter;
use crate::admin::{AdminError, PartEnded, RegionAdmin, StoreHandshake};
use crate::disk_space::disk_space;
use crate::executor::DiskCheck;
use crate::placement::{DIRECTORY_HEADER, PLACEMENT_REGION, Placement, SCORE_STALLED};
use crate::stall_watch::StallWatch;

/// How often it is looked for changes.
const LOOK: Duration = Duration::from_millis(200);
/// The same while leaders arrive: placement begins the next transfers when it hears that these have ended.
const LOOK_AT_ARRIVALS: Duration = Duration::from_millis(20);
/// Interval of reports of a region that did not change, and of one that is hibernated.
const REGION_EVERY: Duration = Duration::from_secs(5);
const HIBERNATED_EVERY: Duration = Duration::from_secs(20);
/// Interval of the store's heartbeats. A change of its health is reported at once.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the store applies the list of stores. It asks for the list only if the leader's digest differs.
const STORE_EVERY: Duration = Duration::from_secs(3);
/// Timeout of one request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// Heartbeats that may wait for the connection.
const WAITING_MAX: usize = 1_024;
/// A voter is reported to be down once it has said nothing for so long. Clients read from none that is, and placement
/// gives it no part in anything: a restart, or a moment on a busy machine, is no reason for that.
const DOWN_AFTER: Duration = Duration::from_mins(5);

/// Who this store is.
#[derive(Clone, Debug)]
pub struct StoreSelf<E: Engine> {
    /// As others should know it.
    pub store: Store,
    /// Which directory it has, and of which cluster.
    pub handshake: StoreHandshake<E>,
    /// Where that is.
    pub workdir: PathBuf,
    /// Where it keeps the addresses of the other stores.
    pub addresses: Arc<KeptAddresses<E>>,
}

impl<E: Engine> StoreSelf<E> {
    /// The store's heartbeat, without its load.
    pub(super) fn stats(&self, (capacity, available): (u64, u64), peers: usize, health: &HealthReport) -> StoreStats {
        let region_count = u32::try_from(peers).unwrap_or(u32::MAX);
        let mut stats = StoreStats { store_id: self.store.id, capacity, available, region_count, ..Default::default() };
        health.add_to_stats(&mut stats);
        stats
    }
}

/// What the simulator replaces or observes of a store that reports.
pub trait StoreMachine<E: Engine>: Send + Sync {
    /// The size of its disk and the free part, in bytes.
    fn disk_space(&self, workdir: &Path) -> (u64, u64) {
        disk_space(workdir)
    }

    /// Its CPU figures, if they are known. It is called for each heartbeat.
    fn cpu(&self) -> Option<CpuReport> {
        None
    }

    /// Executes an operator step.
    fn execute<'a>(
        &'a self,
        admin: &'a RegionAdmin<E>,
        step: RegionHeartbeatResponse,
    ) -> BoxFuture<'a, Result<bool, AdminError>> {
        Box::pin(super::execute(admin, step))
    }
}

/// The machine that this process runs on.
#[derive(Debug)]
struct RealMachine;

impl<E: Engine> StoreMachine<E> for RealMachine {}

type Steps = Streaming<RegionHeartbeatResponse>;

/// Reports to placement, until it is dropped.
pub struct Reporter<E: Engine> {
    me: StoreSelf<E>,
    admin: RegionAdmin<E>,
    book: AddressBook,
    link: PlacementLink,
    log: Logger,
    /// What is refused again and again.
    refusals: Seldom,
    /// Placement, if it is hosted here.
    hosted: Option<Placement<E>>,
    health: OwnHealth,
    last_heartbeat: LastHeartbeat,
    version: VersionWriter,
    receipt: Arc<Receipt<E>>,
    machine: Box<dyn StoreMachine<E>>,
}

/// The last report of a region.
struct LastReport {
    region: Arc<Region>,
    leader: Peer,
    term: u64,
    at: Instant,
    load: LoadTotals,
    /// Since when its sample of keys has its present page, if there is one.
    page: Option<Instant>,
    /// If it had pending peers, which are given no leadership: the time after which it is repeated.
    repeat_after: Option<Duration>,
}

/// A connection to the leader of placement.
struct Session {
    leader: PlacementLeader,
    header: RequestHeader,
    beats: mpsc::Sender<RegionHeartbeatRequest>,
    reported: BTreeMap<RegionId, LastReport>,
}

impl<E: Engine> Reporter<E> {
    /// A reporter of this store, to whoever `link` finds.
    pub fn new(me: StoreSelf<E>, admin: RegionAdmin<E>, book: AddressBook, link: PlacementLink, log: Logger) -> Self {
        Self {
            receipt: Arc::new(Receipt::new(me.clone(), admin.raftstore().clone(), Arc::default(), log.clone())),
            me,
            admin,
            book,
            link,
            log,
            refusals: Seldom::default(),
            hosted: None,
            health: OwnHealth::default(),
            last_heartbeat: LastHeartbeat::new(),
            version: VersionWriter::default(),
            machine: Box::new(RealMachine),
        }
    }

    /// Placement is hosted on this node.
    #[must_use]
    pub fn beside(self, hosted: Option<Placement<E>>) -> Self {
        Self { hosted, ..self }
    }

    /// Tells `check` whether the disk is an old copy.
    pub(crate) fn concluding(self, check: Arc<DiskCheck>) -> Self {
        let receipt = Receipt::new(self.me.clone(), self.admin.raftstore().clone(), check, self.log.clone());
        receipt.protect_disk();
        Self { receipt: Arc::new(receipt), ..self }
    }

    pub(crate) fn on(self, machine: Box<dyn StoreMachine<E>>) -> Self {
        Self { machine, ..self }
    }

    /// Reports the stalls that `watch` detects.
    #[must_use]
    pub fn with_stall_watch(mut self, watch: StallWatch) -> Self {
        self.health.stall = watch;
        self
    }

    /// A handle by which the node reports its graceful shutdown.
    pub fn shutdown_notice(&self) -> ShutdownNotice<E> {
        let (me, raftstore) = (self.me.clone(), self.admin.raftstore().clone());
        ShutdownNotice {
            me,
            raftstore,
            health: self.health.clone(),
            link: self.link.clone(),
            receipt: self.receipt.clone(),
        }
    }

    /// The task that looks after stray replicas. The heartbeats name those that it cannot help.
    pub(crate) fn stray_task(&self) -> impl Future<Output = ()> + use<E> {
        check_strays(self.admin.raftstore().clone(), self.link.clone(), self.me.addresses.clone(), self.health.clone())
    }

    /// Whether this node still has a part in placement's own region, which it must not leave by itself.
    fn hosts_placement(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.raftstore().region(PLACEMENT_REGION).is_some())
    }

    /// Runs for ever: finds the leader, reports to it, and begins anew when that ends.
    pub async fn run(self) {
        let hosted = self.hosted.iter().map(|hosted| hosted.raftstore().clone());
        let raftstores = hosted.chain([self.admin.raftstore().clone()]).collect();
        let (raftstore, connections) = (self.admin.raftstore(), (&self.link, &self.book));
        let transfers = self.last_heartbeat.transfer_when_isolated(raftstore, connections, &self.log);
        tokio::join!(biased; self.keep_reporting(), self.health.watch_followers(raftstores), transfers);
    }

    async fn keep_reporting(&self) {
        let mut complained = false;
        loop {
            let ended = match self.connect().await {
                Ok((mut session, steps)) => {
                    complained = false;
                    let leader = session.leader.clone();
                    let ended = tokio::select! {
                        biased;
                        never = self.receipt.keep_renewing(&leader) => match never {},
                        ended = self.report(&mut session, steps) => ended,
                    };
                    match &ended {
                        Ok(()) => self.link.lost(&leader),
                        Err(status) => self.link.failed(&leader, status),
                    }
                    ended
                }
                Err(status) => Err(status),
            };
            let Err(status) = ended else { continue };
            if !complained {
                complained = true;
                info!(self.log, "failed to reach placement"; "why" => status.message());
            }
            // What was refused for a reason is not asked again at once.
            let is_refused = status.code() == Code::FailedPrecondition;
            tokio::time::sleep(if is_refused { STORE_EVERY } else { LOOK }).await;
        }
    }

    /// Finds the leader, registers this store, and opens the stream for regions.
    async fn connect(&self) -> Result<(Session, Steps), Status> {
        let leader = self.link.leader().await?;
        let registered = self.link.unless_replaced(&leader, self.register(leader.clone())).await;
        registered.inspect_err(|status| self.link.failed(&leader, status))
    }

    async fn register(&self, leader: PlacementLeader) -> Result<(Session, Steps), Status> {
        if !self.me.handshake.may_belong_to(leader.cluster_id) {
            let ours = self.me.handshake.ident().cluster;
            if self.refusals.is_due(&leader.address) {
                warn!(self.log, "ignoring a placement leader that belongs to another cluster";
                      "ours" => ours, "theirs" => leader.cluster_id, "address" => &*leader.address);
            }
            return Err(Status::failed_precondition("placement belongs to another cluster"));
        }
        let ident = self.me.handshake.ident();
        let me = (&ident, self.me.handshake.process());
        if let Some(elsewhere) = find_copy(&leader, me, &self.me.store.address, &self.link.dialer()).await {
            let why = is_a_copy(ident.store, &elsewhere);
            self.me.handshake.end_part(PartEnded::Mistaken(why.clone()));
            return Err(Status::failed_precondition(why));
        }
        let header = RequestHeader { sender_id: self.me.store.id, ..leader.header() };
        let mut client = leader.client();
        let store = Some(self.me.store.clone());
        let mut request = Request::new(PutStoreRequest { header: Some(header.clone()), store });
        request.metadata_mut().insert(DIRECTORY_HEADER, MetadataValue::from(ident.directory));
        let answered = timeout(TIMEOUT, client.put_store(request)).await;
        let answered = answered.map_err(|_| Status::deadline_exceeded("placement is not responding"))??.into_inner();
        if let Some(error) = answered.header.and_then(|header| header.error) {
            return Err(self.refused(error));
        }
        let broken = |error: StoreError| Status::internal(error.to_string());
        self.me.handshake.belongs_to(leader.cluster_id).map_err(broken)?;
        self.link.is_of_cluster(leader.cluster_id);
        let (beats, waiting) = mpsc::channel(WAITING_MAX);
        let steps = client.region_heartbeat(ReceiverStream::new(waiting));
        let steps = timeout(TIMEOUT, steps)
            .await
            .map_err(|_| Status::deadline_exceeded("placement is not accepting heartbeats"))??
            .into_inner();
        Ok((Session { leader, header, beats, reported: BTreeMap::new() }, steps))
    }

    /// Placement does not take this store. Where it never will, the store's part in raft is over: what it promised is
    /// another directory's to keep, or nobody's.
    fn refused(&self, error: Error) -> Status {
        let text = errors::of_header(&error);
        let why = errors::plain(&text).into_owned();
        if self.refusals.is_due(&why) {
            warn!(self.log, "placement rejected this store"; "why" => &why);
        }
        let status = Status::failed_precondition(&why);
        match error.r#type() {
            ErrorType::StoreTombstone if !self.hosts_placement() => self.me.handshake.end_part(PartEnded::Left(why)),
            // A leader of an earlier version says the same of an address that another store had.
            ErrorType::DuplicatedEntry if errors::code_of(&text) == Some(ErrorCode::StoreIdTaken) => {
                self.me.handshake.end_part(PartEnded::Mistaken(why))
            }
            ErrorType::IncompatibleVersion => self.me.handshake.end_part(PartEnded::Mistaken(why)),
            _ => {}
        }
        status
    }

    /// The store's heartbeats do not wait for those of its regions, which wait for the raft loops.
    async fn report(&self, session: &mut Session, steps: Steps) -> Result<(), Status> {
        let (mut client, header) = (session.leader.client(), session.header.clone());
        let mut load = StoreLoad::default();
        // Placement hears of the store before it decides anything about its regions.
        self.report_store(&mut client, &header, &mut load, &self.health.report()).await?;
        let stores = self.learn_stores(&mut client, &header).await?;
        let (admin, machine, beats) = (&self.admin, self.machine.as_ref(), session.beats.clone());
        let runner =
            StepRunner { admin, machine, header: &header, beats, changing: Default::default(), log: &self.log };
        tokio::select! {
            biased;
            ended = self.keep_reporting_store(client, &header, load, stores) => ended,
            ended = self.keep_reporting_regions(session) => ended,
            why = runner.run(steps) => Err(why),
        }
    }

    async fn keep_reporting_regions(&self, session: &mut Session) -> Result<(), Status> {
        let mut look = interval(LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut arrived_at = None;
        loop {
            look.tick().await;
            if self.report_regions(session).await? {
                arrived_at = Some(Instant::now());
            }
            if arrived_at.is_some_and(|at| at.elapsed() < LOOK) {
                look.reset_after(LOOK_AT_ARRIVALS);
            }
        }
    }

    async fn keep_reporting_store(
        &self,
        mut client: PdClient<Channel>,
        header: &RequestHeader,
        mut load: StoreLoad,
        mut stores: Vec<Store>,
    ) -> Result<(), Status> {
        let mut digest = 0;
        let (mut reported, mut reported_at, mut learnt_at) = (HealthReport::default(), Instant::now(), Instant::now());
        loop {
            tokio::time::sleep(LOOK).await;
            let health = self.health.report();
            if health != reported || reported_at.elapsed() >= HEARTBEAT_EVERY {
                reported_at = Instant::now();
                digest = self.report_store(&mut client, header, &mut load, &health).await?;
                if digest != 0 && digest != stores_digest(&stores) {
                    stores = self.learn_stores(&mut client, header).await?;
                }
                reported = health;
            }
            if learnt_at.elapsed() >= STORE_EVERY {
                learnt_at = Instant::now();
                match digest {
                    // A leader of an earlier release sends none.
                    0 => stores = self.learn_stores(&mut client, header).await?,
                    _ => self.learn(&stores),
                }
            }
        }
    }

    /// Returns the digest of the leader's list of stores.
    async fn report_store(
        &self,
        client: &mut PdClient<Channel>,
        header: &RequestHeader,
        load: &mut StoreLoad,
        health: &HealthReport,
    ) -> Result<u64, Status> {
        let regions = self.admin.raftstore().regions();
        let mut stats = self.me.stats(self.machine.disk_space(&self.me.workdir), regions.len(), health);
        // Placement does not know this node's reserve. Space within the reserve is not available for data.
        if self.admin.raftstore().is_disk_low() {
            stats.available = 0;
        }
        if let Some(counted) = load.since_last(&regions, Instant::now(), unix_seconds()) {
            counted.add_to_stats(&mut stats);
        }
        // So that it is reported, and is given no work.
        if self.receipt.check.admit().is_err() {
            stats.slow_score = SCORE_STALLED;
        }
        let pressure = self.admin.raftstore().write_pressure();
        if pressure.percent > 0 {
            stats.nokv_write_pressure = pressure.percent.into();
            stats.nokv_write_pressure_cause = pressure.cause.name().to_owned();
        }
        stats.nokv_safe_point = self.admin.raftstore().safe_point();
        stats.cpu_usages = self.machine.cpu().map(cpu_usages::encode).unwrap_or_default();
        stats.damaged_regions_id = self.admin.raftstore().inconsistent_regions().iter().map(|it| it.0).collect();
        let request = StoreHeartbeatRequest { header: Some(header.clone()), stats: Some(stats), ..Default::default() };
        let answered = timeout(TIMEOUT, client.store_heartbeat(request)).await.map_err(late)??;
        self.last_heartbeat.record();
        self.receipt.note_heartbeat(answered.metadata());
        let answered = answered.into_inner();
        self.version.learn(self.admin.raftstore(), Version::of_field(&answered.cluster_version), &self.log);
        match answered.header.and_then(|header| header.error) {
            Some(error) => Err(Status::failed_precondition(error.message)),
            None => Ok(answered.nokv_stores_digest),
        }
    }

    async fn learn_stores(&self, client: &mut PdClient<Channel>, header: &RequestHeader) -> Result<Vec<Store>, Status> {
        let request = GetAllStoresRequest { header: Some(header.clone()), exclude_tombstone_stores: true };
        let response = timeout(TIMEOUT, client.get_all_stores(request)).await;
        let stores = response.map_err(late)??.into_inner().stores;
        self.learn(&stores);
        Ok(stores)
    }

    /// Takes in where the stores of the cluster listen.
    fn learn(&self, stores: &[Store]) {
        self.link.learn(stores.iter().map(|store| store.address.clone()));
        let others = stores.iter().filter(|store| store.id != self.me.store.id);
        let before = self.me.addresses.entries();
        let kept = others.clone().map(|store| (StoreId(store.id), store.address.clone())).collect();
        if kept != before && !self.me.addresses.is_writing() {
            // A sync that hangs must stop neither the heartbeats nor a request thread. If the write fails, the
            // addresses still differ at the next call, and the engine refuses the store's next write.
            let addresses = self.me.addresses.clone();
            drop(crate::blocking::run(move || addresses.keep(kept)));
        }
        for store in others {
            let id = StoreId(store.id);
            // A store that moved may have been found before placement has heard of it.
            let is_old = before.get(&id) == Some(&store.address) && self.me.handshake.is_reached(id);
            if !is_old
                && self.book.get(id).as_deref() != Some(&store.address)
                && let Err(bad) = self.book.set(id, &store.address)
            {
                warn!(self.log, "placement returned an invalid store address"; "why" => %bad);
            }
        }
    }

    /// Returns true if this store has come to lead a region.
    async fn report_regions(&self, session: &mut Session) -> Result<bool, Status> {
        let (now, mut has_arrivals) = (Instant::now(), false);
        let leading: Vec<RegionStatus> =
            self.admin.raftstore().regions().into_iter().filter(|status| status.state.role == Role::Leader).collect();
        let ids: std::collections::BTreeSet<RegionId> = leading.iter().map(|it| it.state.region.region_id()).collect();
        session.reported.retain(|id, reported| {
            let leads = ids.contains(id);
            if !leads && reported.page.is_some() {
                stop_sampling(self.admin.raftstore(), *id);
            }
            leads
        });
        for status in leading {
            let state = &status.state;
            let id = state.region.region_id();
            let every = if status.is_hibernated { HIBERNATED_EVERY } else { REGION_EVERY };
            let last = session.reported.get(&id);
            let is_news = last.is_none_or(|reported| {
                !Arc::ptr_eq(&reported.region, &state.region) && reported.region != state.region
                    || reported.leader != state.peer
                    || reported.term != state.term
                    || now.duration_since(reported.at) >= reported.repeat_after.unwrap_or(every)
            });
            // A learner that catches up is waited for.
            let is_joining = state.region.peers.iter().any(|peer| peer.role != 0)
                && last.is_some_and(|last| now.duration_since(last.at) >= LOOK / 2);
            if !is_news && !is_joining {
                continue;
            }
            let mut beat = beat(self.admin.raftstore(), &session.header, &status).await;
            let mut page = last.and_then(|last| last.page);
            if let Some(last) = last.filter(|last| last.region.range() == state.region.range()) {
                let load = status.load.since(&last.load);
                page = sample(self.admin.raftstore(), id, &load, page, now);
                let passed = now.duration_since(last.at);
                Counted { load, passed, until_s: unix_seconds() }.add_to_heartbeat(&mut beat);
            }
            has_arrivals |= last.is_none();
            // A new leader may just not have heard of its followers yet.
            let repeat_after = if last.is_none() { LOOK } else { REGION_EVERY };
            let repeat_after = (!beat.pending_peers.is_empty()).then_some(repeat_after);
            session.beats.send(beat).await.map_err(|_| Status::unavailable("the heartbeat stream was closed"))?;
            let (region, leader, term) = (state.region.clone(), state.peer, state.term);
            let reported = LastReport { region, leader, term, at: now, load: status.load, page, repeat_after };
            session.reported.insert(id, reported);
        }
        Ok(has_arrivals)
    }
}

/// The heartbeat of a region that is led here.
pub async fn beat<E: Engine>(
    raftstore: &Raftstore<E>,
    header: &RequestHeader,
    status: &RegionStatus,
) -> RegionHeartbeatRequest {
    let state = &status.state;
    let size = status.size.unwrap_or_default();
    let progress = raftstore.progress(state.region.region_id()).await.unwrap_or_default();
    let others = progress.iter().filter(|it| it.peer.id != state.peer.id);
    let down = others.clone().filter(|it| it.inactive_for >= DOWN_AFTER || is_silent_learner(it));
    let described = |it: &PeerProgress| PeerStats { peer: Some(it.peer), down_seconds: it.inactive_for.as_secs() };
    let pending = others.filter(|it| it.state != ProgressState::Replicate || it.matched_index == 0);
    RegionHeartbeatRequest {
        header: Some(header.clone()),
        region: Some(Region::clone(&state.region)),
        leader: Some(state.peer),
        term: state.term,
        down_peers: down.map(described).collect(),
        pending_peers: pending.map(|it| it.peer).collect(),
        approximate_size: size.bytes,
        approximate_keys: size.records,
        ..RegionHeartbeatRequest::default()
    }
}

pub(super) fn late(_: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("placement is not responding")
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl<E: Engine> std::fmt::Debug for Reporter<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reporter").field("me", &self.me).finish_non_exhaustive()
    }
}
