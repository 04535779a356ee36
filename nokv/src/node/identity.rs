//! Who this node is: what its directory keeps, what the flags say, and what the cluster says to that. All of it is
//! decided before a new directory is given anything: a node that is refused has changed nothing.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{PlacementLeader, PlacementLink};
use nokv_engine::Engine;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::errors;
use nokv_proto::metapb::Store;
use nokv_proto::pdpb::{
    AllocIdRequest, ErrorType, GetAllStoresRequest, PutStoreRequest, PutStoreResponse, ResponseHeader,
};
use nokv_raftstore::{StoreIdent, load_regions};
use nokv_server::access::Access;
use nokv_server::doctor::words::printable;
use nokv_server::pd_client::{is_a_copy, occupant, runs_elsewhere};
use nokv_server::placement::DIRECTORY_HEADER;
use nokv_transport::{AddressBook, Seldom, StoreId};
use slog::{Logger, warn};
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::formation::{Formation, Founding};
use super::interim::Interim;
use super::{NodeError, NodeOptions, placement_role};

/// The id of the first store of a cluster if none is given.
pub(super) const FIRST_STORE: StoreId = StoreId(1);
/// How long whoever leads placement is waited for.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The pause before a cluster is asked again that cannot take a new store yet.
const PAUSE: Duration = Duration::from_millis(500);
/// What a node that waits tells its log and its clients.
const WAITING: &str = "waiting to join the cluster; if it is a new one, run `nokv cluster init`";
/// The same once it has found the cluster. The reason stays in the log: it may quote this text from another node.
const FOUND: &str = "waiting to join the cluster, which exists but has not accepted this node; see the node's log";

/// What a node goes by that finds out who it is.
pub(super) struct Identifying<'a, D> {
    pub(super) options: &'a NodeOptions,
    pub(super) link: Option<&'a PlacementLink>,
    pub(super) formation: &'a Arc<Formation>,
    /// Answers on the ports meanwhile.
    pub(super) interim: &'a Interim,
    /// Says how others should know the store.
    pub(super) describe: D,
    /// Where the other stores are; what is learnt is entered here.
    pub(super) book: &'a AddressBook,
    pub(super) log: &'a Logger,
}

/// Why a cluster did not take a store.
enum NotTaken {
    /// It cannot now, and is asked again.
    NotYet(String),
    /// It does not.
    Refused(NodeError),
}

