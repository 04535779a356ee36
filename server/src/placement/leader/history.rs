//! The leader's part in the cluster's histories: it begins them, dates them, and tells clients.
//! A new leader begins one in its first batch, unless it has seen the previous leader at work.

use nokv_engine::{Engine, WriteBatch};
use nokv_proto::nokvpb::ClusterVersionResponse;
use nokv_proto::version::Feature;

use super::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};

/// After so long without a leader, in milliseconds, the other nodes may have been replaced.
const SILENCE_MS_MAX: u64 = 15_000;

/// Since when this process has followed placement. The cluster cannot have started from old disks in that time.
#[derive(Debug, Default)]
pub(super) struct Witness {
    /// The first term in which a leader has added to this node's log.
    since_term: Option<u64>,
    /// When a leader was last known, and the end of the log then.
    last: Option<(u64, u64)>,
}

impl Witness {
    /// Notes the term, if it has a leader. Returns the term since which this process has followed.
    pub(super) fn observe(&mut self, term: Option<u64>, last_index: u64, now_ms: u64) -> Option<u64> {
        if self.last.is_some_and(|(at_ms, _)| now_ms > at_ms + SILENCE_MS_MAX) {
            *self = Self::default();
        }
        if term.is_some() && self.last.replace((now_ms, last_index)).is_some_and(|(_, index)| index < last_index) {
            self.since_term = self.since_term.or(term);
        }
        self.since_term
    }
}

impl<E: Engine> Placement<E> {
    /// Runs before and after the requests of each batch.
    pub(super) fn keep_history(&self, leader: &mut LeaderState, batch: &mut WriteBatch) {
        let LeaderState { state, allocator, has_history, term, follows_since, .. } = leader;
        if state.cluster_version().enables(Feature::Histories) {
            if !std::mem::replace(has_history, true) {
                let previous = state.replace_term(*term, batch);
                if !follows_since.is_some_and(|since| (since..=*term).contains(&previous)) {
                    state.begin_term((self.inner.machine.draw)(), batch);
                }
            }
            state.date_histories(|| allocator.lock().skip_to_present(self.reading()), batch);
        }
    }

    /// The cluster version with the lineage, once both are durable.
    pub(crate) async fn version_with_lineage(
        &self,
        wants_receipt: bool,
    ) -> Result<ClusterVersionResponse, PlacementError> {
        let placement = self.clone();
        self.with_leader(move |leader, batch| {
            // An earlier request of this batch may have begun a history.
            placement.keep_history(leader, batch);
            let state = &mut leader.state;
            if wants_receipt {
                state.issue_receipt(batch);
            }
            let (version, mut lineage) = (state.cluster_version().to_string(), state.lineage().clone());
            lineage.is_drill = state.replication().drill;
            ClusterVersionResponse { version, lineage: Some(lineage), horizon_ts: state.horizon_ts() }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_needs_a_new_entry_and_no_long_silence() {
        let mut witness = Witness::default();
        let late = 500 + SILENCE_MS_MAX;
        let looks = [
            (Some(5), 10, 0),
            (Some(5), 10, 100),
            (Some(5), 11, 200),
            (None, 11, 300),
            (Some(6), 12, 400),
            (None, 12, 9_000),
            (Some(7), 13, late),
            (Some(7), 14, late),
        ];
        let since = looks.map(|(term, index, now_ms)| witness.observe(term, index, now_ms).unwrap_or(0));
        assert_eq!(since, [0, 0, 5, 5, 5, 5, 0, 7]);
    }
}
