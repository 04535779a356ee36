//! The few calls of etcd without which some clients of PD do not start: who the members are, small values that they
//! keep, and the safe point, which Go clients poll.
//!
//! A client of etcd takes any member's word for any key, so a node that does not lead placement asks the leader.

use bytes::Bytes;
use nokv_access::Right;
use nokv_engine::Engine;
use nokv_placement::state::Command;
use nokv_proto::etcdserverpb::cluster_server::Cluster;
use nokv_proto::etcdserverpb::kv_client::KvClient;
use nokv_proto::etcdserverpb::kv_server::Kv;
use nokv_proto::etcdserverpb::*;
use nokv_proto::mvccpb::KeyValue;
use nokv_proto::pdpb::GetMembersRequest;
use nokv_transport::Channel;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::global_config::ROOT;
use crate::placement::http::through_leader::{ANSWER_WAIT_MAX, PASSED_ON};
use crate::placement::{Placement, PlacementError};
use crate::service::{RequestScope, ScopeSource};

/// The key of the safe point, in decimal digits. For a keyspace, the prefix and its id come first.
const SAFE_POINT_KEY: &[u8] = b"/tidb/store/gcworker/saved_safe_point";
const KEYSPACE_PREFIX: &[u8] = b"/keyspaces/tidb/";
/// The key under which placement keeps the external timestamp.
const EXTERNAL_TIMESTAMP: &[u8] = b"external_timestamp";

/// Placement as clients of etcd see it.
#[derive(Clone, Debug)]
pub struct EtcdService<E: Engine>(Placement<E>, ScopeSource);

impl<E: Engine> EtcdService<E> {
    /// Serves this placement. Requests that are passed to it directly are unrestricted.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement, ScopeSource::Owner)
    }

    /// The same on a node's port, where a request that was not admitted is refused.
    pub(crate) fn behind_admission(self) -> Self {
        Self(self.0, ScopeSource::Admission)
    }

    fn etcd_header(&self) -> Option<ResponseHeader> {
        let (_, leader) = self.0.members();
        Some(ResponseHeader {
            cluster_id: self.0.cluster_id(),
            member_id: leader.map_or(0, |leader| leader.0),
            revision: 1,
            raft_term: 1,
        })
    }

    /// Has the leader answer where this node does not lead; `None` if it does, or if another node took it for the
    /// leader.
    async fn through_leader<T, A, F>(
        &self,
        request: &Request<T>,
        ask: impl FnOnce(KvClient<Channel>, Request<T>) -> F,
    ) -> Option<Result<Response<A>, Status>>
    where
        T: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        if self.0.look(|_| ()).is_ok() || request.metadata().contains_key(PASSED_ON) {
            return None;
        }
        let link = self.0.link();
        let leader = match link.leader().await {
            Ok(leader) => leader,
            Err(status) => return Some(Err(status)),
        };
        let mut passed_on = Request::new(request.get_ref().clone());
        passed_on.metadata_mut().insert(PASSED_ON, MetadataValue::from(self.0.inner.store.id));
        Some(link.attempt(&leader, ANSWER_WAIT_MAX, ask(KvClient::new(leader.channel()), passed_on)).await)
    }
}

/// Global configuration needs the right that its own calls need.
fn check_global(scope: &RequestScope, call: &str, key: &[u8], right: Right) -> Result<(), Status> {
    if key.starts_with(nokv_placement::state::LOG_BACKUP_KEYS) {
        return Err(Status::invalid_argument("the key is reserved for the log backup"));
    }
    if !key.starts_with(ROOT.as_bytes()) && key != ROOT.trim_end_matches('/').as_bytes() {
        return Ok(());
    }
    scope.check_right(call, right)
}

/// Whether Go clients look for the safe point under this key: the cluster's, or that of a keyspace.
fn is_safe_point_key(key: &[u8]) -> bool {
    let Some(prefix) = key.strip_suffix(SAFE_POINT_KEY) else { return false };
    let is_number = |id: &[u8]| !id.is_empty() && id.iter().all(u8::is_ascii_digit);
    prefix.is_empty() || prefix.strip_prefix(KEYSPACE_PREFIX).is_some_and(is_number)
}

/// The value of a safe point key: the cluster's safe point, unless a client has saved a later one.
fn safe_point_value(saved: Option<Bytes>, safe_point: u64) -> Option<Bytes> {
    let number = saved.as_ref().and_then(|saved| std::str::from_utf8(saved).ok()?.parse().ok());
    if number.unwrap_or(0_u64) >= safe_point { saved } else { Some(safe_point.to_string().into()) }
}

#[tonic::async_trait]
impl<E: Engine> Cluster for EtcdService<E> {
    async fn member_list(&self, _: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        let response = self.0.get_members(GetMembersRequest::default()).await?;
        let member = |member: nokv_proto::pdpb::Member| Member {
            id: member.member_id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: false,
        };
        let members = response.members.into_iter().map(member).collect();
        Ok(Response::new(MemberListResponse { header: self.etcd_header(), members }))
    }
}

#[tonic::async_trait]
impl<E: Engine> Kv for EtcdService<E> {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        check_global(&self.1.scope_of(&request)?, "etcdserverpb.KV/Range", &request.get_ref().key, Right::Monitor)?;
        let ask = |mut leader: KvClient<_>, request| async move { leader.range(request).await };
        if let Some(answer) = self.through_leader(&request, ask).await {
            return answer;
        }
        let RangeRequest { key, range_end, .. } = request.into_inner();
        if !range_end.is_empty() {
            return Err(Status::unimplemented("key ranges are not supported; request a single key"));
        }
        let (mut found, safe_point) =
            self.0.look(|leader| (leader.state.value(&key).cloned(), leader.state.safe_point()))?;
        if is_safe_point_key(&key) {
            self.0.note_safe_point_poll();
            found = safe_point_value(found, safe_point);
        }
        let kvs: Vec<_> =
            found.into_iter().map(|value| KeyValue { key: key.clone(), value, ..Default::default() }).collect();
        let count = i64::try_from(kvs.len()).unwrap_or(i64::MAX);
        Ok(Response::new(RangeResponse { header: self.etcd_header(), kvs, more: false, count }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        check_global(&self.1.scope_of(&request)?, "etcdserverpb.KV/Put", &request.get_ref().key, Right::Admin)?;
        if request.get_ref().key == EXTERNAL_TIMESTAMP {
            return Err(Status::invalid_argument("the key external_timestamp is reserved; use SetExternalTimestamp"));
        }
        let ask = |mut leader: KvClient<_>, request| async move { leader.put(request).await };
        if let Some(answer) = self.through_leader(&request, ask).await {
            return answer;
        }
        let PutRequest { key, value, .. } = request.into_inner();
        let changes = vec![(key, Some(value))];
        self.0.decide(Command::ChangeValues { changes }).await.map_err(|error: PlacementError| Status::from(error))?;
        Ok(Response::new(PutResponse { header: self.etcd_header(), prev_kv: None }))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("delete_range is not supported"))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Err(Status::unimplemented("txn is not supported"))
    }
}