impl<D: Fn(StoreId) -> Store> Identifying<'_, D> {
    /// Finds the identity of a directory, and has the cluster take it, if there is one that hosts placement. A new
    /// store that is to join waits until there is.
    ///
    /// # Errors
    /// [`NodeError::Joining`] if the cluster does not take this store.
    pub(super) async fn identify(&self, engine: &impl Engine) -> Result<StoreIdent, NodeError> {
        match (StoreIdent::load(engine)?, self.link) {
            (Some(kept), _) => self.go_on(kept, engine).await,
            (None, Some(link)) if !self.options.join.is_empty() => self.join(link).await,
            (None, _) => self.begin().await,
        }
    }

    /// A directory that was in use before. Its cluster knows it, and hears of it as soon as somebody answers.
    async fn go_on(&self, kept: StoreIdent, engine: &impl Engine) -> Result<StoreIdent, NodeError> {
        if self.options.store != StoreId(0) && kept.store != self.options.store {
            // That is found when the directory is opened for the store.
            return Ok(StoreIdent { store: self.options.store, ..kept });
        }
        // Directories of the first versions have no number yet.
        let directory = if kept.directory == 0 { rand::random() } else { kept.directory };
        let ident = StoreIdent { directory, ..kept };
        if ident.cluster == 0 && !self.options.join.is_empty() && !load_regions(engine)?.is_empty() {
            let text = "the directory contains regions of a separate cluster; join with an empty directory";
            return Err(NodeError::Joining(text.to_owned()));
        }
        let Some(link) = self.link else { return Ok(ident) };
        link.is_of_cluster(ident.cluster);
        let leader = match link.leader().await {
            Ok(leader) => leader,
            Err(status) if status.code() == Code::FailedPrecondition => {
                return self.find_another_cluster(ident, engine, &status);
            }
            Err(_) => return Ok(ident),
        };
        self.have_taken(&leader, ident).await.or_else(|why| match why {
            // Who is said to lead may be gone, or may be this very node, which does not answer yet.
            NotTaken::NotYet(_) => {
                link.lost(&leader);
                Ok(ident)
            }
            NotTaken::Refused(error) => Err(error),
        })
    }

    /// Nodes of another cluster answer where its own should be. Their addresses may be stale, so it goes on, unless
    /// it is a whole cluster that was told to join them.
    fn find_another_cluster(
        &self,
        ident: StoreIdent,
        engine: &impl Engine,
        status: &Status,
    ) -> Result<StoreIdent, NodeError> {
        let text = format!("the directory belongs to cluster {}: {}", ident.cluster, status.message());
        let knows_others = self.book.entries().iter().any(|(store, _)| *store != ident.store);
        let joins_others = !self.options.join.is_empty() && !self.formation.is_listed();
        if !knows_others && joins_others && !load_regions(engine)?.is_empty() {
            return Err(NodeError::Joining(text));
        }
        warn!(self.log, "ignoring a node of another cluster at an address known for this cluster"; "why" => text);
        Ok(ident)
    }

    /// A new directory of a store with which a cluster begins, alone or together with others that are named.
    async fn begin(&self) -> Result<StoreIdent, NodeError> {
        let ident = StoreIdent::new(self.first_store(), rand::random());
        if placement_role::bootstraps_alone(self.options) {
            if self.formation.is_named() && !self.options.names_cluster {
                let text = "--cluster-name requires --join on an empty directory; a single node lists its own address";
                return Err(NodeError::Flags(text.to_owned()));
            }
            // Nobody can take it for a node of another cluster, from its first word on.
            return Ok(StoreIdent { cluster: new_cluster_id(), ..ident });
        }
        let Some(link) = self.link else { return Ok(ident) };
        let Ok(leader) = link.leader().await else { return Ok(ident) };
        match self.have_taken(&leader, ident).await {
            Ok(ident) => Ok(ident),
            Err(NotTaken::Refused(error)) => Err(error),
            Err(NotTaken::NotYet(why)) => {
                Err(NodeError::Joining(format!("{why}; nothing was changed, start the node again")))
            }
        }
    }

    /// A new directory with a join list. It waits until its cluster takes it, or until it is told to create that.
    async fn join(&self, link: &PlacementLink) -> Result<StoreIdent, NodeError> {
        if let Some(fault) = link.fault() {
            return Err(NodeError::Joining(fault.to_string()));
        }
        if let Some(entry) = self.options.join.iter().find(|entry| entry.trim().contains(char::is_whitespace)) {
            return Err(NodeError::Flags(format!("invalid --join {entry:?}: separate addresses by commas")));
        }
        // An interrupted init may have left one.
        self.store_first_table(None)?;
        self.interim.serve_also(self.formation.routes());
        self.interim.waits_for(WAITING);
        let mut ident = StoreIdent::new(self.options.store, rand::random());
        let said = Seldom::default();
        loop {
            let tried = self.try_to_join(link, &mut ident).await;
            self.interim.set_awaits_init(ident.cluster == 0);
            if let Some(Founding { cluster_id, access }) = self.formation.founding() {
                // Before the identity, so that the cluster never exists without its users.
                self.store_first_table(access.as_ref())?;
                link.is_of_cluster(*cluster_id);
                return Ok(StoreIdent { cluster: *cluster_id, store: self.first_store(), ..ident });
            }
            let state = if ident.cluster == 0 { WAITING } else { FOUND };
            self.interim.waits_for(state);
            match tried {
                Ok(ident) => return Ok(ident),
                Err(NotTaken::Refused(error)) => return Err(error),
                Err(NotTaken::NotYet(why)) if said.is_due(&why) => {
                    warn!(self.log, "{state}"; "join" => self.options.join.join(", "), "waits_for" => printable(&why));
                }
                Err(NotTaken::NotYet(_)) => {}
            }
            sleep(PAUSE).await;
        }
    }

    fn first_store(&self) -> StoreId {
        if self.options.store == StoreId(0) { FIRST_STORE } else { self.options.store }
    }

    fn store_first_table(&self, table: Option<&AccessTable>) -> Result<(), NodeError> {
        let workdir = &self.options.workdir;
        Access::store_first_table(workdir, table)
            .map_err(|error| NodeError::Workdir { path: workdir.display().to_string(), reason: error.to_string() })
    }

    /// `ident` keeps the store's id once it is given one, and the cluster that gave it.
    async fn try_to_join(&self, link: &PlacementLink, ident: &mut StoreIdent) -> Result<StoreIdent, NotTaken> {
        let member = self.formation.choose().await.map_err(NotTaken::NotYet)?;
        if ident.cluster != member.cluster_id {
            (ident.cluster, ident.store) = (member.cluster_id, self.options.store);
        }
        link.is_of_cluster(member.cluster_id);
        link.learn(member.stores);
        let no_leader = |status: Status| NotTaken::NotYet(format!("a placement leader ({})", status.message()));
        let leader = link.leader().await.map_err(no_leader)?;
        if ident.store == StoreId(0) {
            ident.store = new_store(&leader).await.inspect_err(|_| link.lost(&leader))?;
        }
        self.have_taken(&leader, *ident).await.inspect_err(|_| link.lost(&leader))
    }

    /// Has whoever leads placement take the store with this directory; its identity then.
    async fn have_taken(&self, leader: &PlacementLeader, ident: StoreIdent) -> Result<StoreIdent, NotTaken> {
        if ident.cluster != 0 && ident.cluster != leader.cluster_id {
            return Err(NotTaken::Refused(NodeError::Joining(format!(
                "the directory belongs to cluster {}, but the nodes at {} belong to cluster {}",
                ident.cluster, leader.address, leader.cluster_id
            ))));
        }
        let store = (self.describe)(ident.store);
        if let Some(elsewhere) = runs_elsewhere(leader, (&ident, 0), &store.address, self.options.tls.as_ref()).await {
            return Err(NotTaken::Refused(NodeError::Joining(is_a_copy(ident.store, &elsewhere))));
        }
        if let Some(other) = occupant(leader, &ident, &store.address, self.options.tls.as_ref()).await {
            let text = format!("store {other} is running at {}; correct --advertise-addr", store.address);
            return Err(NotTaken::Refused(NodeError::Joining(text)));
        }
        let answer = register(leader, store, ident.directory).await;
        refused(answer.map_err(|status| not_yet(leader, &status))?.header)?;
        learn_stores(leader, ident.store, self.book).await;
        Ok(StoreIdent { cluster: leader.cluster_id, ..ident })
    }
}

