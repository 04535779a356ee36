//! The leader's part in the cluster's histories: it begins one in each term, dates them, and tells clients.
//! Its own is in its first batch, with the bound that its first timestamp needs.

use nokv_engine::{Engine, WriteBatch};
use nokv_proto::nokvpb::ClusterVersionResponse;
use nokv_proto::version::Feature;

use super::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// Runs before and after the requests of each batch.
    pub(super) fn keep_history(&self, leader: &mut LeaderState, batch: &mut WriteBatch) {
        let LeaderState { state, allocator, has_history, .. } = leader;
        if state.cluster_version().enables(Feature::Histories) {
            if !std::mem::replace(has_history, true) {
                state.begin_term((self.inner.machine.draw)(), batch);
            }
            state.date_histories(|| allocator.skip_to_present(self.reading()), batch);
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
            let (version, lineage) = (state.cluster_version().to_string(), Some(state.lineage().clone()));
            ClusterVersionResponse { version, lineage, horizon_ts: state.horizon_ts() }
        })
        .await
    }
}
