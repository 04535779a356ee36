//! Listing and verifying a location, with results as the service sends them.
//! `nokv backup --offline` calls these without a cluster.

use nokv_backup::{Claim, Entry, Error, Result, State, Storage, Timeline, Verified, Window};
use nokv_proto::nokvpb::{BackupInfo, BackupInterval, ListBackupsResponse, VerifyBackupResponse, backup_info};

/// Problems that are named in a response.
const PROBLEMS_MAX: usize = 1_000;

/// All backups, oldest first, and the intervals that can be restored.
///
/// # Errors
/// If the location is not available, or no backup can be read because the key is missing or wrong.
pub async fn list(storage: &Storage) -> Result<ListBackupsResponse> {
    list_with(storage, &|_| false).await
}

/// The same, after reading the files again that were found damaged.
pub(super) async fn list_with(
    storage: &Storage,
    is_damaged: &(dyn Fn(&str) -> bool + Sync),
) -> Result<ListBackupsResponse> {
    let entries = storage.backups().await?;
    if !entries.iter().any(|entry| matches!(entry.state, State::Complete(_) | State::Unfinished(_))) {
        for entry in &entries {
            if let State::Damaged(error @ Error::WrongKey { .. }) = &entry.state {
                return Err(error.clone());
            }
        }
    }
    let (mut catalog, owners) = (storage.catalog(entries, is_damaged).await?, storage.owners().await?);
    let windows = log_windows(&storage.timelines_of(&catalog).await?);
    let mut backups = Vec::new();
    for entry in catalog.entries {
        let overlapped_until = match entry.state {
            State::Complete(it) if it.overlapped => match storage.manifest(entry.id).await {
                Err(Error::NotFound { .. }) => continue,
                manifest => manifest?.consistent_from(),
            },
            _ => 0,
        };
        backups.push(BackupInfo { overlapped_until, ..info(entry) });
    }
    for backup in &mut backups {
        backup.without_raw_keys = catalog.without_raw_keys.contains(&backup.id);
        (backup.history, backup.cluster_id) = (backup.cluster_id, owners.cluster_of(backup.cluster_id));
        if let Some(error) = catalog.broken.remove(&backup.id) {
            (backup.state, backup.problem) = (backup_info::State::Damaged.into(), error.to_string());
        }
    }
    let Claim { cluster_id: owner, history, .. } = owners.current().unwrap_or_default();
    let newer_folders = storage.newer_folders().await;
    Ok(ListBackupsResponse { backups, windows, owner, history, newer_folders, ..ListBackupsResponse::default() })
}

pub(super) fn window(it: &Window) -> BackupInterval {
    BackupInterval { from_ts: it.from, to_ts: it.to, history: it.cluster_id }
}

/// The windows that are more than a single backup, oldest first.
fn log_windows(timelines: &[Timeline]) -> Vec<BackupInterval> {
    let all = timelines.iter().flat_map(|timeline| &timeline.windows);
    let mut windows = Vec::from_iter(all.filter(|it| it.from < it.to).map(window));
    windows.sort_by_key(|it| it.from_ts);
    windows
}

fn interval(&(from_ts, to_ts): &(u64, u64)) -> BackupInterval {
    BackupInterval { from_ts, to_ts, history: 0 }
}

fn info(Entry { id, state }: Entry) -> BackupInfo {
    let with = |state: backup_info::State| BackupInfo { id, state: state.into(), ..BackupInfo::default() };
    match state {
        State::Complete(it) => BackupInfo {
            parent: it.parent,
            cluster_id: it.cluster_id,
            scheduled: it.scheduled,
            files: it.files,
            bytes: it.size,
            records: it.records,
            raw_pairs: it.raw_pairs,
            ..with(backup_info::State::Complete)
        },
        State::Unfinished(it) => BackupInfo {
            parent: it.parent,
            cluster_id: it.cluster_id,
            scheduled: it.scheduled,
            ..with(backup_info::State::Unfinished)
        },
        State::Deleting => with(backup_info::State::Deleting),
        State::Damaged(error) => BackupInfo { problem: error.to_string(), ..with(backup_info::State::Damaged) },
    }
}

/// Verifies the backup `id` with those that it depends on; if `id` is 0, all that are not unfinished, and the logs.
///
/// # Errors
/// If the location is not available, or has no backup.
pub async fn verify(
    storage: &Storage,
    id: u64,
    report: &(dyn Fn(&VerifyBackupResponse) + Sync),
) -> Result<VerifyBackupResponse> {
    Ok(verify_with_errors(storage, id, report).await?.0)
}

/// The same, with the errors that the response has as texts.
pub(super) async fn verify_with_errors(
    storage: &Storage,
    id: u64,
    report: &(dyn Fn(&VerifyBackupResponse) + Sync),
) -> Result<(VerifyBackupResponse, Vec<Error>)> {
    let mut ids = vec![id];
    if id == 0 {
        let is_finished = |entry: &Entry| matches!(entry.state, State::Complete(_) | State::Damaged(_));
        ids = storage.backups().await?.into_iter().filter(is_finished).map(|entry| entry.id).collect();
    }
    if ids.is_empty() {
        return Err(Error::Refused("this location has no complete backup".to_owned()));
    }
    let counts = |verified: &Verified| VerifyBackupResponse {
        intact: verified.files,
        damaged: verified.problems.len() as u64,
        ..VerifyBackupResponse::default()
    };
    let mut verified = storage.verify_all(&ids, id == 0, &mut |so_far| report(&counts(so_far))).await?;
    let problems = verified.problems.iter().take(PROBLEMS_MAX).map(ToString::to_string).collect();
    let gaps = verified.gaps.iter().take(PROBLEMS_MAX).map(interval).collect();
    let without_raw_keys = storage.without_raw_keys(&ids).await?;
    let has_log = id == 0 && !storage.log_clusters().await?.is_empty();
    let is_intact = has_log && verified.problems.is_empty();
    let windows = if is_intact { log_windows(&storage.timelines().await?) } else { Vec::new() };
    let counted = counts(&verified);
    let response =
        VerifyBackupResponse { problems, gaps, without_raw_keys, has_log, windows, complete: true, ..counted };
    verified.problems.truncate(PROBLEMS_MAX);
    Ok((response, verified.problems))
}
