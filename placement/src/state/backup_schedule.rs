//! The schedule of backups: one record, or none.
//! Which backups exist, and so which is due, is not kept here but in their location.

use nokv_engine::WriteBatch;
use nokv_proto::nokvpb::BackupSchedule;
use nokv_proto::version::Feature;

use super::records::Records;
use super::{Refusal, Reply, State};

/// A hundred years.
const PERIOD_S_MAX: u64 = 100 * 365 * 24 * 3_600;

impl State {
    /// The schedule of backups.
    pub fn backup_schedule(&self) -> Option<&BackupSchedule> {
        self.backup_schedule.as_ref()
    }

    /// Refuses a period that is out of range.
    #[doc(hidden)]
    pub fn check_backup_schedule(it: &BackupSchedule) -> Result<(), Refusal> {
        let mut periods = [it.every_s, it.full_every_s, it.keep_s].into_iter();
        if !periods.all(|seconds| (1..=PERIOD_S_MAX).contains(&seconds)) {
            return Err(Refusal::Wrong("the periods of a backup schedule must be between 1 second and 100 years"));
        }
        Ok(())
    }

    /// Sets or removes the schedule of backups.
    ///
    /// # Errors
    /// If a period is out of range, or the cluster version is too low.
    pub fn set_backup_schedule(
        &mut self,
        schedule: Option<BackupSchedule>,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        self.cluster_version().require(Feature::Backup)?;
        if schedule.as_ref().is_some_and(|it| it.is_policy) {
            self.cluster_version().require(Feature::BackupPolicy)?;
        }
        schedule.iter().try_for_each(Self::check_backup_schedule)?;
        Records(batch).backup_schedule(schedule.as_ref());
        self.backup_schedule = schedule;
        Ok(Reply::Done)
    }
}
