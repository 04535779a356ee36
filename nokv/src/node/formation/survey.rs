//! Asks the nodes at some addresses who they are.
//! Each survey makes new connections, so that names are resolved again.

use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::nokvpb::{DescribeRequest, NodeDescription};
use nokv_proto::pdpb::GetMembersRequest;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_transport::{Channel, Dialer, Patience};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::Answers;

/// How long one node is waited for.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Asks all addresses at once.
pub(crate) async fn survey(dialer: &Dialer, addresses: impl IntoIterator<Item = String>) -> Answers {
    let asked = join_all(addresses.into_iter().map(|address| async move {
        let answer = timeout(ANSWER_MAX, describe(dialer, &address)).await;
        (address, answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out"))))
    }));
    asked.await.into_iter().collect()
}

async fn describe(dialer: &Dialer, address: &str) -> Result<NodeDescription, Status> {
    let channel = dialer.dial(address, Patience::STORE)?;
    match FormationClient::new(channel.clone()).describe(DescribeRequest::default()).await {
        Err(status) if status.code() == Code::Unimplemented => describe_released(channel, address).await,
        // No node sends this code. It is what becomes of a page.
        Err(status) if status.code() == Code::Internal && std::error::Error::source(&status).is_none() => {
            Err(Status::unavailable("not a gRPC endpoint; is it the status port?"))
        }
        answer => Ok(answer?.into_inner()),
    }
}

/// A node of release 0.3 has no cluster name, and does not answer while it waits.
async fn describe_released(channel: Channel, address: &str) -> Result<NodeDescription, Status> {
    let answer = PdClient::new(channel).get_members(GetMembersRequest::default()).await?.into_inner();
    Ok(NodeDescription {
        address: address.to_owned(),
        cluster_id: answer.header.map_or(0, |header| header.cluster_id),
        stores: sorted_addresses(answer.members.into_iter().flat_map(|member| member.client_urls)),
        ..NodeDescription::default()
    })
}

/// Addresses or URLs as HOST:PORT, each once.
pub(super) fn sorted_addresses(written: impl IntoIterator<Item = String>) -> Vec<String> {
    PlacementLink::new(written).addresses().into_iter().filter(|address| !address.is_empty()).collect()
}
