//! A fenced cluster lacks the writes of the promoted one, so it is read only to save its data.
//! Its regions have the same mark as in a switchover, where reads go on. Placement's record tells the two apart.

use nokv_engine::{Engine, failpoint};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::replication_record::Phase;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use nokv_raftstore::{RegionError, RequestContext};

use super::Executor;
use super::standby_steps::replication_record;
use crate::failpoints::READ_WHILE_FENCED;

const IS_FENCED: &str = "this cluster is fenced, because its standby was promoted; use the new primary, or read the \
    old data with `nokv export`";

/// What a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// The caller takes the result for the current data.
    Use,
    /// An export, or a look at the names of spaces.
    Copy,
}

impl ReadPurpose {
    /// The purpose of a request with this `nokv_export_ts`.
    pub(crate) fn of(export_ts: Timestamp) -> Self {
        if export_ts.is_zero() { Self::Use } else { Self::Copy }
    }
}

impl<E: Engine> Executor<E> {
    /// Refuses a read if the cluster is fenced. It comes after the read's view, for which a follower catches up.
    pub(super) async fn check_unfenced(
        &self,
        context: &RequestContext,
        purpose: ReadPurpose,
    ) -> Result<(), RegionError> {
        let mark = self.raftstore.standby_mark(context.region_id);
        let StandbyMark { epoch, state, .. } = self.disk_check.lost_mark(&mark).unwrap_or(mark);
        if state != StandbyState::Draining || purpose == ReadPurpose::Copy || failpoint::is_on(READ_WHILE_FENCED) {
            return Ok(());
        }
        // In a box, so that every other read pays nothing for it.
        let refusal = match Box::pin(self.is_fenced(epoch)).await {
            Ok(false) => return Ok(()),
            Ok(true) => RegionError::read_only(IS_FENCED),
            Err(reason) => RegionError::ServerIsBusy { reason, backoff_ms: 200 },
        };
        // A follower may have missed the end of the fence.
        Err(self.admit(context, []).err().unwrap_or(refusal))
    }

    /// A fence begins and ends with a new epoch, so placement is asked once for each.
    async fn is_fenced(&self, epoch: u64) -> Result<bool, String> {
        let (known_epoch, is_fenced) = *self.standby.fence.lock();
        if known_epoch >= epoch {
            return Ok(is_fenced);
        }
        let Some(client) = self.client() else { return Ok(false) };
        let record = replication_record(client).await?;
        let mut known = self.standby.fence.lock();
        *known = (*known).max((epoch.max(record.epoch), record.fenced || record.phase() == Phase::Rejoining));
        Ok(known.1)
    }
}
