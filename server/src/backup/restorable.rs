//! Whether a recent moment can be restored from the location of the schedule or of the log backup.
//! The files decide, not the job's progress: they may have been moved, lost or deleted since.

use std::convert::Infallible;
use std::time::Duration;

use nokv_backup::{Locations, Restorable};
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::recent_ms;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::{BackupSchedule, Job};
use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::jobs::{JobContext, JobError};
use crate::placement::Placement;

/// The pause after a check that has passed is this many times as long as the check, within these limits.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Checks the location of a job again and again.
pub(super) async fn keep_checking<E: Engine>(context: &JobContext<E>, locations: &Locations) -> Infallible {
    loop {
        let began = Instant::now();
        let pause = match check(&context.placement, locations, &context.job).await {
            Ok(true) => (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
            _ => PAUSE_MIN / 2,
        };
        sleep(pause).await;
    }
}

/// Checks for all jobs in `location`, after a backup was made or deleted there.
pub(super) async fn check_again<E: Engine>(placement: &Placement<E>, locations: &Locations, location: &str) {
    for kind in [Kind::BackupSchedule, Kind::LogBackup] {
        let job = placement.read_state(|state| state.unfinished_jobs(kind).find(|it| it.subject == location).cloned());
        if let Ok(Some(job)) = job {
            // The next leader checks when it adopts the job.
            let _ = check(placement, locations, &job).await;
        }
    }
}

/// Stores the verdict, and returns true if it is good.
async fn check<E: Engine>(placement: &Placement<E>, locations: &Locations, job: &Job) -> Result<bool, JobError> {
    // One at a time, so that an earlier verdict cannot replace a later one.
    let _turn = placement.job_host().lock(&format!("check of job {}", job.id)).lock_owned().await;
    let (now_ms, log) = (placement.present_ms()?, placement.log_backup()?.unwrap_or_default());
    let oldest = |interval_ms| Timestamp::compose(now_ms.saturating_sub(recent_ms(interval_ms)), 0).0.max(1);
    let (needed, otherwise) = match job.kind() {
        // A checkpoint that is late is a problem of its own.
        Kind::LogBackup => {
            (oldest(log.flush_ms).max(log.start_ts).min(log.checkpoint), "the log does not continue any backup")
        }
        _ if now_ms < job.started_ms + recent_ms(0) => (0, ""),
        _ => {
            let every_s = BackupSchedule::decode(job.arguments.clone()).unwrap_or_default().every_s;
            (oldest(every_s.saturating_mul(1_000)), "the last backup is older than two intervals")
        }
    };
    let look = || async {
        match async { locations.open(&job.subject)?.restorable(placement.cluster_id()).await }.await {
            Ok(Restorable { to, .. }) if to >= needed => String::new(),
            Ok(Restorable { obstacle, .. }) if !obstacle.is_empty() => obstacle,
            Ok(_) => otherwise.to_owned(),
            Err(error) => error.to_string(),
        }
    };
    // A deletion or one failed request can spoil a single look.
    let why = if look().await.is_empty() { String::new() } else { look().await };
    let job = job.clone();
    let stored = placement.change_jobs(move |state, _, batch| {
        state.set_unrestorable(&job, &why, batch);
        Ok(why.is_empty())
    });
    stored.await
}
