//! How a command finds the cluster: by a topology file, or by the address of any node, which knows the rest.
//! What is asked of a cluster stands in for the file, so that commands need not know which of the two it was.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::Args;
use nokv_client::{ClusterChoice, PlacementLink};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::metapb::{Region, StoreState};
use nokv_proto::pdpb::{GetAllStoresRequest, ScanRegionsRequest};
use nokv_topology::{AddressScope, Topology};
use nokv_transport::StoreId;
use nokv_transport::tls::Tls;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use super::connection_advice::{connection_advice, is_tls_mismatch};
use super::exit::Failure;
use crate::node::DEFAULT_LISTEN;
use crate::node::formation::parse_name;
use crate::tls_args::{TlsArgs, TlsChoice};

/// Regions asked for at once; fewer where their bounds are so long that an answer cannot hold them.
const PAGE: i32 = 4_096;
/// How long the nodes of a topology file are asked whether they have placement.
const QUESTION_MAX: Duration = Duration::from_secs(2);
/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(100);

/// The default of `--addr`. As a default, it gives way to every flag that locates a cluster or does without one.
/// There is none if `NOKV_ADDR` is empty, which often comes from a variable that a script failed to set.
pub(super) fn default_addr() -> Option<&'static str> {
    static ADDR: LazyLock<String> = LazyLock::new(|| {
        std::env::var_os("NOKV_ADDR").map_or_else(|| DEFAULT_LISTEN.to_owned(), |it| it.to_string_lossy().into_owned())
    });
    Some(ADDR.as_str()).filter(|addresses| !addresses.is_empty())
}

/// Flags that locate a cluster: a topology file, or the address of any node.
#[derive(Clone, Debug, Args)]
pub(super) struct FindArgs {
    #[command(flatten)]
    pub(super) nodes: NodesArgs,
    /// Use only a cluster whose nodes were started with this --cluster-name
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub(super) cluster_name: Option<String>,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
    /// The cluster that has answered first. The whole command stays with it.
    #[arg(skip = ClusterChoice::of_command())]
    pub(super) cluster: ClusterChoice,
}

/// One of the two is required if `NOKV_ADDR` is empty.
#[derive(Clone, Debug, Args)]
#[group(required = default_addr().is_none(), multiple = true)]
pub(super) struct NodesArgs {
    /// Topology file that lists the stores, regions and timestamp server, such as raft_config.json
    #[arg(long, value_name = "FILE", conflicts_with = "addr")]
    pub(super) config: Option<PathBuf>,
    /// Address of any node of the cluster, instead of a topology file; may be repeated [default: NOKV_ADDR, else
    /// 127.0.0.1:20160]
    #[arg(long, visible_alias = "cluster", value_name = "HOST:PORT", value_delimiter = ',',
          default_value = default_addr(), hide_default_value = true)]
    pub(super) addr: Vec<String>,
}

impl FindArgs {
    /// The topology: what the cluster says now, or the file's where there is no placement that could say it.
    pub(super) async fn load(&self, scope: AddressScope, patience: Duration) -> Result<Topology, Failure> {
        let tls = self.tls()?;
        let Some(file) = &self.nodes.config else {
            return topology_of(&self.link_to(self.nodes.addr.iter().cloned(), tls), patience).await;
        };
        let topology = Topology::load(file)?;
        let (link, began) = (self.link_to_stores(&topology, scope, tls), Instant::now());
        if why_no_store_answers(&link, patience).await?.is_some() {
            return Ok(topology);
        }
        let known = timeout(QUESTION_MAX.min(patience.saturating_sub(began.elapsed())), async {
            // Nodes of a static cluster say at once that there is none.
            link.leader().await?;
            ask(&link).await
        });
        match known.await {
            Ok(Err(status)) if PlacementLink::is_refused(&status) => Err(unreached(&status)),
            known => Ok(known.ok().and_then(Result::ok).unwrap_or(topology)),
        }
    }

