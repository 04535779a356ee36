//! What stores ask each other, over connections that are kept, one for each store: leaders, how far a replica has to
//! have applied to be read (`tikvpb.Tikv/ReadIndex`), and to delete their part of a range (`KvDeleteRange`); and those
//! that may follow, whether they do (`CheckLeader`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errorpb;
use nokv_proto::kvrpcpb::{self, CheckLeaderRequest, CheckLeaderResponse, DeleteRangeRequest, ReadIndexRequest};
use nokv_proto::metapb::Peer;
use nokv_proto::nokvpb::consistency_client::ConsistencyClient;
use nokv_proto::nokvpb::{GetDigestRequest, ReplicaDigest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_raftstore::{RegionError, RequestContext};
use nokv_server::consistency::Replicas;
use nokv_server::executor::{DoomedRange, Leaders};
use nokv_server::resolved_ts_worker::Followers;
use nokv_transport::grpc::say_hello;
use nokv_transport::tls::Tls;
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};
use nokv_transport::{AddressBook, Doorkeeper, Recipient, StoreId};
use parking_lot::Mutex;
use tonic::Request;

/// How long a leader is waited for: a little more than it may wait for its quorum.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The same for the deletion of a range, which reads the records of up to a region.
const DELETION_MAX: Duration = Duration::from_secs(30);

/// The other stores, found in the address book.
pub(super) struct StoreLeaders {
    book: AddressBook,
    doorkeeper: Arc<dyn Doorkeeper>,
    tls: Option<Tls>,
    channels: Mutex<BTreeMap<StoreId, Dialled>>,
}

struct Dialled {
    address: Arc<str>,
    cluster_id: u64,
    channel: UnaryChannel,
}

impl StoreLeaders {
    pub(super) fn new(book: AddressBook, doorkeeper: Arc<dyn Doorkeeper>, tls: Option<Tls>) -> Self {
        Self { book, doorkeeper, tls, channels: Mutex::default() }
    }

    pub(super) fn channel(&self, store: StoreId) -> Option<UnaryChannel> {
        self.channel_to(store, self.book.get(store)?)
    }

    pub(super) fn channel_to(&self, store: StoreId, address: Arc<str>) -> Option<UnaryChannel> {
        let own_cluster = || self.doorkeeper.introduce(store).map_or(0, |hello| hello.cluster_id);
        // The store may have moved, and a new node learns its cluster's id late.
        let is_current = |it: &&Dialled| it.address == address && (it.cluster_id != 0 || own_cluster() == 0);
        let mut channels = self.channels.lock();
        if let Some(known) = channels.get(&store).filter(is_current) {
            return Some(known.channel.clone());
        }
        let recipient = Recipient { cluster_id: own_cluster(), store_id: store.0 };
        let channel = UnaryChannel::to(recipient, &address, ConnectionTimes::default(), self.tls.as_ref()).ok()?;
        channels.insert(store, Dialled { address, cluster_id: recipient.cluster_id, channel: channel.clone() });
        Some(channel)
    }
}

impl StoreLeaders {
    /// A request that says who asks, and whom: another cluster may have the same regions at the same address.
    fn introduced<T>(&self, request: T, to: StoreId) -> Result<Request<T>, String> {
        let mut request = Request::new(request);
        say_hello(&mut request, self.doorkeeper.as_ref(), to)?;
        Ok(request)
    }
}

