//! What the coordinator of backups needs of placement's leader: its state, and the record of the schedule.
//! The schedule is not a `Command`, because that enum is released and exhaustive.

use nokv_engine::Engine;
use nokv_placement::state::State;
use nokv_proto::nokvpb::BackupSchedule;
use tokio::sync::oneshot;

use super::leader_loop::Job;
use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// Reads the state, if this node leads.
    pub(crate) fn read_state<R>(&self, read: impl FnOnce(&State) -> R) -> Result<R, PlacementError> {
        self.look(|leader| read(&leader.state))
    }

    /// Sets or removes the schedule, and returns when that is applied.
    pub(crate) async fn set_backup_schedule(&self, schedule: Option<BackupSchedule>) -> Result<(), PlacementError> {
        let (answer, receiver) = oneshot::channel();
        self.inner.jobs.send(Job::BackupSchedule(schedule, answer)).await.map_err(|_| PlacementError::Stopping)?;
        receiver.await.unwrap_or(Err(PlacementError::Stopping)).map(drop)
    }
}
