//! Restores the standby marks (replication roles) that regions have lost because their store runs on an old disk. The
//! correct mark follows from placement's replication record. Each epoch of a mark has only one state, so setting the
//! mark late is safe. It has the same effect as a delayed request from the command that changed the role.
//!
//! A region that is marked as a standby is not opened here. A promotion also removes partially replicated transactions,
//! and the old disk may still contain them.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nokv_engine::{Engine, WriteBatch, failpoint};
use nokv_raftstore::marks::{Instruction, StandbyMark, StandbyState, Step};
use nokv_raftstore::{RegionExt as _, RequestContext};
use nokv_transport::RegionId;

use crate::executor::{ExecuteError, Executor};
use crate::failpoints::KEEP_OLD_MARKS;

const REGIONS_AT_ONCE: usize = 32;
const RETRY_AFTER: Duration = Duration::from_millis(500);

impl<E: Engine> Executor<E> {
    /// Restores lost marks until the future is dropped.
    pub(crate) async fn restore_lost_marks(self) {
        let mut marks = self.admission.disk_check.mark.subscribe();
        while !failpoint::is_on(KEEP_OLD_MARKS) {
            let _ = marks.wait_for(Option::is_some).await;
            let regions = self.raftstore.regions().into_iter().map(|it| it.state.region.region_id());
            let lost = |region| {
                let mark = Some(self.raftstore.standby_mark(region)).filter(|it| it.state != StandbyState::Standby)?;
                Some((region, self.admission.disk_check.status(&mark).1?))
            };
            let lost = Vec::from_iter(regions.filter_map(lost));
            if lost.is_empty() {
                let _ = marks.changed().await;
                continue;
            }
            // A step fails in a region that another store leads. The leader may change, so retry until the mark is set.
            let steps = stream::iter(lost).map(|(region, mark)| self.set_mark(region, mark));
            steps.buffer_unordered(REGIONS_AT_ONCE).count().await;
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Sets the standby mark of a region that this store leads.
    pub(in crate::executor) async fn set_mark(
        &self,
        region_id: RegionId,
        mark: StandbyMark,
    ) -> Result<(), ExecuteError> {
        let view = self.view_for_step(&RequestContext { region_id, ..RequestContext::default() }).await?;
        let step = match mark.state {
            StandbyState::Open => Step::MarkOpen,
            StandbyState::Draining => Step::MarkDraining,
            _ => Step::MarkStandby,
        };
        self.replicate_step(&view, Instruction::of_standby(step, mark.epoch, mark.opened_at), |_| WriteBatch::new())
            .await
    }
}
