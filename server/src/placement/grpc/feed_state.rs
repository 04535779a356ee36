//! `nokvpb.FeedState`: the positions of named feeds, and starting, stopping and showing the log backup.
//! Only placement's leader answers.

use nokv_engine::Engine;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::nokvpb::feed_state_server::FeedState;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{
    GetFeedRequest, GetFeedResponse, LogBackupRequest, LogBackupResponse, LogBackupTask, StartLogBackupRequest,
};
use nokv_proto::pdpb::UpdateServiceGcSafePointRequest;
use nokv_proto::version::Feature;
use tonic::{Request, Response, Status};

use super::holds::USER_TTL_MAX_S;
use crate::backup::owner::{Owner, history_of};
use crate::backup::{BackupError, locate};
use crate::placement::Placement;
use crate::service::RequestScope;

/// The longest interval between uploads.
const FLUSH_MS_MAX: u64 = 60_000;
/// The shortest limit of a hold: it must outlast a few uploads.
const HOLD_FLUSHES_MIN: u64 = 5;

/// An error code, and a message.
type Refusal = (ErrorCode, String);

/// The service.
#[derive(Clone, Debug)]
pub struct FeedStateService<E: Engine>(Placement<E>);

impl<E: Engine> FeedStateService<E> {
    /// Serves this placement.
    pub fn new(placement: Placement<E>) -> Self {
        Self(placement)
    }

    async fn start(&self, asked: LogBackupTask, take_over: bool) -> Result<Result<(), Refusal>, Status> {
        let (placement, host) = (&self.0, self.0.job_host());
        let (version, safe_point) = placement.look(|it| (it.state.cluster_version(), it.state.safe_point()))?;
        if placement.look(|it| it.state.replication().role() == Role::Standby)? {
            return Ok(Err((ErrorCode::ReadOnly, "a standby has no log backup; start it on the primary".to_owned())));
        }
        let locations = host.locations.lock().clone();
        let target = locate(placement, &locations, &asked.target).await;
        let (target, storage) = match (version.require(Feature::LogBackup), target) {
            (Err(disabled), _) => return Ok(Err((ErrorCode::Refused, disabled.to_string()))),
            (_, Err(error)) => return refuse(error),
            (Ok(()), Ok(target)) => target,
        };
        let catalog = host.catalog(&target);
        let _catalog = catalog.lock().await;
        let (previous, id) = (placement.log_backup()?, placement.timestamps(1).await?);
        if let Err(refusal) = check_start(&asked, previous.as_ref(), id) {
            return Ok(Err(refusal));
        }
        let owner = Owner { placement, storage: &storage, location: &target };
        let history = match owner.look(take_over).await {
            Ok(history) => history,
            Err(error) => return refuse(error),
        };
        let previous = previous.filter(|it| history_of(it, placement.cluster_id()) == history);
        let LogBackupTask { flush_ms, hold_max_ms, .. } = asked;
        let start_ts = if asked.start_ts == 0 { id } else { asked.start_ts };
        let mut begun = LogBackupTask { start_ts, checkpoint: start_ts, ..LogBackupTask::default() };
        // A stopped log is continued without a gap if its changes are still there, also after its files were moved.
        if let Some(stopped) = previous.filter(|it| asked.start_ts == 0 && it.checkpoint >= safe_point) {
            // A copy that was made while the log was running lacks the last segments.
            let found = if stopped.target == target && !take_over {
                storage.check_log_task(history, stopped.id).await
            } else {
                storage.check_log_checkpoint(history, stopped.id, stopped.checkpoint).await
            };
            match found {
                Err(error) if error.is_retryable() => return Ok(Err((ErrorCode::Refused, error.to_string()))),
                // In a location that was emptied on purpose, the log starts now, and a schedule makes a backup for it.
                Err(_) if stopped.target != target || take_over => {}
                _ => begun = stopped,
            }
        }
        if begun.checkpoint < safe_point {
            return Ok(Err((ErrorCode::SnapshotTooOld, errors::snapshot_too_old(begun.checkpoint, safe_point))));
        }
        let task = LogBackupTask { id, flush_ms, hold_max_ms, stopped: false, failure: String::new(), ..begun };
        let task = match async { owner.begin_log(owner.start(take_over).await?, task).await }.await {
            Ok(task) => task,
            Err(error) => return refuse(error),
        };
        let started = placement.change_jobs(move |state, now_ms, batch| {
            let checked = check_start(&asked, state.log_backup().as_ref(), id);
            Ok(checked
                .and_then(|()| state.put_log_task(&task, now_ms, batch).map_err(|why| (why.code(), why.wire_text()))))
        });
        Ok(started.await?)
    }

