//! The calls about the cluster, its stores, ids and safe points. Each looks at the state, or has a command decided.
//! A request that names another cluster is refused before anything else.

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_placement::members::MEMBERS_MIN;
use nokv_placement::state::{Command, Refusal, Reply, StoreRecord};
use nokv_proto::metapb::{Cluster, Store, StoreState};
use nokv_proto::pdpb::*;
use nokv_raftstore::StoreId;
use nokv_transport::tls::TlsMode;
use tonic::{Request, Status};

use super::wire::{header, refusal, refusal_in_header, refused};
use crate::placement::Placement;
use crate::placement::problems::recovery_problem;
use crate::service::RequestScope;
use crate::store_settings::requester;

/// What a request's header says, if there is one.
pub(crate) fn claimed(header: Option<&RequestHeader>) -> u64 {
    header.map_or(0, |header| header.cluster_id)
}

impl<E: Engine> Placement<E> {
    /// Refuses a request of another cluster. Requests that name none are from clients that do not know it yet.
    pub(crate) fn check_cluster(&self, header: Option<&RequestHeader>) -> Result<u64, Status> {
        let (ours, theirs) = (self.cluster_id(), claimed(header));
        if ours == 0 {
            return Err(Status::unavailable("the cluster is not initialized yet; not leader of placement"));
        }
        if theirs != 0 && theirs != ours {
            crate::response_memory::current().iter().for_each(|connection| connection.close_as_misdirected());
            return Err(Status::failed_precondition(Refusal::OtherCluster { ours, theirs }.to_string()));
        }
        Ok(ours)
    }

    /// Decides a command for a call that is answered by nothing but a header.
    pub(crate) async fn answered_header(
        &self,
        claims: Option<&RequestHeader>,
        command: Command,
    ) -> Result<ResponseHeader, Status> {
        let cluster_id = self.check_cluster(claims)?;
        Ok(self.answer(cluster_id, command).await?.err().unwrap_or_else(|| header(cluster_id)))
    }

    /// Decides a command for a call whose refusals stand in the header.
    pub(crate) async fn answer(
        &self,
        cluster_id: u64,
        command: Command,
    ) -> Result<Result<Reply, ResponseHeader>, Status> {
        refusal_in_header(cluster_id, self.decide(command).await)
    }

    /// Refuses while placement's raft loop is stalled here: this node cannot know whether it still leads, and its
    /// callers must look for the leader elsewhere.
    pub(crate) fn check_not_stalled(&self) -> Result<(), Status> {
        let Some(stalled_for) = self.inner.stall.stalled_for() else { return Ok(()) };
        let (store, seconds) = (self.raftstore().store_id(), stalled_for.as_secs());
        Err(Status::unavailable(format!("store {store} has been stalled for {seconds} s; not leader of placement")))
    }

    /// The nodes at which clients find placement's leader: the voters first, then those that are about to vote.
    pub(crate) async fn get_members(&self, _: GetMembersRequest) -> Result<GetMembersResponse, Status> {
        let mut response = self.get_voters()?;
        let listed: Vec<StoreId> = response.members.iter().map(|member| StoreId(member.member_id)).collect();
        let mut future = self.future_members(&listed);
        let me = StoreId(self.inner.store.id);
        if listed.len() + future.len() < MEMBERS_MIN && !listed.contains(&me) && future.iter().all(|it| it.0 != me) {
            future.push((me, self.inner.store.address.clone()));
        }
        response.members.extend(future.iter().map(|(store, address)| self.member(*store, address)));
        Ok(response)
    }

    /// The members that vote. A node that is no member repeats the last list that it was given, unless it led then.
    pub(crate) fn get_voters(&self) -> Result<GetMembersResponse, Status> {
        self.check_not_stalled()?;
        let cluster_id = self.cluster_id();
        let (members, leader) = self.members();
        if members.is_empty()
            && let Some(response) = self.inner.link.last_members()
        {
            // This node is no member: what its reporter heard. It asks nobody, or two such might ask in circles.
            if response.leader.as_ref().is_none_or(|leader| leader.member_id != self.inner.store.id) {
                return Ok(response);
            }
            nokv_engine::coverage::hit(crate::placement::coverage::FORMER_LEADER_IS_ASKED);
        }
        if cluster_id == 0 || leader.is_none() {
            return Err(Status::unavailable("placement has no leader at the moment"));
        }
        let member = |store: &StoreId| Some(self.member(*store, &self.address(*store)?));
        let leader = leader.as_ref().and_then(member);
        Ok(GetMembersResponse {
            header: Some(header(cluster_id)),
            members: members.iter().filter_map(member).collect(),
            etcd_leader: leader.clone(),
            leader,
            nokv_recovery_number: self.recovery_number()?,
            ..GetMembersResponse::default()
        })
    }

