//! Asks placement and every store for what the checks need. Nothing is changed.
//! A cluster that needs a doctor often does not answer, so every call has a timeout and its failure is recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::{ClusterChoice, PlacementLeader, PlacementLink};
use nokv_proto::errors;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::cluster_settings_client::ClusterSettingsClient;
use nokv_proto::nokvpb::diagnostics_client::DiagnosticsClient;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::{
    ExamineRequest, GetBackupScheduleRequest, GetSettingsRequest, ListBackupsRequest, LogBackupRequest, PingRequest,
    ViewResponse,
};
use nokv_server::doctor::facts::{Facts, Node, Placement, PlacementFacts, Store};
use nokv_server::doctor::machine_checks::DISK_WAIT_MAX;
use nokv_transport::tls::Tls;
use nokv_transport::{Channel, StoreId, buffered};
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;
use tonic::{Response, Status};

use crate::cli::conventions::parse_duration;
use crate::cli::exit::Failure;
use crate::cli::find_args::{NO_PLACEMENT, not_served};
use crate::cli::region::args::ClusterArgs;
use crate::node::diagnostics::unix_ms;

/// The clock is read by the fastest of so many calls.
const PINGS: usize = 3;

/// How nodes are called.
pub(super) struct Caller {
    pub(super) tls: Option<Tls>,
    pub(super) timeout: Duration,
    pub(super) cluster: ClusterChoice,
}

impl Caller {
    pub(super) fn of(cluster: &ClusterArgs) -> Result<Self, Failure> {
        // A node must have the time to find that its disk is stalled.
        let timeout = cluster.stores.timeout.max(DISK_WAIT_MAX + Duration::from_secs(2));
        Ok(Self { tls: cluster.find.tls()?, timeout, cluster: cluster.find.cluster.clone() })
    }

    pub(super) fn channel(&self, address: &str) -> Result<Channel, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{}", address.trim_start_matches("http://")));
        let endpoint = endpoint.map_err(|_| Status::invalid_argument("invalid address: expected HOST:PORT"))?;
        Ok(buffered::connect_lazy(&endpoint, self.timeout, self.tls.as_ref()).to(self.cluster.store(0)))
    }

    pub(super) async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        let answer = timeout(self.timeout, call).await.map_err(|_| Status::deadline_exceeded("request timed out"))?;
        answer.map(Response::into_inner)
    }

    async fn node(&self, id: Option<u64>, address: &str) -> Result<Node, Status> {
        let mut client = DiagnosticsClient::new(self.channel(address)?.to(self.cluster.store(id.unwrap_or(0))));
        let mut node = Node { clock_error_ms: u64::MAX, ..Node::default() };
        for _ in 0..PINGS {
            let (sent_ms, sent) = (unix_ms(), Instant::now());
            node.ping = self.call(client.ping(PingRequest {})).await?;
            let one_way_ms = u32::try_from(sent.elapsed().as_millis().div_ceil(2)).unwrap_or(u32::MAX);
            if u64::from(one_way_ms) < node.clock_error_ms {
                node.clock_ahead_ms = node.ping.unix_ms.saturating_sub(sent_ms + i64::from(one_way_ms));
                node.clock_error_ms = one_way_ms.into();
            }
        }
        node.report = self.call(client.examine(ExamineRequest {})).await?;
        Ok(node)
    }

    async fn stores(&self, addresses: impl Iterator<Item = (Option<u64>, String)>) -> Vec<Store> {
        join_all(addresses.map(|(id, address)| async move {
            let node = self.node(id, &address).await;
            Store { id: id.or(node.as_ref().ok().map(|node| node.ping.store_id)), address, node }
        }))
        .await
    }

    /// Without placement: the stores at `addresses`, and those that they know.
    async fn discover(&self, addresses: impl Iterator<Item = String>) -> Vec<Store> {
        let mut stores = self.stores(addresses.map(|address| (None, address))).await;
        let probes = stores.iter().filter_map(|store| store.node.as_ref().ok()).flat_map(|node| &node.report.peers);
        let mut others: BTreeMap<u64, String> = probes.map(|peer| (peer.store_id, peer.address.clone())).collect();
        for store in &mut stores {
            store.id = store.id.or(others.iter().find(|(_, address)| **address == store.address).map(|(id, _)| *id));
            others.retain(|id, _| Some(*id) != store.id);
        }
        stores.extend(self.stores(others.into_iter().map(|(id, address)| (Some(id), address))).await);
        // A store may have several addresses.
        stores.sort_by_key(|store| (store.id, store.node.is_err()));
        stores.dedup_by(|next, first| first.id.is_some() && first.id == next.id);
        stores
    }

    async fn placement(&self, leader: &PlacementLeader, view: ViewResponse) -> PlacementFacts {
        let mut backup = BackupClient::new(leader.channel());
        let schedule = self.call(backup.get_backup_schedule(GetBackupScheduleRequest {})).await;
        let location = schedule.as_ref().ok().and_then(|it| Some(it.schedule.as_ref()?.location.clone()));
        let (mut settings, mut feeds) =
            (ClusterSettingsClient::new(leader.channel()), FeedStateClient::new(leader.channel()));
        let (settings, backups, log_backup) = tokio::join!(
            self.call(settings.get_settings(GetSettingsRequest::default())),
            self.call(
                backup.list_backups(ListBackupsRequest { location: location.unwrap_or_default(), owner_only: false })
            ),
            self.call(feeds.get_log_backup(LogBackupRequest {})),
        );
        let settings: BTreeMap<_, _> =
            settings.into_iter().flat_map(|it| it.settings).map(|it| (it.name, it.value)).collect();
        let life = |text: &String| if text == "0" { Some(Duration::ZERO) } else { parse_duration(text).ok() };
        let gc_life = settings.get("gc-life").and_then(life);
        // A backup of an ended history has nothing that was written since.
        let backups = backups.map(|list| list.backups.into_iter().filter(|it| it.history == list.history).collect());
        PlacementFacts { view, settings, gc_life, schedule, backups, log_backup }
    }
}

