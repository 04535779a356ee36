//! The location that a request means. If the request names none, it is the cluster's own, or else the node's first.
//! Backups, the log backup and restores all open their location here.

use nokv_backup::{Error, Location, Locations, Storage};
use nokv_engine::Engine;
use nokv_placement::state::State;
use nokv_proto::version::Feature;
use xxhash_rust::xxh3::xxh3_64;

use super::coordinator::Result;
use crate::placement::Placement;

/// Opens `url`, and returns its normal form too. An empty `url` is the default location.
/// A node without `--backup-location` rejects a directory that has only other files.
pub(crate) async fn locate<E: Engine>(
    placement: &Placement<E>,
    locations: &Locations,
    url: &str,
) -> Result<(String, Storage)> {
    let (own, version) = placement.read_state(|state| (own_location(state, locations), state.cluster_version()))?;
    let location = locations.resolve(own.as_deref().filter(|_| url.is_empty()).unwrap_or(url))?.to_string();
    if locations.is_unrestricted() && !version.enables(Feature::BackupPolicy) {
        return Err(Error::Refused(format!(
            "backup location {location} is not allowed below cluster version 0.5: start every node with \
             --backup-location {location}, or run `nokv cluster upgrade finish`"
        ))
        .into());
    }
    let storage = locations.open(&location)?;
    if locations.is_unrestricted()
        && let Some(objection) = storage.objection().await?
    {
        return Err(Error::Refused(format!("backup location {location} {objection}")).into());
    }
    Ok((location, storage))
}

/// The location of the schedule or of the log backup, if it replaces the first `--backup-location` as the default.
fn own_location(state: &State, locations: &Locations) -> Option<String> {
    let schedule = state.backup_schedule();
    let own = schedule.map(|it| it.location.clone()).or_else(|| state.log_backup().map(|task| task.target));
    // A restored cluster that has never written to its first location would find only its parent's data there.
    let is_of_parent = |first: Location| {
        state.lineage().histories.iter().any(|it| it.restored_from.is_some())
            && state.backup_location(xxh3_64(first.to_string().as_bytes())).is_none()
    };
    let is_default = schedule.is_some_and(|it| it.is_policy) || locations.resolve("").ok().is_none_or(is_of_parent);
    own.filter(|_| is_default)
}
