//! `nokv cluster init`: has the founder create the cluster, and waits until it can lose a disk. The founder decides
//! (`node/formation/`) and the nodes finish by themselves, so the command changes nothing in a cluster that exists.

use std::time::Duration;

use clap::Args;
use nokv_client::PlacementLink;
use nokv_placement::members::MEMBERS_MIN;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::metapb::{Store, StoreState};
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{GetAccessRequest, InitRequest, NodeDescription, WhoAmIRequest};
use nokv_proto::pdpb::{GetAllStoresRequest, GetClusterConfigRequest};
use nokv_server::doctor::words::{counted, printable};
use nokv_server::placement::HOSTS_LABEL;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use super::placement_calls::said;
use crate::cli::args::OutputArgs;
use crate::cli::connection_advice::is_tls_mismatch;
use crate::cli::conventions::parse_timeout;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::find_args::{default_addr, not_served, unreached};
use crate::node::formation::{Answers, check_name, own_cluster, parse_name, survey};
use crate::tls_args::TlsArgs;

/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(300);

#[derive(Clone, Debug, Args)]
pub(crate) struct InitArgs {
    /// Addresses of one or more nodes, separated by commas [default: NOKV_ADDR, else 127.0.0.1:20160]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = default_addr().is_none(),
          default_value = default_addr(), hide_default_value = true)]
    addr: Vec<String>,
    /// Accept only nodes that were started with this --cluster-name
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    cluster_name: Option<String>,
    /// Create the cluster with access control enabled, and give this certificate name the role root. An existing
    /// cluster is not changed
    #[arg(long, value_name = "NAME", value_parser = parse_user)]
    root_user: Option<String>,
    /// Time to wait for the nodes and for their replicas
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

fn parse_user(text: &str) -> Result<String, nokv_access::TableError> {
    nokv_access::check_name(text).map(|()| text.to_owned())
}

/// Why a try has not finished.
enum Unfinished {
    Waits(String),
    Failed(Failure),
}

impl From<String> for Unfinished {
    fn from(reason: String) -> Self {
        Self::Waits(reason)
    }
}

impl From<Status> for Unfinished {
    fn from(status: Status) -> Self {
        Self::Waits(PlacementLink::reason(&status))
    }
}

struct Init<'a> {
    args: &'a InitArgs,
    /// The addresses and credentials of the command line.
    given: PlacementLink,
    /// The cluster that this command has created.
    created: Option<u64>,
    /// Requests that the founder has not refused.
    unrefused: u32,
}

pub(super) async fn run(args: &InitArgs) -> Result<Answer, Failure> {
    let tls = args.tls.clone().preferring_node().load().map_err(Failure::usage)?;
    let given = PlacementLink::new(args.addr.iter().cloned()).with_tls(tls);
    if let Some(fault) = given.fault() {
        return Err(Failure::usage(fault.to_string()));
    }
    let (mut init, deadline) = (Init { args, given, created: None, unrefused: 0 }, Instant::now() + args.timeout);
    let (mut last, mut shown) = ("the nodes have not responded".to_owned(), String::new());
    while Instant::now() < deadline {
        match timeout_at(deadline, init.try_once()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Unfinished::Failed(failure))) => return Err(failure),
            Ok(Err(Unfinished::Waits(reason))) => {
                let reason = printable(&reason);
                // Not what passes at once.
                if reason == last && reason != shown && !args.output.json {
                    eprintln!("waiting: {reason}");
                    shown = last;
                }
                last = reason;
            }
            Err(_) => break,
        }
        sleep(PAUSE).await;
    }
    let failure = Failure::error(errors::tag(ErrorCode::Unavailable, format_args!("timed out: {last}")));
    let advice = "the log of each node says what it waits for; the command is safe to repeat";
    Err(Failure { exit: if init.unrefused > 0 { Exit::Undetermined } else { Exit::Error }, ..failure }
        .with_advice(advice))
}