    fn member(&self, store: StoreId, address: &str) -> Member {
        // PD's Go client takes the URL whose scheme is its own; others take the first, and older ones of NoKV know no
        // `https` there.
        let schemes: &[&str] = match self.inner.link.tls().map(|tls| tls.mode()) {
            None => &["http"],
            Some(TlsMode::Accept) => &["http", "https"],
            Some(TlsMode::Require) => &["https"],
        };
        let urls: Vec<String> = schemes.iter().map(|scheme| format!("{scheme}://{address}")).collect();
        let (name, peer_urls) = (format!("store-{store}"), urls.clone());
        Member { name, member_id: store.0, peer_urls, client_urls: urls, ..Member::default() }
    }

    pub(crate) async fn get_cluster_info(&self, _: GetClusterInfoRequest) -> Result<GetClusterInfoResponse, Status> {
        let cluster_id = self.check_cluster(None)?;
        Ok(GetClusterInfoResponse {
            header: Some(header(cluster_id)),
            service_modes: vec![ServiceMode::PdSvcMode.into()],
            tso_urls: Vec::new(),
        })
    }

    pub(crate) async fn get_min_ts(&self, request: GetMinTsRequest) -> Result<GetMinTsResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let first = self.timestamps(1).await?;
        Ok(GetMinTsResponse { header: Some(header(cluster_id)), timestamp: Some(last_of(first, 1)) })
    }

    pub(crate) async fn bootstrap(&self, request: BootstrapRequest) -> Result<BootstrapResponse, Status> {
        let command = Command::Bootstrap { store: request.store.unwrap_or_default(), region: request.region };
        let header = Some(self.answered_header(request.header.as_ref(), command).await?);
        Ok(BootstrapResponse { header, ..BootstrapResponse::default() })
    }

    pub(crate) async fn is_bootstrapped(
        &self,
        request: IsBootstrappedRequest,
    ) -> Result<IsBootstrappedResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let bootstrapped = self.look(|leader| leader.state.is_bootstrapped())?;
        Ok(IsBootstrappedResponse { header: Some(header(cluster_id)), bootstrapped })
    }

    pub(crate) async fn alloc_id(&self, request: AllocIdRequest) -> Result<AllocIdResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let count = request.count.max(1);
        if let Ok(Some(why)) = self.look(|leader| recovery_problem(&leader.state).map(|it| it.text())) {
            let header = Some(refused(cluster_id, ErrorType::Unknown, why));
            return Ok(AllocIdResponse { header, ..AllocIdResponse::default() });
        }
        Ok(match self.answer(cluster_id, Command::AllocateIds { count }).await? {
            Ok(Reply::Ids { first, count }) => AllocIdResponse {
                header: Some(header(cluster_id)),
                // As PD has it: the last of the batch.
                id: first + u64::from(count) - 1,
                count,
            },
            Ok(_) => return Err(Status::internal("unexpected reply to an id allocation")),
            Err(refused) => AllocIdResponse { header: Some(refused), ..AllocIdResponse::default() },
        })
    }

    pub(crate) async fn get_store(&self, request: GetStoreRequest) -> Result<GetStoreResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let id = StoreId(request.store_id);
        let found = self.look(|leader| {
            let record = leader.state.store(id)?;
            let last = leader.scheduler.last_word(id, self.now_ms());
            Some((self.described(record, last.map(|(_, age_ms)| age_ms)), last.map(|(report, _)| report)))
        })?;
        let Some((store, report)) = found else {
            let why = Refusal::StoreNotFound(id);
            return Ok(GetStoreResponse { header: Some(refusal(cluster_id, &why)), ..GetStoreResponse::default() });
        };
        let stats = report.map(|report| StoreStats {
            store_id: id.0,
            capacity: report.capacity_bytes,
            available: report.available_bytes,
            region_count: u32::try_from(report.peers).unwrap_or(u32::MAX),
            ..StoreStats::default()
        });
        Ok(GetStoreResponse { header: Some(header(cluster_id)), store: Some(store), stats })
    }

    /// A store with when it was heard of last, in nanoseconds since 1970.
    fn described(&self, record: &StoreRecord, age_ms: Option<u64>) -> Store {
        let heard_ms = age_ms.map_or(0, |age_ms| self.now_ms().saturating_sub(age_ms));
        Store { last_heartbeat: i64::try_from(heard_ms).unwrap_or(0).saturating_mul(1_000_000), ..record.store.clone() }
    }

    pub(crate) async fn get_all_stores(&self, request: GetAllStoresRequest) -> Result<GetAllStoresResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let stores = self.look(|leader| {
            let wanted =
                |record: &&StoreRecord| !request.exclude_tombstone_stores || record.state() != StoreState::Tombstone;
            let age_ms = |id| leader.scheduler.last_word(id, self.now_ms()).map(|(_, age_ms)| age_ms);
            let described = |record: &StoreRecord| self.described(record, age_ms(record.id()));
            leader.state.stores().filter(wanted).map(described).collect()
        })?;
        Ok(GetAllStoresResponse { header: Some(header(cluster_id)), stores })
    }

    /// `directory` is the number that the store's directory keeps; 0 = it has none.
    pub(crate) async fn put_store(&self, request: PutStoreRequest, directory: u64) -> Result<PutStoreResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let store = request.store.unwrap_or_default();
        // The command checks this too, but its refusal does not have the cluster version.
        if let Err(incompatible) = self.look(|leader| leader.state.admit(&store))? {
            let header = Some(refused(cluster_id, ErrorType::IncompatibleVersion, incompatible.to_string()));
            return Ok(PutStoreResponse { header, ..PutStoreResponse::default() });
        }
        let now_ms = self.now_ms();
        let replaced = self.look(|leader| leader.replaced_by(&store, now_ms))?;
        let command = match replaced {
            replaced if replaced.is_empty() => Command::PutStore { store, directory },
            replaced => Command::ReplaceStores { replaced, store, directory },
        };
        let header = Some(self.answered_header(request.header.as_ref(), command).await?);
        Ok(PutStoreResponse { header, ..PutStoreResponse::default() })
    }

    pub(crate) async fn get_cluster_config(
        &self,
        request: GetClusterConfigRequest,
    ) -> Result<GetClusterConfigResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let max_peer_count = self.look(|leader| leader.state.settings().replicas)?;
        let cluster = Some(Cluster { id: cluster_id, max_peer_count });
        Ok(GetClusterConfigResponse { header: Some(header(cluster_id)), cluster })
    }

    pub(crate) async fn put_cluster_config(
        &self,
        request: Request<PutClusterConfigRequest>,
    ) -> Result<PutClusterConfigResponse, Status> {
        let cluster_id = self.check_cluster(request.get_ref().header.as_ref())?;
        let cluster = request.get_ref().cluster.unwrap_or_default();
        if cluster.id != 0 && cluster.id != cluster_id {
            let why = Refusal::OtherCluster { ours: cluster_id, theirs: cluster.id };
            return Ok(PutClusterConfigResponse {
                header: Some(refused(cluster_id, ErrorType::InvalidValue, why.to_string())),
            });
        }
        let user = requester(self.caller_of(&request)?, &request);
        let header = match self.set_setting("replicas".to_owned(), cluster.max_peer_count.to_string(), user).await? {
            Ok(_) => header(cluster_id),
            Err(invalid) => refused(cluster_id, ErrorType::InvalidValue, invalid.to_string()),
        };
        Ok(PutClusterConfigResponse { header: Some(header) })
    }

    pub(crate) async fn get_gc_safe_point(
        &self,
        request: GetGcSafePointRequest,
    ) -> Result<GetGcSafePointResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let safe_point = self.look(|leader| leader.state.safe_point())?;
        Ok(GetGcSafePointResponse { header: Some(header(cluster_id)), safe_point })
    }

    pub(crate) async fn update_gc_safe_point(
        &self,
        request: UpdateGcSafePointRequest,
    ) -> Result<UpdateGcSafePointResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let new_safe_point = self.raise_safe_point(request.safe_point).await?;
        Ok(UpdateGcSafePointResponse { header: Some(header(cluster_id)), new_safe_point })
    }

    pub(crate) async fn update_service_gc_safe_point(
        &self,
        scope: &RequestScope,
        request: UpdateServiceGcSafePointRequest,
    ) -> Result<UpdateServiceGcSafePointResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let (holder, _guard) = self.holder_of(scope, &request).await?;
        let command = Command::HoldSafePoint { holder, safe_point: request.safe_point, ttl_s: request.ttl };
        Ok(match self.answer(cluster_id, command).await? {
            Ok(Reply::Holder(least)) => UpdateServiceGcSafePointResponse {
                header: Some(header(cluster_id)),
                service_id: Bytes::from(least.holder),
                ttl: least.ttl_s,
                min_safe_point: least.safe_point,
            },
            Ok(_) => return Err(Status::internal("unexpected reply to a service safe point update")),
            Err(refused) => UpdateServiceGcSafePointResponse { header: Some(refused), ..Default::default() },
        })
    }
}

/// A batch of timestamps as the wire has it: the largest of them.
pub(crate) fn last_of(first: u64, count: u32) -> Timestamp {
    let last = first + u64::from(count.max(1)) - 1;
    let (physical, logical) = (last >> nokv_placement::clock::LOGICAL_BITS, last & LOGICAL_MASK);
    Timestamp {
        physical: i64::try_from(physical).unwrap_or(i64::MAX),
        logical: i64::try_from(logical).unwrap_or(i64::MAX),
        suffix_bits: 0,
    }
}

const LOGICAL_MASK: u64 = (1 << nokv_placement::clock::LOGICAL_BITS) - 1;
