//! The service `nokvpb.BackupPolicy`: the status of the cluster's backups, and the preview of a schedule.
//! `nokv backup enable` needs no call of its own: it starts the log backup, and sets a schedule with `is_policy`.

use nokv_backup::{EncryptionKey, Run, State as BackupState, Timeline};
use nokv_engine::Engine;
use nokv_placement::state::State;
use nokv_proto::nokvpb::backup_policy_server::BackupPolicy;
use nokv_proto::nokvpb::{
    BackupSchedule, BackupSchedulePreview, BackupStatus, GetBackupStatusRequest, Problem, SetBackupScheduleRequest,
};
use nokv_proto::version::Feature;
use tonic::{Request, Response, Status};

use super::catalog::window;
use super::coordinator::Result;
use super::{BackupError, BackupService, Coordinator, clock_lead_ms};
use crate::doctor::words::duration;
use crate::placement::Placement;

/// What placement's records say.
fn recorded_status(state: &State, now_ms: u64) -> BackupStatus {
    let (schedule, log) = (state.backup_schedule().cloned(), state.log_backup());
    let running = log.as_ref().filter(|task| !task.stopped).map(|task| task.target.clone());
    let location = schedule.as_ref().map(|it| it.location.clone()).or(running).unwrap_or_default();
    let mut problems = state.job_problems(now_ms);
    problems.retain(|problem| matches!(problem.check.as_str(), "backups" | "log-backup"));
    if schedule.is_none() {
        problems.push(Problem::failure("backups", "no backups are scheduled", "run `nokv backup enable`"));
    }
    BackupStatus { location, schedule, log, problems, ..BackupStatus::default() }
}

impl<E: Engine> BackupService<E> {
    /// Placement, if this node leads it and the cluster version has the policy.
    fn policy_leader(&self) -> Result<&Placement<E>> {
        let placement = &self.leader()?.placement;
        let allowed = placement.read_state(|state| state.cluster_version().require(Feature::BackupPolicy))?;
        allowed.map(|()| placement).map_err(|disabled| BackupError::Failed(disabled.to_string()))
    }

    /// Runs the checks of a new schedule, which leave no file behind, and returns the history in which it would write.
    pub(super) async fn check_schedule(
        &self,
        coordinator: &Coordinator<'_>,
        schedule: &BackupSchedule,
        take_over: bool,
    ) -> Result<u64> {
        State::check_backup_schedule(schedule).map_err(|why| BackupError::Failed(why.to_string()))?;
        if schedule.is_policy {
            self.policy_leader()?;
            if schedule.keep_s < schedule.every_s {
                let text = "--keep must be at least the interval between backups (--every); the unit m means minutes";
                return Err(BackupError::Failed(text.to_owned()));
            }
        }
        coordinator.storage.newest(&|_| true).await?;
        let owner = self.owner(coordinator)?;
        let history = owner.check(take_over, schedule.is_policy).await?;
        // A running log may be about to be stopped, so its successor must be able to start.
        if let Some(log) = owner.placement.log_backup()?.filter(|task| schedule.is_policy && !task.stopped) {
            match owner.check_stores().await {
                // The owner of a full location must be able to shorten its retention.
                Err(BackupError::Storage(error)) if error.needs_operator() && log.target == coordinator.location => {}
                checked => checked?,
            }
        }
        Ok(history)
    }

    async fn preview(&self, schedule: &BackupSchedule, take_over: bool) -> Result<BackupSchedulePreview> {
        self.policy_leader()?;
        let coordinator = self.coordinator(&schedule.location).await?;
        let cluster_id = self.check_schedule(&coordinator, schedule, take_over).await?;
        let location = coordinator.location.clone();
        let keeps_no_more = |old: BackupSchedule| {
            old.location == location && old.every_s == schedule.every_s && old.keep_s <= schedule.keep_s
        };
        if self.schedule()?.is_some_and(keeps_no_more) {
            return Ok(BackupSchedulePreview { location, expired: Vec::new() });
        }
        let now = Run { cluster_id, ..coordinator.cluster.now().await? };
        Ok(BackupSchedulePreview { location, expired: coordinator.preview_expiry(schedule, &now).await? })
    }

