//! Interface to a cluster's placement, and its implementation over gRPC.
//! Everything else reaches a cluster through its client, so this is all that the simulator replaces.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_client::{Client, Result};
use nokv_proto::nokvpb::metadata_copy_client::MetadataCopyClient;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::{
    AdvanceReplicationRequest, ApplyMetadataRequest, ApplyMetadataResponse, ChangeReplicationRequest,
    GetReplicationRequest, ReadMetadataRequest, ReadMetadataResponse, ReplicationResponse,
};
use nokv_proto::pdpb::SplitAndScatterRegionsRequest;
use nokv_proto::version::Version;

/// Room for all users and keyspaces.
const METADATA_BYTES_MAX: usize = 128 << 20;

/// A call of the service `nokvpb.Replication`.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a box would change a released type")]
pub enum Call {
    /// Reads the record.
    Get,
    /// Replaces it by compare-and-swap.
    Change(ChangeReplicationRequest),
    /// Raises its resolved timestamp.
    Advance(AdvanceReplicationRequest),
}

/// A cluster's placement.
pub trait Control: Send + Sync + 'static {
    /// Makes a call. After a retryable error it is made again, until the deadline of the site's client.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<ReplicationResponse>>;

    /// The cluster version, if it is known. It only lets a start fail before anything is stored.
    fn cluster_version(&self) -> BoxFuture<'_, Option<Version>> {
        Box::pin(std::future::ready(None))
    }

    /// Reads users and keyspaces; by default through the site's `client`.
    fn read_metadata<'a>(
        &'a self,
        client: &'a Client,
        request: ReadMetadataRequest,
    ) -> BoxFuture<'a, Result<ReadMetadataResponse>> {
        Box::pin(client.call_placement("request to placement", move |leader| async move {
            MetadataCopyClient::new(leader.channel())
                .max_decoding_message_size(METADATA_BYTES_MAX)
                .read_metadata(request)
                .await
        }))
    }

    /// Applies the primary's users and keyspaces, likewise.
    fn apply_metadata<'a>(
        &'a self,
        client: &'a Client,
        request: ApplyMetadataRequest,
    ) -> BoxFuture<'a, Result<ApplyMetadataResponse>> {
        Box::pin(client.call_placement("request to placement", move |leader| {
            let request = request.clone();
            async move { MetadataCopyClient::new(leader.channel()).apply_metadata(request).await }
        }))
    }

    /// Splits regions at `bounds`, and spreads them over the stores. It only makes the initial copy faster.
    fn split(&self, _bounds: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

pub(crate) struct GrpcControl(pub(crate) Client);

impl Control for GrpcControl {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<ReplicationResponse>> {
        Box::pin(self.0.call_placement("request to placement", move |leader| {
            let (mut service, call) = (ReplicationClient::new(leader.channel()), call.clone());
            async move {
                match call {
                    Call::Get => service.get_replication(GetReplicationRequest {}).await,
                    Call::Change(request) => service.change_replication(request).await,
                    Call::Advance(request) => service.advance_replication(request).await,
                }
            }
        }))
    }

    fn cluster_version(&self) -> BoxFuture<'_, Option<Version>> {
        Box::pin(async move { self.0.cluster_version().await.ok() })
    }

    fn split(&self, bounds: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        let split = self.0.call_placement("split", move |leader| {
            let (header, split_keys) = (Some(leader.header()), bounds.clone());
            let request = SplitAndScatterRegionsRequest { header, split_keys, ..Default::default() };
            async move { leader.client().split_and_scatter_regions(request).await }
        });
        Box::pin(async move { split.await.map(drop) })
    }
}