impl Init<'_> {
    async fn try_once(&mut self) -> Result<Answer, Unfinished> {
        let answers = survey(&self.given.dialer(), self.given.addresses()).await;
        let wanted = self.wanted(&answers)?;
        if !answers.values().all(|answer| answer.as_ref().is_ok_and(|node| node.waits)) {
            return self.finish(own_cluster(&wanted, &answers)?).await;
        }
        for (address, node) in answers.iter().filter_map(|(address, node)| Some((address, node.as_ref().ok()?))) {
            check_name(address, node, &wanted.cluster_name)?;
            if node.join != wanted.join {
                let other = &wanted.address;
                return Err(format!("{address} and {other} differ in --join; give all nodes the same list").into());
            }
            if let cluster @ 1.. = node.cluster_id {
                self.link_to(cluster, &node.join).await?;
                return Err(joining(cluster));
            }
        }
        Err(joining(self.create(wanted).await?))
    }

    /// The name and the list by which the cluster is recognised: those of a waiting node, else of the command line.
    fn wanted(&self, answers: &Answers) -> Result<NodeDescription, Unfinished> {
        let is_refusal = |it: &&Status| PlacementLink::is_refused(it) || is_tls_mismatch(&PlacementLink::reason(it));
        let refusals: Option<Vec<_>> = answers.values().map(|it| it.as_ref().err().filter(is_refusal)).collect();
        if let Some(status) = refusals.unwrap_or_default().first() {
            return Err(Unfinished::Failed(unreached(status)));
        }
        let name = self.args.cluster_name.as_ref();
        let named = answers.values().flatten().filter(|node| name.is_none_or(|name| *name == node.cluster_name));
        Ok(match named.max_by_key(|node| (answers.contains_key(&node.address), node.waits)) {
            Some(node) if node.waits => node.clone(),
            node => NodeDescription {
                cluster_name: name.or(node.map(|node| &node.cluster_name)).cloned().unwrap_or_default(),
                join: answers.keys().cloned().collect(),
                ..NodeDescription::default()
            },
        })
    }

    async fn create(&mut self, node: NodeDescription) -> Result<u64, Unfinished> {
        let founder = node.join.first().unwrap_or(&node.address).clone();
        // Only for the reason: it is the founder's own survey that counts.
        for (address, answer) in survey(&self.given.dialer(), node.join.clone()).await {
            answer.map_err(|status| format!("{address}: {}", PlacementLink::reason(&status)))?;
        }
        let mut client = FormationClient::new(self.given.dial(&founder)?);
        let root_user = self.args.root_user.clone().unwrap_or_default();
        self.unrefused += 1;
        let status =
            match client.init(InitRequest { cluster_name: node.cluster_name, join: node.join, root_user }).await {
                Ok(response) => return Ok(*self.created.insert(response.into_inner().cluster_id)),
                Err(status) => status,
            };
        // A status with a source was made by this process, not by the founder.
        self.unrefused -= u32::from(std::error::Error::source(&status).is_none());
        Err(match status.code() {
            Code::InvalidArgument => Unfinished::Failed(Failure::refused(printable(status.message()))),
            Code::PermissionDenied => Unfinished::Failed(
                not_served(&status).with_advice("use a --certs-dir with node.crt and node.key, and omit --user"),
            ),
            _ => status.into(),
        })
    }

    /// A link that has found the cluster's placement leader.
    async fn link_to(&self, cluster_id: u64, addresses: &[String]) -> Result<PlacementLink, Unfinished> {
        let link = PlacementLink::new(addresses.to_vec()).with_tls(self.given.tls());
        link.is_of_cluster(cluster_id);
        let found = link.leader().await;
        match found {
            Ok(_) => Ok(link),
            Err(_) if self.created == Some(cluster_id) => Err(joining(cluster_id)),
            Err(_) => Err(Unfinished::Waits(format!(
                "cluster {cluster_id} exists, but no placement leader answers; start its nodes, or see `nokv recover \
                 --help` if most disks are lost"
            ))),
        }
    }

    async fn finish(&self, member: &NodeDescription) -> Result<Answer, Unfinished> {
        let (link, cluster_id) = (self.link_to(member.cluster_id, &member.stores).await?, member.cluster_id);
        let (stores, is_redundant) = check_replicas(&link, member).await?;
        let asked = link.ask(|leader| async move {
            PlacementClient::new(leader.channel()).who_am_i(WhoAmIRequest { cluster_id }).await
        });
        let (enabled, created) = (asked.await?.enabled, self.created == Some(cluster_id));
        let mut notes = Vec::new();
        if self.args.root_user.is_some() && !created {
            if !enabled {
                check_has_had_users(&link, cluster_id).await?;
            }
            notes.push("--root-user does not change an existing cluster");
        }
        if !is_redundant {
            notes.push("the cluster needs three nodes and three replicas to tolerate the loss of a disk");
        }
        let text = format!(
            "cluster {cluster_id} {}: {}, access control is {}",
            if created { "initialized" } else { "is already initialized" },
            counted(stores, "store"),
            if enabled { "on" } else { "off" }
        );
        let value =
            json!({ "cluster_id": cluster_id, "created": created, "stores": stores, "access_control": enabled });
        let answer = said(self.args.output.json, text, &value);
        Ok(answer.with_notes(notes))
    }
}

