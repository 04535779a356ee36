//! Asks nodes for placement's members and leader.
//! Each question has a connection of its own, so that names are resolved again.

use std::collections::BTreeSet;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::nokvpb::DescribeRequest;
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use nokv_transport::{Channel, Dialer, Recipient};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{Expected, PATIENCE, PlacementLink, QUESTION_MAX, leader_url};
use crate::rpc::foreign_text::is_not_grpc;
use crate::rpc::grpc::status_text;

/// The response of a node that knows a leader.
pub(super) struct Answer<'a> {
    pub(super) address: &'a str,
    pub(super) cluster_id: u64,
    /// True if it names `address` as the leader's.
    pub(super) leads: bool,
    pub(super) members: GetMembersResponse,
}

/// Asks every address for the members. A node that reports itself as the leader counts at once, a report about another
/// only if there is no such node: it may not have heard yet of an election.
pub(super) async fn ask_all(
    addresses: &BTreeSet<String>,
    expected: Expected,
    dialer: &Dialer,
) -> Result<GetMembersResponse, Status> {
    let mut answers: FuturesUnordered<_> = addresses.iter().map(|it| ask_one(it, expected, None, dialer)).collect();
    let (mut failed, mut hearsay) = (None, None);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) if answer.leads => return Ok(answer.members),
            Ok(answer) => hearsay = Some(answer.members),
            Err(status) => failed = Some(most_telling(failed, status)),
        }
    }
    hearsay.ok_or_else(|| failed.unwrap_or_else(no_address))
}

pub(super) fn no_address() -> Status {
    Status::unavailable("no node of the cluster is known")
}

/// A rejection of this client says more than a node that is down.
pub(super) fn most_telling(earlier: Option<Status>, later: Status) -> Status {
    earlier.filter(PlacementLink::is_refused).unwrap_or(later)
}

/// Asks one node, whose cluster must have `name` if there is one. An error names the address.
pub(super) async fn ask_one<'a>(
    address: &'a str,
    expected: Expected,
    name: Option<&str>,
    dialer: &Dialer,
) -> Result<Answer<'a>, Status> {
    let asking = async {
        let channel = dialer.dial(address, PATIENCE)?;
        let members = get_members(channel.clone(), expected.cluster_id).await?;
        if let Some(name) = name {
            check_name(channel, name).await?;
        }
        Ok(members)
    };
    let late = |_| Err(Status::deadline_exceeded("request timed out"));
    let members = timeout(QUESTION_MAX, asking).await.unwrap_or_else(late);
    let members =
        members.map_err(|status| Status::new(status.code(), format!("{address}: {}", status_text(&status))))?;
    let no_leader = || Status::unavailable(format!("{address}: placement has no leader at the moment"));
    let (leader, cluster_id) = leader_url(&members).ok_or_else(no_leader)?;
    expected.check(address, cluster_id, &members)?;
    Ok(Answer { address, cluster_id, leads: leader == address, members })
}

async fn get_members(channel: Channel, cluster_id: u64) -> Result<GetMembersResponse, Status> {
    let ask =
        |channel| async move { PdClient::<Channel>::new(channel).get_members(GetMembersRequest::default()).await };
    let answer = match ask(channel.clone()).await {
        // Only the own cluster can reject this client. The first question names none, to learn who else is there.
        Err(status) if cluster_id != 0 && matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
            ask(channel.to(Recipient::in_cluster(cluster_id))).await
        }
        answer => answer,
    };
    answer.map(tonic::Response::into_inner).map_err(or_no_grpc)
}

async fn check_name(channel: Channel, name: &str) -> Result<(), Status> {
    let theirs = match FormationClient::new(channel).describe(DescribeRequest::default()).await {
        Err(status) if status.code() == Code::Unimplemented => String::new(),
        described => described?.into_inner().cluster_name,
    };
    compare_names(&theirs, name)
}

pub(super) fn compare_names(theirs: &str, name: &str) -> Result<(), Status> {
    if theirs == name {
        return Ok(());
    }
    Err(Status::unavailable(format!("the node's --cluster-name is {theirs:?}, not {name:?}")))
}

/// What answers with a page, as the status port does, has no gRPC status to give.
fn or_no_grpc(status: Status) -> Status {
    if !is_not_grpc(status.message()) {
        return status;
    }
    Status::failed_precondition("not a gRPC endpoint; is it the status port?")
}
