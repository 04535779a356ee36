//! Whether a recent moment can be restored from the location of the schedule or of the log backup.
//! The files decide, not the job's progress: they may have been moved, lost, damaged or deleted since.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use nokv_backup::{Error, FileInfo, Locations, Restorable, Storage};
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::recent_ms;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::{BackupSchedule, Job};
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::owner::Owner;
use super::{BackupError, BackupRate};
use crate::jobs::{JobContext, JobError};
use crate::placement::Placement;

/// The pause after a check that has passed is this many times as long as the faster of the last two checks.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The average rate at which data files are read back, in bytes per millisecond.
const SAMPLE_RATE: u64 = 100;
/// Damaged files of backups that a job remembers, and as many of the log.
const DAMAGED_MAX: usize = 16;

/// Checks the location of a job again and again. In between it reads one data file of the backup and one of the log.
pub(super) async fn keep_checking<E: Engine>(context: &JobContext<E>, locations: &Locations) -> Infallible {
    let JobContext { placement, job, .. } = context;
    let (mut turn, mut next_sample) = (usize::try_from(placement.draw() >> 40).unwrap_or(0), Instant::now());
    let mut last_took = Duration::ZERO;
    loop {
        let began = Instant::now();
        let Ok(Some((storage, found))) = check(placement, locations, job, &[]).await else {
            sleep(PAUSE_MIN / 2).await;
            continue;
        };
        let took = began.elapsed();
        let pause = (std::mem::replace(&mut last_took, took).min(took) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        if next_sample <= began {
            (turn, next_sample) = (turn + 1, began);
            let of_backup = turn.checked_rem(found.backup_files.len()).and_then(|index| found.backup_files.get(index));
            for file in of_backup.into_iter().chain(found.log_files.first()) {
                next_sample += Duration::from_millis(file.size / SAMPLE_RATE).min(PAUSE_MAX);
                if let Err(error @ Error::Damaged { .. }) = read_back(&storage, file).await {
                    check_again(placement, locations, &job.subject, &[error]).await;
                }
            }
        }
        sleep(pause).await;
    }
}

/// Checks for all jobs in `location`, after a backup was made, deleted or verified there. It reads the files that
/// `errors` name.
pub(super) async fn check_again<E: Engine>(
    placement: &Placement<E>,
    locations: &Locations,
    location: &str,
    errors: &[Error],
) {
    for kind in [Kind::BackupSchedule, Kind::LogBackup] {
        let job = placement.read_state(|state| state.unfinished_jobs(kind).find(|it| it.subject == location).cloned());
        if let Ok(Some(job)) = job {
            // The next leader checks when it adopts the job.
            let _ = check(placement, locations, &job, errors).await;
        }
    }
}

/// Stores which files of backups a verification has found damaged, also in a location that has no job.
pub(super) async fn remember<E: Engine>(placement: &Placement<E>, location: &str, errors: &[Error], are_all: bool) {
    let names = errors.iter().filter_map(Error::damaged_file).filter(|name| !is_of_log(name));
    let (url, files) = (xxh3_64(location.as_bytes()), Vec::from_iter(names.map(|name| xxh3_64(name.as_bytes()))));
    // The caller must get its result even if another node leads by now.
    let _ = placement.with_state(move |state, batch| state.put_damaged_backup_files(url, &files, are_all, batch)).await;
}

/// Stores the verdict, and returns what it has found if that is good.
async fn check<E: Engine>(
    placement: &Placement<E>,
    locations: &Locations,
    job: &Job,
    errors: &[Error],
) -> Result<Option<(Storage, Restorable)>, JobError> {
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
    let mut damaged_files = placement.read_state(|state| state.job(job.id).map(|job| job.damaged_files.clone()))??;
    errors.iter().for_each(|error| note(&mut damaged_files, error));
    let (mut verdict, mut looks) = (Err(String::new()), 0..2);
    // A deletion or one failed request can spoil a single look.
    while verdict.is_err() && looks.next().is_some() {
        verdict = match inspect(placement, locations, &job.subject, &mut damaged_files).await {
            Ok((storage, found)) if found.to >= needed => Ok((storage, found)),
            Ok((_, found)) if !found.obstacle.is_empty() => Err(found.obstacle),
            Ok(_) => Err(otherwise.to_owned()),
            Err(error) => Err(error.to_string()),
        };
    }
    let damaged_files = newest(damaged_files);
    let checked =
        Job { unrestorable: verdict.as_ref().err().cloned().unwrap_or_default(), damaged_files, ..job.clone() };
    let stored = placement.change_jobs(move |state, _, batch| {
        state.set_unrestorable(&checked, batch);
        Ok(verdict.ok())
    });
    stored.await
}

/// The names of damaged files. Those of the log have the end of their segment, or 0 until it is known.
type Damaged = BTreeMap<String, u64>;

fn is_of_log(name: &str) -> bool {
    name.starts_with("log/")
}

fn note(damaged: &mut Damaged, error: &Error) {
    if let Some(name) = error.damaged_file() {
        damaged.entry(name.to_owned()).or_default();
    }
}

/// Names begin with the timestamp of their backup or run.
fn newest(damaged: Damaged) -> Damaged {
    let (log, backups): (Damaged, Damaged) = damaged.into_iter().partition(|(name, _)| is_of_log(name));
    [log, backups].into_iter().flat_map(|files| files.into_iter().rev().take(DAMAGED_MAX)).collect()
}

/// What can be restored. Fails if the latest moment needs a file that is missing, or is still `damaged`.
async fn inspect<E: Engine>(
    placement: &Placement<E>,
    locations: &Locations,
    location: &str,
    damaged: &mut Damaged,
) -> Result<(Storage, Restorable), BackupError> {
    let storage = locations.open(location)?;
    let history = Owner { placement, storage: &storage, location }.look(false).await?;
    let is_suspect = |segment| damaged.iter().any(|(name, &end)| is_of_log(name) && [0, segment].contains(&end));
    let found = storage.restorable(history, &is_suspect).await?;
    found.damage.iter().for_each(|error| note(damaged, error));
    damaged.retain(|name, end| {
        *end = found.segment_ends.get(name).copied().unwrap_or(*end);
        *end != 0 || !is_of_log(name)
    });
    if let Some(error) = found.damage {
        return Err(error.into());
    }
    for file in found.backup_files.iter().chain(&found.log_files) {
        if damaged.contains_key(&file.name) {
            read_back(&storage, file).await?;
            damaged.remove(&file.name);
        }
    }
    Ok((storage, found))
}

/// Verifies one file at a time among the callers that share `turn`, within the rate limit.
pub(super) async fn read_paced(
    turn: &Mutex<()>,
    rate: &BackupRate,
    storage: &Storage,
    file: &FileInfo,
) -> Result<(), Error> {
    let _turn = turn.lock().await;
    let paced = sleep(rate.time_for(file.size));
    let read = read_back(storage, file).await;
    paced.await;
    read
}

async fn read_back(storage: &Storage, file: &FileInfo) -> Result<(), Error> {
    let (content, file, key) = (storage.target.get(&file.name).await?, file.clone(), storage.key.clone());
    let decoded = crate::blocking::run(move || file.decode(&content, key.as_ref()).map(drop)).await;
    decoded.unwrap_or_else(|error| Err(Error::Refused(error.to_string())))
}
