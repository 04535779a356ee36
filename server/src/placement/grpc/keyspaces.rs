//! `keyspacepb.Keyspace`: the keyspaces that clients of API V2 open by name. A keyspace has regions of its own before a
//! client gets it, if that takes no longer than clients wait; else the patrol sees to it while the client works.
//!
//! Its state is for clients, as with PD and TiKV: the stores serve the keys of a disabled one like any others.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_placement::schedule::is_parted;
use nokv_placement::state::{Command, KeyspaceRef, Refusal, Reply, State};
use nokv_proto::keyspacepb::keyspace_server::Keyspace;
use nokv_proto::keyspacepb::*;
use nokv_proto::pdpb::RequestHeader;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::heartbeats::Answers;
use super::watch::watch;
use super::wire::{header, refusal};
use crate::placement::{Placement, PlacementError};

/// How long a client waits for a keyspace's regions: tikv-client gives a call up after two seconds.
const REGIONS_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often it is looked.
const LOOK: Duration = Duration::from_millis(20);

/// Keyspaces, as clients of PD see them.
#[derive(Clone, Debug)]
pub struct KeyspaceService<E: Engine>(Placement<E>);

impl<E: Engine> KeyspaceService<E> {
    /// Serves this placement.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement)
    }

    async fn load(
        &self,
        claims: Option<&RequestHeader>,
        keyspace: KeyspaceRef,
    ) -> Result<LoadKeyspaceResponse, Status> {
        let cluster_id = self.0.check_cluster(claims)?;
        let Some(found) = self.0.look(|leader| leader.state.keyspace(&keyspace).cloned())? else {
            let header = Some(refusal(cluster_id, &Refusal::KeyspaceNotFound(keyspace)));
            return Ok(LoadKeyspaceResponse { header, keyspace: None });
        };
        if found.state() == KeyspaceState::Enabled {
            self.0.part_keyspace(found.id()).await?;
        }
        Ok(LoadKeyspaceResponse { header: Some(header(cluster_id)), keyspace: Some(found) })
    }
}

impl<E: Engine> Placement<E> {
    /// Has regions split where a keyspace begins and ends, and waits for it, but not for ever.
    async fn part_keyspace(&self, id: u32) -> Result<(), PlacementError> {
        let deadline = Instant::now() + REGIONS_WAIT_MAX;
        loop {
            let now_ms = self.now_ms();
            let steps = self.look(|leader| {
                let is_parted = is_parted(&leader.state, id);
                let steps = (!is_parted).then(|| leader.scheduler.part_keyspace(&leader.state, id, now_ms));
                steps.map(|steps| leader.responses(steps))
            })?;
            let Some(steps) = steps else { return Ok(()) };
            self.push(steps);
            if Instant::now() + LOOK >= deadline {
                return Ok(());
            }
            sleep(LOOK).await;
        }
    }

    /// Creates a keyspace, with regions of its own.
    pub(crate) async fn create_keyspace(
        &self,
        name: String,
        config: BTreeMap<String, String>,
    ) -> Result<KeyspaceMeta, PlacementError> {
        let keyspace = self.decide_keyspace(Command::CreateKeyspace { name, config }).await?;
        // It is there, whatever becomes of its regions: another leader sees to them.
        let _ = self.part_keyspace(keyspace.id()).await;
        Ok(keyspace)
    }

    /// Decides a command that is answered by a keyspace.
    pub(crate) async fn decide_keyspace(&self, command: Command) -> Result<KeyspaceMeta, PlacementError> {
        match self.decide(command).await? {
            Reply::Keyspace(keyspace) => Ok(keyspace),
            _ => Err(Refusal::Wrong("unexpected reply to a keyspace request").into()),
        }
    }
}

#[tonic::async_trait]
impl<E: Engine> Keyspace for KeyspaceService<E> {
    type WatchKeyspacesStream = Answers<WatchKeyspacesResponse>;

    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Result<Response<LoadKeyspaceResponse>, Status> {
        let LoadKeyspaceRequest { header, name } = request.into_inner();
        self.load(header.as_ref(), KeyspaceRef::Name(name)).await.map(Response::new)
    }

    async fn load_keyspace_by_id(
        &self,
        request: Request<LoadKeyspaceByIdRequest>,
    ) -> Result<Response<LoadKeyspaceResponse>, Status> {
        let LoadKeyspaceByIdRequest { header, id } = request.into_inner();
        self.load(header.as_ref(), KeyspaceRef::Id(id.unwrap_or_default())).await.map(Response::new)
    }

    async fn lookup_keyspace(
        &self,
        _: Request<LookupKeyspaceRequest>,
    ) -> Result<Response<LookupKeyspaceResponse>, Status> {
        Err(Status::unimplemented("lookup_keyspace is not supported: keyspaces have no namespaces"))
    }

    async fn watch_keyspaces(
        &self,
        request: Request<WatchKeyspacesRequest>,
    ) -> Result<Response<Self::WatchKeyspacesStream>, Status> {
        let cluster_id = self.0.check_cluster(request.into_inner().header.as_ref())?;
        let all = |state: &State| state.keyspaces_from(0).map(|it| (it.id(), it.clone())).collect();
        let changed = watch(self.0.clone(), all, move |changes, _| WatchKeyspacesResponse {
            header: Some(header(cluster_id)),
            keyspaces: changes.into_iter().filter_map(|(_, keyspace)| keyspace).collect(),
        });
        Ok(Response::new(changed))
    }

    async fn update_keyspace_state(
        &self,
        request: Request<UpdateKeyspaceStateRequest>,
    ) -> Result<Response<UpdateKeyspaceStateResponse>, Status> {
        let request = request.into_inner();
        let cluster_id = self.0.check_cluster(request.header.as_ref())?;
        let state = KeyspaceState::try_from(request.state)
            .map_err(|_| Status::invalid_argument(format!("invalid keyspace state {}", request.state)))?;
        let command = Command::SetKeyspaceState { keyspace: KeyspaceRef::Id(request.id.unwrap_or_default()), state };
        let (header, keyspace) = match self.0.decide_keyspace(command).await {
            Ok(keyspace) => (header(cluster_id), Some(keyspace)),
            Err(PlacementError::Refused(why)) => (refusal(cluster_id, &why), None),
            Err(error) => return Err(error.into()),
        };
        Ok(Response::new(UpdateKeyspaceStateResponse { header: Some(header), keyspace }))
    }

    async fn get_all_keyspaces(
        &self,
        request: Request<GetAllKeyspacesRequest>,
    ) -> Result<Response<GetAllKeyspacesResponse>, Status> {
        let GetAllKeyspacesRequest { header: claims, start_id, limit } = request.into_inner();
        let cluster_id = self.0.check_cluster(claims.as_ref())?;
        let keyspaces = self.0.keyspaces(start_id.unwrap_or_default(), limit)?;
        Ok(Response::new(GetAllKeyspacesResponse { header: Some(header(cluster_id)), keyspaces }))
    }
}

impl<E: Engine> Placement<E> {
    /// Keyspaces from an id on; a limit of 0 = all.
    pub(crate) fn keyspaces(&self, first: u32, limit: u32) -> Result<Vec<KeyspaceMeta>, PlacementError> {
        let limit = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
        self.look(|leader| leader.state.keyspaces_from(first).take(limit).cloned().collect())
    }
}
