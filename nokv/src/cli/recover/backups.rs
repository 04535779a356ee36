//! Says up to which time the cluster's backups can be restored, before a recovery changes any region.
//! This only informs: a recovery deletes no backup, and must work while the backup location is unavailable.

use std::time::Duration;

use nokv_client::{PlacementLeader, PlacementLink};
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::backup_info::State;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::{BackupInfo, ListBackupsRequest, ListBackupsResponse, LogBackupRequest};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::next_command::{list_flag, printed};
use crate::cli::exit::Failure;
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

/// The latest timestamp that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Latest {
    timestamp: u64,
    /// The history of the log backup that ends there, or `None` for a backup.
    log_history: Option<u64>,
}

/// Lines for the operator. There are none if the cluster has no backups.
pub(super) async fn describe(cluster: &ClusterArgs) -> Result<Vec<String>, Failure> {
    let placement = cluster.placement()?;
    let get_log = |leader: PlacementLeader| async move {
        FeedStateClient::new(leader.channel()).get_log_backup(LogBackupRequest {}).await
    };
    // Placement's surviving replica may have missed the start of the log backup. The default location is read then.
    let task = placement.link().ask(get_log).await.ok().and_then(|response| response.task);
    let location = task.map(|task| task.target);
    let latest = match list(placement.link(), location.clone().unwrap_or_default(), cluster.stores.timeout).await {
        Ok((cluster_id, listed)) => latest_of(&listed, cluster_id),
        // The cluster has no backup location.
        Err(status) if location.is_none() && status.code() == Code::FailedPrecondition => None,
        Err(status) => {
            let reason = PlacementLink::reason(&status);
            return Ok(vec![format!("failed to read the backups and the log backup: {reason}")]);
        }
    };
    Ok(latest.map(|latest| lines(latest, location)).unwrap_or_default())
}

/// Returns the cluster's id, and the contents of the location.
async fn list(link: &PlacementLink, location: String, wait: Duration) -> Result<(u64, ListBackupsResponse), Status> {
    let leader = link.leader().await?;
    let mut client = BackupClient::new(leader.channel());
    let request = ListBackupsRequest { location, ..ListBackupsRequest::default() };
    let listed = timeout(wait, client.list_backups(request)).await;
    let listed = listed.map_err(|_| Status::deadline_exceeded("request timed out; raise --timeout"))??;
    Ok((leader.cluster_id, listed.into_inner()))
}

/// A location can also hold the backups of other clusters, which are ignored.
fn latest_of(listed: &ListBackupsResponse, cluster_id: u64) -> Option<Latest> {
    let is_own = |backup: &&BackupInfo| backup.cluster_id == cluster_id && backup.state() == State::Complete;
    let own = Vec::from_iter(listed.backups.iter().filter(is_own));
    let backups = own.iter().map(|backup| Latest { timestamp: backup.id, log_history: None });
    let windows = listed.windows.iter().filter(|window| own.iter().any(|backup| backup.history == window.history));
    let logs = windows.map(|window| Latest { timestamp: window.to_ts, log_history: Some(window.history) });
    backups.chain(logs).max_by_key(|latest| latest.timestamp)
}

fn lines(Latest { timestamp, log_history }: Latest, location: Option<String>) -> Vec<String> {
    let (source, flags) = match log_history {
        // A node of release 0.3 reports no history.
        Some(history) => {
            let history = list_flag("--history", (history != 0).then_some(history));
            ("the log backup", [history, list_flag("--to", [timestamp])].concat())
        }
        None => ("the newest backup", list_flag("--backup", [timestamp])),
    };
    let restore = printed("restore", location.into_iter().chain(flags));
    vec![
        format!("{source} has all commits up to {timestamp} ({})", date_of(timestamp)),
        format!("the survivors may lack some of these commits; to keep them, run {restore} on a new cluster"),
    ]
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::BackupInterval;

    use super::*;

    #[test]
    fn the_advised_restore_uses_only_the_backups_of_this_cluster() {
        let backup = |id, cluster_id, history| BackupInfo { id, cluster_id, history, ..BackupInfo::default() };
        let window = |to_ts, history| BackupInterval { to_ts, history, ..BackupInterval::default() };
        let listed = ListBackupsResponse {
            backups: vec![backup(10, 1, 7), backup(40, 2, 8), backup(60, 3, 9)],
            windows: vec![window(20, 7), window(50, 8)],
            ..ListBackupsResponse::default()
        };
        let advice = |cluster_id| latest_of(&listed, cluster_id).map(|latest| lines(latest, None).concat());
        assert!(advice(1).unwrap().contains("`nokv restore --history 7 --to 20`"));
        assert!(advice(3).unwrap().contains("`nokv restore --backup 60`"));
        assert_eq!(advice(4), None);
    }
}
