//! Compares the hashes of a region's replicas. Learners are compared, but only voters form a majority.
//! Pure.

use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::ReplicaDigest;
use nokv_proto::nokvpb::check_region_response::Verdict;
use nokv_proto::nokvpb::replica_digest::State;

/// The verdict, and the ids of the peers that differ from the majority. `replicas` has one item for each peer.
pub(super) fn compare(region: &Region, replicas: &[ReplicaDigest]) -> (Verdict, Vec<u64>) {
    let content = |it: &ReplicaDigest| (it.state() == State::Done).then_some((it.digest, it.records, it.bytes));
    let responded: Vec<_> = replicas.iter().filter(|it| has_responded(it)).collect();
    let first = responded.first().and_then(|it| content(it));
    if responded.iter().all(|it| first.is_some() && content(it) == first) {
        return (if responded.len() == replicas.len() { Verdict::Consistent } else { Verdict::Incomplete }, Vec::new());
    }
    let voters: Vec<u64> = region.peers.iter().filter(|it| it.role() != PeerRole::Learner).map(|it| it.id).collect();
    let votes = |hash| responded.iter().filter(|it| voters.contains(&it.peer_id) && content(it) == Some(hash)).count();
    match responded.iter().filter_map(|it| content(it)).find(|hash| votes(*hash) * 2 > voters.len()) {
        Some(majority) => {
            let minority = responded.iter().filter(|it| content(it) != Some(majority));
            (Verdict::Mismatch, minority.map(|it| it.peer_id).collect())
        }
        None => (Verdict::NoMajority, Vec::new()),
    }
}

pub(super) fn has_responded(replica: &ReplicaDigest) -> bool {
    matches!(replica.state(), State::Done | State::Unreadable)
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Peer;

    use super::*;

    /// One character a peer: its hash (a capital for a learner), `?` for no response, `!` for a corrupt file.
    fn verdict(peers: &str) -> (Verdict, Vec<u64>) {
        let (mut region, mut replicas) = (Region::default(), Vec::new());
        for (id, hash) in (1..).zip(peers.bytes()) {
            let role = if hash.is_ascii_uppercase() { PeerRole::Learner } else { PeerRole::Voter };
            region.peers.push(Peer { id, role: role.into(), ..Peer::default() });
            let state = match hash {
                b'?' => State::Unknown,
                b'!' => State::Unreadable,
                _ => State::Done,
            };
            let digest = hash.to_ascii_lowercase().into();
            replicas.push(ReplicaDigest { state: state.into(), peer_id: id, digest, ..ReplicaDigest::default() });
        }
        compare(&region, &replicas)
    }

    #[test]
    fn only_a_majority_of_all_voters_decides() {
        for (expected, minority, cases) in [
            (Verdict::Consistent, &[][..], &["a", "aaa", "aaA"][..]),
            (Verdict::Incomplete, &[], &["aa?", "a??", "???"]),
            (Verdict::Mismatch, &[1], &["baa", "!aa", "Baa", "baaa?"]),
            (Verdict::Mismatch, &[1, 2], &["bbaaa", "b!aaa"]),
            (Verdict::NoMajority, &[], &["ab", "abc", "ab?", "abA", "!", "!!a", "aab??", "aabb"]),
        ] {
            cases.iter().for_each(|case| assert_eq!(verdict(case), (expected, minority.to_vec()), "{case}"));
        }
    }
}
