//! What a request means where it names no backup, no timestamp, or a history as the cluster's status shows it.
//! The warnings about such a choice are sent before the restore changes anything.

use std::collections::BTreeSet;

use nokv_backup::{Locations, State, Storage, Timeline};
use nokv_proto::nokvpb::{RestoreRequest, RestoreSource};

use super::plan::moment;
use super::{END_OF_LOG, Plan, Result};

/// The request with the location's id of its history. In a location of `nokv backup enable`, the default is the end of
/// the log. In other locations it is the newest backup, as in releases 0.3 and 0.4.
pub(crate) async fn with_defaults(storage: &Storage, request: &RestoreRequest) -> Result<RestoreRequest> {
    let mut source = request.source.clone().unwrap_or_default();
    if source.backup == 0 && source.to == 0 && storage.has_policy().await? {
        source.to = END_OF_LOG;
    }
    Ok(RestoreRequest { source: Some(source), history: named_history(storage, request).await?, ..request.clone() })
}

/// The history that the request names, directly or by a generation in which it has a backup; 0 if it names none.
pub(super) async fn named_history(storage: &Storage, request: &RestoreRequest) -> Result<u64> {
    let entries = if request.generation == 0 { Vec::new() } else { storage.backups().await? };
    if entries.iter().any(|entry| entry.history() == Some(request.history)) {
        return Ok(request.history);
    }
    for entry in entries.iter().rev() {
        if let State::Complete(backup) = entry.state
            && storage.extension(entry.id).await?.generation == request.generation
        {
            return Ok(backup.cluster_id);
        }
    }
    Ok(request.history)
}

/// Warnings about the data that `plan` does not restore from `location`, although the request has not excluded it.
pub(super) async fn notes(plan: &Plan, locations: &Locations, location: &str, request: &RestoreRequest) -> Vec<String> {
    let RestoreSource { backup, to, location: named, .. } = request.source.clone().unwrap_or_default();
    if backup != 0 {
        return Vec::new();
    }
    let mut notes = match plan.storage.timelines().await {
        Ok(timelines) => of_timelines(plan, &timelines, request.history != 0, to),
        Err(error) => vec![format!("could not check whether the location has newer data: {error}")],
    };
    if to == 0 || to == END_OF_LOG {
        let mut newer = BTreeSet::new();
        for folder in plan.storage.newer_folders().await {
            newer.insert(format!("{location}/{folder}"));
        }
        if named.is_empty() {
            newer.extend(locations.newer_than(location, &plan.storage).await);
        }
        for url in newer {
            notes.push(format!(
                "{url} has newer data, which this restore does not use; see `nokv backup list --location {url}`"
            ));
        }
    }
    notes
}

fn of_timelines(plan: &Plan, timelines: &[Timeline], is_named: bool, to: u64) -> Vec<String> {
    let Some(own) = timelines.iter().find(|it| it.history.id == plan.history()) else { return Vec::new() };
    let mut notes = Vec::new();
    if timelines.len() > 1 && !is_named {
        notes.push(format!(
            "this restore uses history {} of cluster {}; `nokv backup list` shows the other histories, and --history \
             selects one",
            own.history.id, own.history.cluster_id
        ));
    }
    if let Some(latest) = own.latest().filter(|&latest| to == 0 && latest > plan.timestamp()) {
        notes.push(format!(
            "this restore ends at {}, but the log backup continues to {}; use --to {latest} to restore the later \
             commits too",
            moment(plan.timestamp()),
            moment(latest)
        ));
    }
    notes
}
