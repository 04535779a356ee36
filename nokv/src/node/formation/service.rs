//! The service `nokvpb.Formation`. `Init` only decides; the start of the node then creates the cluster, as for a
//! single node. A node that ends in between has created nothing.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nokv_access::ROOT;
use nokv_engine::RocksEngine;
use nokv_proto::accesspb::{AccessTable, User};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::nokvpb::formation_server::{self, FormationServer};
use nokv_proto::nokvpb::{DescribeRequest, InitRequest, InitResponse, NodeDescription, Problem};
use nokv_raftstore::Raftstore;
use nokv_server::admin::StoreHandshake;
use nokv_transport::tls::{Peer, TlsMode};
use nokv_transport::{Dialer, Patience};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use super::rules::{Answers, Applicant, check_name, rival};
use super::survey::{ANSWER_MAX, sorted_addresses, survey};
use crate::node::NodeOptions;
use crate::node::identity::new_cluster_id;

/// Interval at which a member outside the join list calls the founder, and a node that cannot be one.
const CALL_EVERY: Duration = Duration::from_secs(1);
const CALL_OTHERS_EVERY: Duration = Duration::from_secs(30);
/// Interval at which a member asks the listed nodes, unless most of them are stores of its cluster.
const CHECK_LIST_EVERY: Duration = Duration::from_secs(5);
/// How long a founder waits for such calls before it creates a cluster: longer than one that fails and the next.
const LISTEN_FOR: Duration = Duration::from_secs(4);

/// The decision to create a cluster.
#[derive(Debug)]
pub(in crate::node) struct Founding {
    pub(in crate::node) cluster_id: u64,
    /// Its users, if it begins with access control.
    pub(in crate::node) access: Option<AccessTable>,
}

/// What a node describes once it has a cluster.
struct Running {
    handshake: StoreHandshake<RocksEngine>,
    data: Raftstore<RocksEngine>,
    placement: Option<Raftstore<RocksEngine>>,
}

/// This node's part in forming a cluster.
pub(in crate::node) struct Formation {
    applicant: Mutex<Applicant>,
    founding: OnceLock<Founding>,
    running: OnceLock<Running>,
    dialer: Dialer,
    began: Instant,
}

impl Formation {
    /// For a node whose advertised address is known.
    pub(in crate::node) fn new(options: &NodeOptions, cluster_name: &str, dialer: Dialer) -> Arc<Self> {
        let applicant = Mutex::new(Applicant::new(NodeDescription {
            address: options.advertise.clone().unwrap_or_default(),
            cluster_name: cluster_name.to_owned(),
            join: sorted_addresses(options.join.iter().cloned()),
            waits: true,
            requires_tls: options.tls.as_ref().is_some_and(|tls| tls.mode() == TlsMode::Require),
            hosts_placement: options.placement.is_some(),
            ..NodeDescription::default()
        }));
        Arc::new(Self { applicant, founding: OnceLock::new(), running: OnceLock::new(), dialer, began: Instant::now() })
    }

    /// The service of a node whose directory is empty.
    pub(in crate::node) fn routes(self: &Arc<Self>) -> Routes {
        Routes::new(FormationServer::from_arc(self.clone()))
    }

    /// The service of a node that has its identity.
    pub(in crate::node) fn routes_of_member(
        self: &Arc<Self>,
        handshake: &StoreHandshake<RocksEngine>,
        data: &Raftstore<RocksEngine>,
        placement: Option<&Raftstore<RocksEngine>>,
    ) -> Routes {
        let running = || Running { handshake: handshake.clone(), data: data.clone(), placement: placement.cloned() };
        self.running.get_or_init(running);
        self.routes()
    }

    /// Whether it has a `--cluster-name`.
    pub(in crate::node) fn is_named(&self) -> bool {
        !self.applicant.lock().me.cluster_name.is_empty()
    }

    /// Whether the join list has this node.
    pub(in crate::node) fn is_listed(&self) -> bool {
        let me = &self.applicant.lock().me;
        me.join.contains(&me.address)
    }

    /// The cluster that this node is to create, once that is decided.
    pub(in crate::node) fn founding(&self) -> Option<&Founding> {
        self.founding.get()
    }

    /// A member of the cluster to register with, or the reason to wait.
    pub(in crate::node) async fn choose(&self) -> Result<NodeDescription, String> {
        let answers = self.survey().await;
        self.applicant.lock().choose(&answers)
    }

    /// Keeps a member outside the join list known to the founder, which would not ask it after the loss of its disk.
    pub(in crate::node) async fn keep_calling_founder(self: Arc<Self>) {
        let Some(founder) = self.identity().join.into_iter().next().filter(|_| !self.is_listed()) else { return };
        while let Ok(mut client) = self.dialer.dial(&founder, Patience::STORE).map(FormationClient::new) {
            let pause = loop {
                let request = DescribeRequest { caller: Some(self.identity()) };
                match timeout(ANSWER_MAX, client.describe(request)).await.map(|it| it.map(Response::into_inner)) {
                    Ok(Ok(node)) if node.address == founder && node.join.first() == Some(&founder) => {}
                    Ok(Ok(node)) if node.join.is_empty() => break CALL_OTHERS_EVERY,
                    Ok(Err(status)) if status.code() == Code::Unimplemented => break CALL_OTHERS_EVERY,
                    _ => break CALL_EVERY,
                }
                sleep(CALL_EVERY).await;
            };
            drop(client);
            sleep(pause).await;
        }
    }

