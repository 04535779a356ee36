//! Headers, errors and operator steps in the wire's words. Clients insist on a cluster id that is not 0 in every
//! header.
//! Pure: from what was decided to what is sent.

use nokv_placement::regions::{DownPeer, Flow, RegionInfo, Report};
use nokv_placement::schedule::{NextStep, OperatorStep};
use nokv_placement::state::Refusal;
use nokv_proto::eraftpb::ConfChangeType;
use nokv_proto::metapb::{Peer, PeerRole, Region};
use nokv_proto::nokvpb::PlacementChangeResponse;
use nokv_proto::pdpb::{
    self, ChangePeer, ChangePeerV2, CheckPolicy, Error, ErrorType, Merge, RegionHeartbeatRequest,
    RegionHeartbeatResponse, ResponseHeader, SplitRegion, TransferLeader,
};
use nokv_raftstore::{PeerId, StoreId};
use tonic::Status;

use crate::placement::PlacementError;

/// The header of an answer.
pub(crate) fn header(cluster_id: u64) -> ResponseHeader {
    ResponseHeader { cluster_id, error: None }
}

/// The header of an answer that the state refuses.
pub(crate) fn refused(cluster_id: u64, kind: ErrorType, message: impl Into<String>) -> ResponseHeader {
    ResponseHeader { cluster_id, error: Some(Error { r#type: kind.into(), message: message.into() }) }
}

/// A refusal as the header of a response, where clients look for it; every other error as a status.
pub(crate) fn refusal_in_header<T>(
    cluster_id: u64,
    outcome: Result<T, PlacementError>,
) -> Result<Result<T, ResponseHeader>, Status> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(PlacementError::Refused(why)) => Ok(Err(refusal(cluster_id, &why))),
        Err(error) => Err(error.into()),
    }
}

/// A refusal, as a header has it.
pub(crate) fn refusal(cluster_id: u64, refusal: &Refusal) -> ResponseHeader {
    let kind = match refusal {
        Refusal::NotInitialized | Refusal::NotBootstrapped => ErrorType::NotBootstrapped,
        Refusal::AlreadyBootstrapped => ErrorType::AlreadyBootstrapped,
        Refusal::StoreTombstone(_) => ErrorType::StoreTombstone,
        Refusal::Version { .. } => ErrorType::IncompatibleVersion,
        Refusal::SnapshotExists(_) | Refusal::OtherDirectory(_) | Refusal::KeyspaceExists(_) => {
            ErrorType::DuplicatedEntry
        }
        Refusal::StoreNotFound(_) | Refusal::SnapshotNotFound(_) | Refusal::KeyspaceNotFound(_) => {
            ErrorType::EntryNotFound
        }
        Refusal::Wrong(_) => ErrorType::InvalidValue,
        _ => ErrorType::Unknown,
    };
    let text = match refusal {
        // PD's very words: client-go looks for them, and gives the store up at once.
        Refusal::StoreNotFound(store) => format!("invalid store ID {store}, not found"),
        _ => refusal.wire_text(),
    };
    refused(cluster_id, kind, text)
}

/// A refusal as the response of `nokvpb.Placement`.
pub(crate) fn change_refused(refusal: &Refusal) -> PlacementChangeResponse {
    PlacementChangeResponse { refused: refusal.wire_text(), code: refusal.code().to_string() }
}

/// A region's heartbeat, as the state takes it.
pub(crate) fn report(request: RegionHeartbeatRequest) -> Report {
    let peer = |stats: &pdpb::PeerStats| {
        stats.peer.map(|peer| DownPeer { peer: PeerId(peer.id), seconds: stats.down_seconds })
    };
    Report {
        region: request.region.unwrap_or_default().into(),
        leader: request.leader,
        term: request.term,
        pending: request.pending_peers.iter().map(|peer| PeerId(peer.id)).collect(),
        down: request.down_peers.iter().filter_map(peer).collect(),
        size_bytes: request.approximate_size,
        keys: request.approximate_keys,
        flow: flow(
            request.interval,
            [request.bytes_written, request.keys_written, request.bytes_read, request.keys_read],
        ),
    }
}

/// The rates of a heartbeat that has counted these bytes written, records written, bytes read and lookups.
pub(super) fn flow(interval: Option<pdpb::TimeInterval>, counts: [u64; 4]) -> Flow {
    let seconds = interval.map_or(1, |it| it.end_timestamp.saturating_sub(it.start_timestamp)).max(1);
    let [write_bytes, records, read_bytes, lookups] = counts.map(|count| count / seconds);
    Flow { write_bytes, records, read_bytes, lookups }
}

/// An operator step as the response to a region heartbeat. A promotion demotes `demoted` in the same joint change.
pub(crate) fn next_step(cluster_id: u64, next: NextStep, demoted: Option<Peer>) -> RegionHeartbeatResponse {
    let mut answer = RegionHeartbeatResponse {
        header: Some(header(cluster_id)),
        region_id: next.region.0,
        region_epoch: Some(next.epoch),
        target_peer: Some(next.leader),
        nokv_reason: next.reason,
        ..RegionHeartbeatResponse::default()
    };
    let change = |peer: Peer, kind: ConfChangeType| Some(ChangePeer { peer: Some(peer), change_type: kind.into() });
    match next.step {
        OperatorStep::AddLearner(peer) => answer.change_peer = change(peer, ConfChangeType::AddLearnerNode),
        OperatorStep::Promote(peer) => match demoted {
            Some(demoted) => {
                let changes = [change(peer, ConfChangeType::AddNode), change(demoted, ConfChangeType::AddLearnerNode)];
                answer.change_peer_v2 = Some(ChangePeerV2 { changes: changes.into_iter().flatten().collect() });
            }
            None => answer.change_peer = change(peer, ConfChangeType::AddNode),
        },
        OperatorStep::Remove(peer) => answer.change_peer = change(peer, ConfChangeType::RemoveNode),
        OperatorStep::Transfer(peer) => {
            answer.transfer_leader = Some(TransferLeader { peer: Some(peer), peers: Vec::new() });
        }
        OperatorStep::Split(keys) => {
            let policy = if keys.is_empty() { CheckPolicy::Approximate } else { CheckPolicy::Usekey };
            answer.split_region = Some(SplitRegion { policy: policy.into(), keys });
        }
        OperatorStep::MergeInto(region) => answer.merge = Some(Merge { target: Some(region) }),
    }
    answer
}

/// The leader to name where none was heard of yet: clients take an answer without one for an error, some for the end of
/// what they were writing. A member here is surely up, and knows who leads.
pub(crate) fn likely_leader(region: Option<&Region>, here: StoreId) -> Option<Peer> {
    let mut voters = region?.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
    voters.clone().find(|peer| peer.store_id == here.0).or_else(|| voters.next()).copied()
}

/// A region in a scan's answer.
pub(crate) fn region(info: &RegionInfo) -> pdpb::Region {
    let pdpb::RegionResponse { region, leader, down_peers, pending_peers, buckets } = info.to_response();
    pdpb::Region { region, leader, down_peers, pending_peers, buckets }
}

/// A region as one lookup answers it.
pub(crate) fn region_answer(cluster_id: u64, info: Option<&RegionInfo>, here: StoreId) -> pdpb::GetRegionResponse {
    let header = Some(header(cluster_id));
    let Some(info) = info else { return pdpb::GetRegionResponse { header, ..Default::default() } };
    let pdpb::RegionResponse { region, leader, down_peers, pending_peers, buckets } = info.to_response();
    let leader = leader.or_else(|| likely_leader(region.as_ref(), here));
    pdpb::GetRegionResponse { header, region, leader, down_peers, pending_peers, buckets }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::RegionEpoch;
    use nokv_raftstore::RegionId;

    use super::*;

    fn response(step: OperatorStep) -> RegionHeartbeatResponse {
        let epoch = RegionEpoch { conf_ver: 2, version: 3 };
        let (leader, reason) = (Peer { id: 1, ..Peer::default() }, "it is one too many".to_owned());
        next_step(7, NextStep { region: RegionId(5), epoch, leader, step, reason }, None)
    }

    #[test]
    fn each_order_has_its_own_field_and_no_other() {
        let peer = Peer { id: 9, store_id: 4, ..Peer::default() };
        let cases = [
            (OperatorStep::AddLearner(peer), Some(ConfChangeType::AddLearnerNode)),
            (OperatorStep::Promote(peer), Some(ConfChangeType::AddNode)),
            (OperatorStep::Remove(peer), Some(ConfChangeType::RemoveNode)),
            (OperatorStep::Transfer(peer), None),
            (OperatorStep::Split(Vec::new()), None),
            (OperatorStep::Split(vec!["k".into()]), None),
            (OperatorStep::MergeInto(Region::default()), None),
        ];
        for (step, change) in cases {
            let answer = response(step.clone());
            assert_eq!(answer.header.as_ref().map(|header| header.cluster_id), Some(7));
            assert_eq!((answer.region_id, answer.target_peer.map(|peer| peer.id)), (5, Some(1)));
            assert_eq!(answer.nokv_reason, "it is one too many");
            assert_eq!(answer.change_peer.as_ref().map(|it| it.change_type()), change, "{step:?}");
            let set = [
                answer.change_peer.is_some(),
                answer.transfer_leader.is_some(),
                answer.split_region.is_some(),
                answer.merge.is_some(),
            ];
            assert_eq!(set.into_iter().filter(|is_set| *is_set).count(), 1, "{step:?}");
        }
    }

    #[test]
    fn an_unknown_store_is_reported_in_the_words_that_clients_look_for() {
        let error = refusal(7, &Refusal::StoreNotFound(nokv_raftstore::StoreId(9))).error.unwrap_or_default();
        assert_eq!(error.message, "invalid store ID 9, not found");
    }

    #[test]
    fn rates_are_for_each_second() {
        let interval = Some(pdpb::TimeInterval { start_timestamp: 100, end_timestamp: 110 });
        let (bytes_written, keys_written, bytes_read, keys_read) = (500, 30, 70, 20);
        let counted =
            RegionHeartbeatRequest { bytes_written, keys_written, bytes_read, keys_read, ..Default::default() };
        let reported = RegionHeartbeatRequest { interval, ..counted };
        assert_eq!(report(reported.clone()).flow, Flow { write_bytes: 50, records: 3, read_bytes: 7, lookups: 2 });
        let at_once = RegionHeartbeatRequest { interval: None, ..reported };
        assert_eq!(report(at_once).flow, Flow { write_bytes: 500, records: 30, read_bytes: 70, lookups: 20 });
    }

    #[test]
    fn a_region_without_a_known_leader_names_the_member_here() {
        let peer = |id, store_id| Peer { id, store_id, ..Peer::default() };
        let learner = Peer { role: PeerRole::Learner.into(), ..peer(3, 30) };
        let region = Region { id: 5, peers: vec![peer(1, 10), peer(2, 20), learner], ..Region::default() };
        let mut info = RegionInfo::new(region);
        let named = |info: &RegionInfo, here| region_answer(7, Some(info), StoreId(here)).leader.map(|it| it.id);
        assert_eq!([10, 20, 30, 40].map(|here| named(&info, here)), [Some(1), Some(2), Some(1), Some(1)]);
        info.report.leader = Some(peer(2, 20));
        assert_eq!(named(&info, 10), Some(2));
    }
}