/// The stores at the given addresses, and those that they know; `None` if no node answers.
pub(crate) async fn known_stores(cluster: &ClusterArgs) -> Result<Option<Vec<(StoreId, String)>>, Failure> {
    let calls = cluster.placement()?;
    cluster.find.identify(calls.link(), cluster.stores.timeout).await?;
    let addresses = calls.link().addresses().into_iter().map(|address| (None, address));
    let mut known = BTreeMap::new();
    for Store { address, node, .. } in Caller::of(cluster)?.stores(addresses).await {
        match node {
            Ok(node) => {
                known.insert(StoreId(node.ping.store_id), address.trim_start_matches("http://").to_owned());
                for peer in node.report.peers {
                    known.entry(StoreId(peer.store_id)).or_insert(peer.address);
                }
            }
            Err(status) if PlacementLink::is_refused(&status) => return Err(not_served(&status)),
            Err(_) => {}
        }
    }
    Ok((!known.is_empty()).then(|| known.into_iter().collect()))
}

/// # Errors
/// The flags are invalid, or the cluster does not serve this user.
pub(super) async fn gather(cluster: &ClusterArgs) -> Result<Facts, Failure> {
    let (caller, calls) = (Caller::of(cluster)?, cluster.placement()?);
    let asked = timeout(caller.timeout + Duration::from_secs(1), async {
        let view = calls.view(0).await?;
        let leader = calls.link().leader().await.map_err(|status| Failure::error(PlacementLink::reason(&status)))?;
        Ok((view, leader))
    });
    let (placement, stores) = match asked.await.unwrap_or_else(|_| Err(Failure::error("request timed out"))) {
        Ok((view, leader)) => {
            let members = view.stores.iter().filter(|it| !it.is_removed()).filter_map(|it| it.store.as_ref());
            let addresses: Vec<_> = members.map(|store| (Some(store.id), store.address.clone())).collect();
            let (facts, stores) = tokio::join!(caller.placement(&leader, view), caller.stores(addresses.into_iter()));
            (Placement::Answered(Box::new(facts)), stores)
        }
        Err(failure) => {
            let placement = match failure.reason {
                Some(NO_PLACEMENT) => Placement::Absent,
                Some("not_permitted") => return Err(failure),
                _ if errors::code_of(&failure.text) == Some(errors::ErrorCode::ClusterMismatch) => return Err(failure),
                _ => Placement::Unavailable(errors::plain(&failure.text).into_owned()),
            };
            cluster.find.identify(calls.link(), cluster.stores.timeout).await?;
            let mut stores = caller.discover(calls.link().addresses().into_iter()).await;
            let known = stores.iter().filter_map(|store| Some((StoreId(store.id?), store.address.clone()))).collect();
            if let Ok(current) = cluster.topology_of(known).await {
                stores.retain(|store| store.id.is_none_or(|id| current.store(StoreId(id)).is_some()));
            }
            (placement, stores)
        }
    };
    let refusal = |store: &Store| store.node.as_ref().err().filter(|it| PlacementLink::is_refused(it)).map(not_served);
    match stores.iter().map(refusal).collect::<Option<Vec<_>>>().and_then(|mut refusals| refusals.pop()) {
        Some(failure) => Err(failure),
        None => Ok(Facts { now_ms: unix_ms(), placement, stores }),
    }
}