fn joining(cluster_id: u64) -> Unfinished {
    Unfinished::Waits(format!("nodes are joining cluster {cluster_id}"))
}

/// Checks that the listed nodes have joined, and that placement and the regions have their voters. Each running store
/// must know that itself, or it would wait for a lost one. Returns the number of stores, and whether one may be lost.
async fn check_replicas(link: &PlacementLink, member: &NodeDescription) -> Result<(u64, bool), Unfinished> {
    let stores = link.ask(|leader| async move {
        let request = GetAllStoresRequest { header: Some(leader.header()), exclude_tombstone_stores: false };
        leader.client().get_all_stores(request).await
    });
    let mut stores = stores.await?.stores;
    if stores.len() < member.join.len() {
        return Err(joining(member.cluster_id));
    }
    let awaits_voters = member.join.len() >= MEMBERS_MIN && !was_shrunk(&stores);
    stores.retain(|store| store.state() != StoreState::Tombstone);
    let config = link.ask(|leader| async move {
        leader.client().get_cluster_config(GetClusterConfigRequest { header: Some(leader.header()) }).await
    });
    let replicas = u64::from(config.await?.cluster.unwrap_or_default().max_peer_count);
    let answers = survey(&link.dialer(), stores.iter().map(|store| store.address.clone())).await;
    let nodes = answers.values().flatten().filter(|node| node.cluster_id == member.cluster_id);
    let placement = nodes.clone().filter_map(|node| node.placement_voters).min();
    let regions = nodes.filter_map(|node| node.region_voters).min();
    let enough = MEMBERS_MIN as u64;
    if awaits_voters && (placement < Some(enough) || regions < Some(replicas.min(enough))) {
        return Err(Unfinished::Waits("replicas are being created; see `nokv cluster status`".to_owned()));
    }
    Ok((stores.len() as u64, [placement, regions].into_iter().flatten().all(|voters| voters >= enough)))
}

/// Whether removals have left too few stores for placement's voters. The join list still names the removed ones.
fn was_shrunk(stores: &[Store]) -> bool {
    let up = stores.iter().filter(|store| store.state() == StoreState::Up);
    let hosts = up.filter(|store| store.labels.iter().any(|label| label.key == HOSTS_LABEL));
    hosts.count() < MEMBERS_MIN && stores.iter().any(|store| store.state() != StoreState::Up)
}

/// An operator may disable access control. A cluster that never had it must not pass for protected.
async fn check_has_had_users(link: &PlacementLink, cluster_id: u64) -> Result<(), Unfinished> {
    let asked = link.ask(|leader| async move {
        let request = GetAccessRequest { cluster_id, ..GetAccessRequest::default() };
        PlacementClient::new(leader.channel()).max_decoding_message_size(usize::MAX).get_access(request).await
    });
    if asked.await?.table.is_some_and(|table| table.enabled || !table.users.is_empty()) {
        return Ok(());
    }
    let failure = Failure::refused(format!("cluster {cluster_id} is already initialized, without access control"));
    Err(Unfinished::Failed(failure.with_advice("run `nokv user create NAME --role root` and `nokv auth enable`")))
}