impl Leaders for StoreLeaders {
    fn read_index<'a>(
        &'a self,
        leader: Peer,
        context: &'a RequestContext,
        version: Timestamp,
    ) -> BoxFuture<'a, Result<u64, RegionError>> {
        Box::pin(async move {
            let unreachable = |why: &str| unreachable(leader, context, why);
            let channel = self.channel(StoreId(leader.store_id)).ok_or_else(|| unreachable("address unknown"))?;
            // So that the leader resolves timestamps from now on.
            let context_to_wire = kvrpcpb::Context { stale_read: context.stale_read, ..to_wire(leader, context) };
            let request =
                ReadIndexRequest { context: Some(context_to_wire), start_ts: version.0, ..Default::default() };
            let request = self.introduced(request, StoreId(leader.store_id)).map_err(|why| unreachable(&why))?;
            let answer = tokio::time::timeout(ANSWER_MAX, TikvClient::new(channel).read_index(request)).await;
            let answer = answer.map_err(|_| unreachable("request timed out"))?;
            let answer = answer.map_err(|status| unreachable(status.message()))?.into_inner();
            match answer.region_error {
                None => Ok(answer.read_index),
                Some(error) => Err(refused(*error, leader, context)),
            }
        })
    }

    fn delete_range<'a>(
        &'a self,
        leader: Peer,
        context: &'a RequestContext,
        range: &'a DoomedRange,
    ) -> BoxFuture<'a, Result<(), RegionError>> {
        Box::pin(async move {
            let unreachable = |why: &str| unreachable(leader, context, why);
            let channel = self.channel(StoreId(leader.store_id)).ok_or_else(|| unreachable("address unknown"))?;
            let user_key = |bound: &[u8]| match bound {
                [] => Ok(Bytes::new()),
                _ => Key::decode_encoded(bound).map(Bytes::from).map_err(|error| unreachable(&error.to_string())),
            };
            let request = DeleteRangeRequest {
                context: Some(to_wire(leader, context)),
                start_key: user_key(&range.lower)?,
                end_key: user_key(&range.upper)?,
                notify_only: false,
            };
            let request = self.introduced(request, StoreId(leader.store_id)).map_err(|why| unreachable(&why))?;
            let answer = tokio::time::timeout(DELETION_MAX, TikvClient::new(channel).kv_delete_range(request)).await;
            let answer = answer.map_err(|_| unreachable("request timed out"))?;
            let answer = answer.map_err(|status| unreachable(status.message()))?.into_inner();
            match answer.region_error {
                Some(error) => Err(refused(*error, leader, context)),
                None if !answer.error.is_empty() => Err(unreachable(&answer.error)),
                None => Ok(()),
            }
        })
    }
}

impl Followers for StoreLeaders {
    fn check_leader(&self, store: StoreId, request: CheckLeaderRequest) -> BoxFuture<'_, Option<CheckLeaderResponse>> {
        Box::pin(async move {
            let mut client = TikvClient::new(self.channel(store)?);
            let request = self.introduced(request, store).ok()?;
            Some(client.check_leader(request).await.ok()?.into_inner())
        })
    }
}

impl Replicas for StoreLeaders {
    fn get_digest(&self, store: StoreId, request: GetDigestRequest) -> BoxFuture<'_, Option<ReplicaDigest>> {
        Box::pin(async move {
            let mut client = ConsistencyClient::new(self.channel(store)?);
            Some(client.get_digest(self.introduced(request, store).ok()?).await.ok()?.into_inner())
        })
    }
}

fn to_wire(leader: Peer, context: &RequestContext) -> kvrpcpb::Context {
    kvrpcpb::Context {
        region_id: context.region_id.0,
        region_epoch: context.epoch,
        peer: Some(leader),
        ..Default::default()
    }
}

fn unreachable(leader: Peer, context: &RequestContext, why: &str) -> RegionError {
    let reason = format!("store {}, which leads region {}: {why}", leader.store_id, context.region_id);
    RegionError::ServerIsBusy { reason, backoff_ms: 100 }
}

/// What the leader's store says, as far as it helps the client: the rest is for it to try again.
fn refused(error: errorpb::Error, leader: Peer, context: &RequestContext) -> RegionError {
    if let Some(moved) = error.epoch_not_match {
        return RegionError::EpochNotMatch { current: moved.current_regions };
    }
    match error.not_leader {
        Some(not_leader) => RegionError::NotLeader { region: context.region_id, leader: not_leader.leader },
        None => unreachable(leader, context, &error.message),
    }
}