    /// Waits until a store of the file answers, so that a command that changes something has chosen its cluster. It
    /// would otherwise take the first node that comes up at one of the addresses.
    pub(super) async fn await_a_store(&self, scope: AddressScope, patience: Duration) -> Result<(), Failure> {
        if self.nodes.config.is_none() {
            return Ok(());
        }
        let (link, deadline) = (self.link(scope)?, Instant::now() + patience);
        while let Some(why) = why_no_store_answers(&link, deadline.saturating_duration_since(Instant::now())).await? {
            if is_tls_mismatch(&why) || Instant::now() + 2 * PAUSE >= deadline {
                let advice = "start a store of the topology file, or correct its addresses; nothing was changed";
                let advice = connection_advice(&why).unwrap_or(advice);
                let failure = Failure::error(errors::tag(ErrorCode::Unavailable, why)).with_advice(advice);
                return Err(Failure { reason: Some("unreachable"), ..failure });
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Whoever leads placement, found by the stores of the file or by the addresses given.
    pub(super) fn link(&self, scope: AddressScope) -> Result<PlacementLink, Failure> {
        let tls = self.tls()?;
        let Some(file) = &self.nodes.config else {
            return Ok(self.link_to(self.nodes.addr.iter().cloned(), tls));
        };
        let topology = Topology::load(file)?;
        Ok(self.link_to_stores(&topology, scope, tls))
    }

    pub(super) fn link_to_stores(&self, topology: &Topology, scope: AddressScope, tls: Option<Tls>) -> PlacementLink {
        let addresses = |scope| topology.stores.iter().map(move |store| store.advertised(scope).to_owned());
        self.cluster.set_topology(addresses(AddressScope::Host).chain(addresses(AddressScope::Docker)));
        self.link_to(addresses(scope), tls)
    }

    /// Chooses the cluster for a command that calls the nodes of `link` without placement, if the flags say more of it
    /// than addresses.
    pub(super) async fn identify(&self, link: &PlacementLink, patience: Duration) -> Result<(), Failure> {
        if self.cluster_name.is_some() || self.nodes.config.is_some() {
            why_no_store_answers(link, patience).await?;
        }
        Ok(())
    }

    fn link_to(&self, addresses: impl Iterator<Item = String>, tls: Option<Tls>) -> PlacementLink {
        let link = PlacementLink::new(addresses).with_tls(tls).with_cluster(self.cluster.clone());
        link.with_cluster_name(self.cluster_name.as_deref())
    }

    /// The same for a gateway, and what its ports are opened with.
    pub(super) fn for_gateway(self, choice: Option<TlsChoice>) -> Result<(Self, Option<Tls>), Failure> {
        let ports = self.tls.ports(choice).map_err(Failure::usage)?;
        Ok((Self { tls: self.tls.for_gateway(), cluster: ClusterChoice::of_server(), ..self }, ports))
    }

    /// Identity towards the cluster, if the flags name one.
    pub(super) fn tls(&self) -> Result<Option<Tls>, Failure> {
        self.tls.load().map_err(Failure::usage)
    }
}

async fn why_no_store_answers(link: &PlacementLink, patience: Duration) -> Result<Option<String>, Failure> {
    link.identify(QUESTION_MAX.min(patience)).await.map_err(|status| Failure::refused(status.message()))
}

/// What a cluster says of its stores and regions.
async fn topology_of(link: &PlacementLink, patience: Duration) -> Result<Topology, Failure> {
    let deadline = Instant::now() + patience;
    let mut last = Status::deadline_exceeded(format!("no response within {} s", patience.as_secs_f64()));
    while let Ok(answer) = timeout_at(deadline, ask(link)).await {
        match answer {
            Ok(topology) => return Ok(topology),
            Err(status) => last = status,
        }
        if PlacementLink::is_refused(&last) || Instant::now() + PAUSE >= deadline {
            break;
        }
        sleep(PAUSE).await;
    }
    Err(unreached(&last))
}

async fn ask(link: &PlacementLink) -> Result<Topology, Status> {
    let stores = link.ask(|leader| async move {
        let request = GetAllStoresRequest { header: Some(leader.header()), exclude_tombstone_stores: true };
        leader.client().get_all_stores(request).await
    });
    let stores = stores.await?.stores.into_iter().filter(|store| store.state() != StoreState::Tombstone);
    let stores: Vec<_> = stores.map(|store| (StoreId(store.id), store.address)).collect();
    let mut regions: Vec<Region> = Vec::new();
    let mut limit = PAGE;
    loop {
        let start_key = regions.last().map(|region| region.end_key.clone()).unwrap_or_default();
        let asked = limit;
        let page = link.ask(|leader| {
            let start_key = start_key.clone();
            let request =
                ScanRegionsRequest { header: Some(leader.header()), start_key, limit: asked, ..Default::default() };
            async move { leader.client().scan_regions(request).await }
        });
        let page = match page.await {
            Ok(page) => page.region_metas,
            Err(status) if limit > 1 && matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange) => {
                limit /= 2;
                continue;
            }
            Err(status) => return Err(status),
        };
        let is_last = page.last().is_none_or(|region| region.end_key.is_empty());
        regions.extend(page);
        if is_last {
            return Ok(Topology::learnt(stores, &regions));
        }
    }
}

/// The nodes do not serve whoever runs the command.
pub(super) fn not_served(status: &Status) -> Failure {
    if errors::code_of(status.message()) == Some(ErrorCode::ClusterMismatch) {
        return Failure::refused(status.message()).with_advice(super::client_failure::ONE_CLUSTER);
    }
    let advice = "nothing was changed; check your identity (--certs-dir, --user, --token-file) and your permissions \
                  (`nokv auth check`)";
    let reason = Some("not_permitted");
    let text = PlacementLink::rejection(status).unwrap_or_else(|| PlacementLink::reason(status));
    Failure { advice: Some(connection_advice(&text).unwrap_or(advice).to_owned()), reason, ..Failure::error(text) }
}

/// Reason of the failure where there is no placement.
pub(super) const NO_PLACEMENT: &str = "no_placement";

/// Placement cannot be asked.
pub(super) fn unreached(status: &Status) -> Failure {
    if PlacementLink::is_refused(status) {
        return not_served(status);
    }
    if status.code() == Code::Unimplemented {
        let advice = "a cluster with a topology file has the placement service only if its nodes were started with \
                      `nokv serve --placement`";
        let failure = Failure::error("this command requires placement, and the cluster has no placement".to_owned());
        return Failure { advice: Some(advice.to_owned()), reason: Some(NO_PLACEMENT), ..failure };
    }
    let cause = PlacementLink::reason(status);
    let advice = connection_advice(&cause).unwrap_or(
        "specify a running node, and check any --cluster-name; if the placement service has no leader, start the nodes \
         that are down, or see `nokv recover --help` if most are permanently lost; nothing was changed",
    );
    let text = errors::tag(ErrorCode::Unavailable, format_args!("placement is unavailable: {cause}"));
    Failure { reason: Some("unreachable"), ..Failure::error(text).with_advice(advice) }
}
