//! Whether the standby's data is still a part of the primary's past, and the reverse.
//!
//! Before a standby's position moves, the primary issues a receipt: it raises a counter in placement, within one
//! history. A copy of its disks that lacks the data also lacks the receipt, however recent it is.

use nokv_percolator::failpoint;
use nokv_proto::history::Position;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::{AdvanceReplicationRequest, ReplicationRecord};

use crate::control::Call;
use crate::error::{Error, Result, refuse};
use crate::failpoints::FOLLOW_ANY_HISTORY;
use crate::site::Side;

impl Side<'_> {
    /// A receipt for all that was read from this cluster so far; 0 below cluster version 0.4.
    ///
    /// # Errors
    /// [`Error::Superseded`] if its history has changed since this side was read.
    pub(crate) async fn receipt(&self) -> Result<u64> {
        Ok(self.receipt_and_last_change().await?.0)
    }

    /// The same, and the timestamp of the last change of users or keyspaces.
    pub(crate) async fn receipt_and_last_change(&self) -> Result<(u64, u64)> {
        if !self.has_histories() {
            return Ok((0, 0));
        }
        let (cluster_id, history) = (self.cluster_id, self.lineage.current());
        let request = AdvanceReplicationRequest { cluster_id, history, wants_receipt: true, ..Default::default() };
        let response = self.site.call(Call::Advance(request)).await?;
        if response.stale {
            Err(Error::Superseded)
        } else {
            Ok((response.lineage.unwrap_or_default().receipts, response.metadata_changed_ts))
        }
    }

    /// True if this is the standby of `other`, or of the cluster from which `other` was salvaged.
    pub(crate) fn is_standby_of(&self, other: &Side<'_>) -> bool {
        let ReplicationRecord { peer_cluster_id, source_history, .. } = self.record;
        let is_salvaged =
            || other.record.revision == 0 && other.lineage.histories.iter().any(|it| it.id == source_history);
        self.role() == Role::Standby && (peer_cluster_id == other.cluster_id || is_salvaged())
    }

    /// True if `primary` has lost data that this standby, or former standby, has received from it.
    pub(crate) async fn is_ahead_of(&self, primary: &Side<'_>) -> Result<bool> {
        // A restore is no loss: it is replicated. So the position is judged by its receipt, not by its timestamp.
        let position = Position { history: self.record.source_history, timestamp: 0 };
        let mut since = primary.lineage.histories.iter().skip_while(|it| it.id != position.history).skip(1);
        let lacks_data = since.any(|it| it.cause().is_repair())
            || primary.lineage.check_receipt(position, self.record.source_receipt).is_err();
        if !lacks_data || failpoint::is_on(FOLLOW_ANY_HISTORY) {
            return Ok(false);
        }
        // The primary may have been read before the standby.
        let now = primary.site.side().await?;
        if now.lineage.current() == primary.lineage.current() { Ok(true) } else { Err(Error::Superseded) }
    }

    /// Refuses a primary that has lost data of this standby.
    pub(crate) async fn require_source(&self, primary: &Side<'_>) -> Result<()> {
        if self.is_ahead_of(primary).await? { refuse(went_back(primary, self)) } else { Ok(()) }
    }

    /// The same, and stores the result in both records, for their status.
    pub(crate) async fn judge_source(&self, primary: &Side<'_>) -> Result<()> {
        let diverged = self.is_ahead_of(primary).await?;
        for side in [self].into_iter().chain(self.is_linked_to(primary).then_some(primary)) {
            if side.record.diverged != diverged && side.has_histories() {
                side.clone().change(|record| record.diverged = diverged).await?;
            }
        }
        if diverged { refuse(went_back(primary, self)) } else { Ok(()) }
    }

    /// True if this standby has lost data that it had confirmed to `primary`.
    pub(crate) async fn has_gone_back(&self, primary: &Side<'_>) -> Result<bool> {
        let lacks_data = |standby: &Side<'_>| {
            let follows =
                matches!(standby.phase(), Phase::Streaming | Phase::Syncing | Phase::Copying | Phase::Demoting);
            follows && standby.role() == Role::Standby && standby.position() < primary.record.resolved_ts
        };
        // The standby may have been read before the primary.
        Ok(primary.role() == Role::Primary && lacks_data(self) && lacks_data(&self.site.side().await?))
    }

    /// Takes one step towards following the current history of `primary`. False if none is left.
    pub(crate) async fn align_with(&mut self, primary: &Side<'_>) -> Result<bool> {
        let history = primary.lineage.current();
        if self.has_gone_back(primary).await? {
            let copy_ts = primary.hold_for_copy().await?;
            let edit = |record: &mut ReplicationRecord| {
                record.copy_ts = copy_ts;
                record.note_loss();
            };
            self.change(edit).await?;
        } else if self.has_histories() && history != 0 && self.lineage.inherited != primary.lineage.histories {
            self.change(|record| record.source_histories.clone_from(&primary.lineage.histories)).await?;
        } else if self.record.needs_trim {
            self.trim_above(self.position()).await?;
            let edit = |record: &mut ReplicationRecord| (record.source_history, record.needs_trim) = (history, false);
            self.enter(Role::Standby, self.phase(), edit).await?;
        } else if self.has_histories() && self.record.source_history != history {
            // No receipt covers the versions above the position. The feed repeats those that the primary still has.
            self.change(|record| (record.needs_trim, record.epoch) = (true, record.epoch + 1)).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

pub(crate) fn went_back(primary: &Side<'_>, standby: &Side<'_>) -> String {
    let keep = if standby.is_complete() { "promote" } else { "stop" };
    format!(
        "{primary} has lost data that its standby {standby} has: it was recovered, salvaged or started from an older \
         copy of its disks; to keep the standby's data, run `nokv replication {keep}` there; to discard it, run `nokv \
         replication start --overwrite --confirm-cluster {}`",
        standby.cluster_id
    )
}