    /// Reports a directory of another cluster than that of the join list, such as one that was once started alone.
    pub(in crate::node) async fn keep_checking_list(self: Arc<Self>) {
        let Some(running) = self.running.get().filter(|_| !self.identity().join.is_empty()) else { return };
        loop {
            let (me, stores) = (self.identity(), running.handshake.addresses());
            let mut unknown = me.join.clone();
            unknown.retain(|entry| *entry != me.address && !stores.contains(entry.as_str()));
            if unknown.len() * 2 < me.join.len() {
                unknown.clear();
            }
            let answers = survey(&self.dialer, unknown).await;
            let problem = rival(&me, &answers).map(|other| mismatch(&me, other));
            // Silence does not end the problem.
            if problem.is_some() || answers.values().all(Result::is_ok) {
                running.handshake.report_second_cluster(problem);
            }
            sleep(CHECK_LIST_EVERY).await;
        }
    }

    async fn survey(&self) -> Answers {
        let addresses = self.applicant.lock().addresses();
        survey(&self.dialer, addresses).await
    }

    /// The part of the description whose cost does not grow with the cluster.
    fn identity(&self) -> NodeDescription {
        let me = self.applicant.lock().me.clone();
        match self.running.get() {
            Some(running) => NodeDescription { waits: false, cluster_id: running.handshake.ident().cluster, ..me },
            None => me,
        }
    }

    fn description(&self) -> NodeDescription {
        let me = self.identity();
        let Some(Running { handshake, data, placement }) = self.running.get() else { return me };
        NodeDescription {
            stores: handshake.addresses().iter().map(ToString::to_string).chain([handshake.address()]).collect(),
            placement_voters: placement.as_ref().and_then(fewest_voters),
            region_voters: fewest_voters(data),
            ..me
        }
    }
}

fn mismatch(me: &NodeDescription, other: &NodeDescription) -> Problem {
    let cause = format!(
        "cluster mismatch: {} belongs to cluster {}, but {}, with the same --join list, to cluster {}",
        me.address, me.cluster_id, other.address, other.cluster_id
    );
    let remedy = "save the keys of the unwanted cluster with `nokv export`, then start its nodes on empty directories";
    Problem::failure("stores", cause, remedy)
}

/// New voters count once their joint change is over: until then the old ones cannot be spared.
fn fewest_voters(raftstore: &Raftstore<RocksEngine>) -> Option<u64> {
    let voters = |region: &Region| {
        region.peers.iter().filter(|peer| matches!(peer.role(), PeerRole::Voter | PeerRole::DemotingVoter)).count()
    };
    raftstore.regions().iter().map(|status| voters(&status.state.region) as u64).filter(|count| *count > 0).min()
}

/// The users of a cluster that begins with access control.
fn first_table(root_user: String, answers: &Answers) -> Result<AccessTable, Status> {
    nokv_access::check_name(&root_user).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let is_open = |entry: &String, node: &NodeDescription| node.address == *entry && !node.requires_tls;
    if let Some((entry, _)) = answers.iter().find(|(entry, node)| node.as_ref().is_ok_and(|it| is_open(entry, it))) {
        return Err(Status::invalid_argument(format!(
            "--root-user requires TLS, but {entry} accepts connections without it; start all nodes with certificates, \
             and without --tls accept"
        )));
    }
    let root = User { name: root_user, roles: vec![ROOT.to_owned()], ..User::default() };
    Ok(AccessTable { revision: 1, enabled: true, users: vec![root], ..AccessTable::default() })
}

#[tonic::async_trait]
impl formation_server::Formation for Formation {
    async fn describe(&self, request: Request<DescribeRequest>) -> Result<Response<NodeDescription>, Status> {
        let (_, extensions, request) = request.into_parts();
        let Some(caller) = request.caller else { return Ok(Response::new(self.description())) };
        Peer::check_node(&extensions)?;
        self.applicant.lock().hear(caller);
        Ok(Response::new(self.identity()))
    }

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        // There are no users yet. Otherwise any client of the authority could make itself root.
        Peer::check_node(request.extensions())?;
        let (InitRequest { cluster_name, join, root_user }, me) = (request.into_inner(), self.identity());
        check_name(&me.address, &me, &cluster_name).map_err(Status::unavailable)?;
        if !me.waits {
            return Err(Status::unavailable(format!("{} already belongs to cluster {}", me.address, me.cluster_id)));
        }
        if join != me.join {
            let (address, own) = (me.address, me.join.join(","));
            return Err(Status::unavailable(format!("{address} has --join {own}; give all nodes the same list")));
        }
        sleep_until(self.began + LISTEN_FOR).await;
        let (answers, cluster_id) = (self.survey().await, new_cluster_id());
        let access = (!root_user.is_empty()).then(|| first_table(root_user, &answers)).transpose()?;
        self.applicant.lock().found(&answers, cluster_id).map_err(Status::unavailable)?;
        self.founding.get_or_init(|| Founding { cluster_id, access });
        Ok(Response::new(InitResponse { cluster_id }))
    }
}