    async fn stop(&self) -> Result<Result<(), Refusal>, Status> {
        let stopped = self.0.change_jobs(|state, now_ms, batch| match state.log_backup() {
            Some(task) => Ok(Ok(state.put_log_task(&LogBackupTask { stopped: true, ..task }, now_ms, batch)?)),
            None => Ok(Err((ErrorCode::NotFound, "no log backup has been started".to_owned()))),
        });
        Ok(stopped.await?)
    }

    async fn respond(&self, outcome: Result<(), Refusal>) -> Result<Response<LogBackupResponse>, Status> {
        let (code, refused) = outcome.err().map(|(code, text)| (code.name().to_owned(), text)).unwrap_or_default();
        let (now, task) = (self.0.timestamps(1).await?, self.0.log_backup()?);
        Ok(Response::new(LogBackupResponse { task, now, last_error: String::new(), code, refused }))
    }
}

fn refuse(error: BackupError) -> Result<Result<(), Refusal>, Status> {
    match error {
        BackupError::NotLeader | BackupError::Unavailable(_) => Err(error.into()),
        error => Ok(Err((ErrorCode::Refused, error.to_string()))),
    }
}

fn check_start(asked: &LogBackupTask, previous: Option<&LogBackupTask>, now: u64) -> Result<(), Refusal> {
    if let Some(running) = previous.filter(|task| !task.stopped) {
        let text = format!("a log backup to {} is already running; stop it first", running.target);
        return Err((ErrorCode::AlreadyExists, text));
    }
    if !(1..=FLUSH_MS_MAX).contains(&asked.flush_ms) {
        return Err((ErrorCode::InvalidInput, "the flush interval must be above 0 and at most 60s".to_owned()));
    }
    if asked.hold_max_ms < asked.flush_ms * HOLD_FLUSHES_MIN {
        let text = format!("--log-hold-max must be at least {HOLD_FLUSHES_MIN} times the flush interval");
        return Err((ErrorCode::InvalidInput, text));
    }
    if asked.start_ts > now {
        return Err((ErrorCode::TimestampInFuture, format!("start timestamp {} is in the future", asked.start_ts)));
    }
    Ok(())
}

#[tonic::async_trait]
impl<E: Engine> FeedState for FeedStateService<E> {
    async fn get_feed(&self, request: Request<GetFeedRequest>) -> Result<Response<GetFeedResponse>, Status> {
        let scope = RequestScope::of(&request)?;
        let service_id = request.into_inner().service_id.into();
        let hold = UpdateServiceGcSafePointRequest { service_id, ..UpdateServiceGcSafePointRequest::default() };
        let (holder, _) = self.0.holder_of(&scope, &hold).await?;
        let (position, expired) = self.0.look(|leader| match leader.state.holders().get(&holder) {
            Some(hold) if hold.safe_point >= leader.state.safe_point() => (hold.safe_point, false),
            passed => (0, passed.is_some()),
        })?;
        let ttl_seconds_max = scope.limited_holder()?.map_or(0, |_| USER_TTL_MAX_S.unsigned_abs());
        Ok(Response::new(GetFeedResponse { position, ttl_seconds_max, expired }))
    }

    async fn start_log_backup(
        &self,
        request: Request<StartLogBackupRequest>,
    ) -> Result<Response<LogBackupResponse>, Status> {
        let StartLogBackupRequest { task, take_over } = request.into_inner();
        self.respond(self.start(task.unwrap_or_default(), take_over).await?).await
    }

    async fn stop_log_backup(&self, _: Request<LogBackupRequest>) -> Result<Response<LogBackupResponse>, Status> {
        self.respond(self.stop().await?).await
    }

    async fn get_log_backup(&self, _: Request<LogBackupRequest>) -> Result<Response<LogBackupResponse>, Status> {
        let (response, now_ms) = (self.respond(Ok(())).await?, self.0.present_ms()?);
        let error = self.0.read_state(|state| {
            let job = state.unfinished_jobs(Kind::LogBackup).next()?;
            let problem = || state.job_problem(job, now_ms).map(|it| format!("{}; {}", it.cause, it.remedy));
            Some(job.error.clone()).filter(|error| !error.is_empty()).or_else(problem)
        })?;
        Ok(response.map(|response| LogBackupResponse { last_error: error.unwrap_or_default(), ..response }))
    }
}