/// Never 0, and positive as a signed number.
pub(super) fn new_cluster_id() -> u64 {
    rand::random::<u64>() >> 1 | 1
}

fn not_yet(leader: &PlacementLeader, status: &Status) -> NotTaken {
    NotTaken::NotYet(format!("a response from the placement leader at {} ({})", leader.address, status.message()))
}

/// A store id that nobody has.
async fn new_store(leader: &PlacementLeader) -> Result<StoreId, NotTaken> {
    let request = AllocIdRequest { header: Some(leader.header()), count: 1 };
    let answer = timeout(ANSWER_MAX, leader.client().alloc_id(request)).await.unwrap_or_else(|_| Err(late(leader)));
    let answer = answer.map_err(|status| not_yet(leader, &status))?.into_inner();
    refused(answer.header)?;
    Ok(StoreId(answer.id))
}

async fn register(leader: &PlacementLeader, store: Store, directory: u64) -> Result<PutStoreResponse, Status> {
    let mut request = Request::new(PutStoreRequest { header: Some(leader.header()), store: Some(store) });
    request.metadata_mut().insert(DIRECTORY_HEADER, MetadataValue::from(directory));
    Ok(timeout(ANSWER_MAX, leader.client().put_store(request)).await.map_err(|_| late(leader))??.into_inner())
}

fn late(leader: &PlacementLeader) -> Status {
    Status::deadline_exceeded(format!("{} did not respond", leader.address))
}

fn refused(header: Option<ResponseHeader>) -> Result<(), NotTaken> {
    match header.and_then(|header| header.error) {
        None => Ok(()),
        // The second is the error if another store was at this address a moment ago.
        Some(error) if matches!(error.r#type(), ErrorType::NotBootstrapped | ErrorType::Unknown) => {
            Err(NotTaken::NotYet(error.message))
        }
        Some(error) => Err(NotTaken::Refused(NodeError::Joining(errors::plain(&error.message).into_owned()))),
    }
}

/// Where the others are. What cannot be had now comes with the next heartbeat.
async fn learn_stores(leader: &PlacementLeader, me: StoreId, book: &AddressBook) {
    let request = GetAllStoresRequest { header: Some(leader.header()), exclude_tombstone_stores: true };
    let Ok(answer) = leader.client().get_all_stores(request).await else { return };
    for store in answer.into_inner().stores.iter().filter(|store| store.id != me.0) {
        // One that is no address is its own store's to correct.
        let _ = book.set(StoreId(store.id), &store.address);
    }
}