    async fn status(&self) -> Result<BackupStatus> {
        let placement = self.policy_leader()?;
        let (now, now_ms) = (placement.timestamps(1).await?, placement.present_ms()?);
        let mut status = BackupStatus { now, ..placement.read_state(|state| recorded_status(state, now_ms))? };
        status.problems.extend(placement.job_host().problems());
        status.notes.extend(clock_lead_ms(now_ms, placement.wall_ms()).map(|lead_ms| {
            format!(
                "timestamps are {} ahead of the clock, and so are the dates of recent backups; give `nokv restore \
                 --to` a timestamp",
                duration(lead_ms)
            )
        }));
        let coordinator = self.coordinator(&status.location).await;
        let inspected = match coordinator {
            Ok(coordinator) => self.inspect(&coordinator, &mut status).await,
            // The cluster has no location.
            Err(BackupError::Storage(_)) if status.location.is_empty() => Ok(()),
            Err(error) => Err(error),
        };
        match inspected {
            Ok(()) => {}
            Err(error @ (BackupError::NotLeader | BackupError::Unavailable(_))) => return Err(error),
            Err(error) => {
                status.is_unknown = true;
                let cause = format!("cannot use the backup location: {error}");
                status.problems.push(Problem::failure("backups", cause, "no backup is made until this is corrected"));
            }
        }
        Ok(status)
    }

    /// Adds what the location and the stores say.
    async fn inspect(&self, coordinator: &Coordinator<'_>, status: &mut BackupStatus) -> Result<()> {
        let (storage, owner) = (&coordinator.storage, self.owner(coordinator)?);
        status.location.clone_from(&coordinator.location);
        status.key_fingerprint = storage.key.as_ref().map(EncryptionKey::fingerprint).unwrap_or_default();
        let history = owner.look(false).await?;
        let is_damaged = |file: &str| coordinator.cluster.is_damaged(file);
        let catalog = storage.catalog(storage.backups().await?, &is_damaged).await?;
        for entry in catalog.intact() {
            if let BackupState::Complete(backup) = entry.state
                && backup.cluster_id == history
            {
                status.full_backups += u64::from(backup.parent == 0);
                status.incremental_backups += u64::from(backup.parent != 0);
                status.bytes = status.bytes.saturating_add(backup.size);
            }
        }
        add_timelines(status, &storage.timelines_of(&catalog).await?, history);
        let of_stores = owner.store_problem().await.filter(|problem| !status.problems.contains(problem));
        status.problems.extend(of_stores);
        Ok(())
    }
}

fn add_timelines(status: &mut BackupStatus, timelines: &[Timeline], history: u64) {
    let own = timelines.iter().find(|it| it.history.id == history);
    status.restorable = own.iter().flat_map(|it| &it.windows).map(window).collect();
    match own {
        Some(it) if it.obstacle.is_empty() => {}
        Some(it) => {
            let cause = format!("the newest data cannot be restored: {}", it.obstacle);
            status.problems.push(Problem::failure("backups", cause, "run `nokv backup create`"));
        }
        None if status.schedule.is_some() => {
            let remedy = "wait for the backup; see `nokv job list`";
            status.problems.push(Problem::failure("backups", "the first backup is not complete", remedy));
        }
        None => {}
    }
    if timelines.iter().any(|it| it.history.id != history) {
        let note = "the location also has backups of other histories, which retention keeps; see `nokv backup list`";
        status.notes.push(note.to_owned());
    }
}

#[tonic::async_trait]
impl<E: Engine> BackupPolicy for BackupService<E> {
    async fn get_backup_status(
        &self,
        _: Request<GetBackupStatusRequest>,
    ) -> std::result::Result<Response<BackupStatus>, Status> {
        Ok(Response::new(self.status().await?))
    }

    async fn preview_backup_schedule(
        &self,
        request: Request<SetBackupScheduleRequest>,
    ) -> std::result::Result<Response<BackupSchedulePreview>, Status> {
        let SetBackupScheduleRequest { schedule, take_over } = request.into_inner();
        Ok(Response::new(self.preview(&schedule.unwrap_or_default(), take_over).await?))
    }
}
