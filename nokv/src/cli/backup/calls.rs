//! Calls of `nokvpb.Backup`. They may take hours, so `--timeout` limits only the search for placement's leader.
//! Progress is shown on standard error, if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::backup_policy_client::BackupPolicyClient;
use nokv_proto::nokvpb::{ListBackupsRequest, ListBackupsResponse};
use nokv_proto::version::Feature;
use nokv_server::backup::DELETION_BEGUN;
use nokv_transport::Channel;
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::command::{LocationArgs, OwnerArgs};
use crate::cli::cluster::attempts::Attempts;
use crate::cli::exit::{Failure, note};
use crate::cli::region::args::ClusterArgs;

/// Runs `call` on placement's leader, and again on the next one if that fails.
pub(super) fn on_leader<T>(
    cluster: &ClusterArgs,
    call: impl AsyncFnMut(BackupClient<Channel>) -> Result<T, Status>,
) -> impl Future<Output = Result<T, Failure>> {
    on_service(cluster, Feature::Backup, BackupClient::<Channel>::new, call)
}

/// As [`on_leader`], for `nokvpb.BackupPolicy`.
pub(super) fn on_policy_leader<T>(
    cluster: &ClusterArgs,
    call: impl AsyncFnMut(BackupPolicyClient<Channel>) -> Result<T, Status>,
) -> impl Future<Output = Result<T, Failure>> {
    on_service(cluster, Feature::BackupPolicy, BackupPolicyClient::<Channel>::new, call)
}

async fn on_service<C, T>(
    cluster: &ClusterArgs,
    feature: Feature,
    connect: fn(Channel) -> C,
    mut call: impl AsyncFnMut(C) -> Result<T, Status>,
) -> Result<T, Failure> {
    let mut placement = cluster.placement()?;
    loop {
        let leader = match placement.link().leader().await {
            Ok(leader) => leader,
            Err(status) => {
                placement.pause(&status).await?;
                continue;
            }
        };
        let began = Instant::now();
        let status = match call(connect(leader.channel())).await {
            Ok(answer) => return Ok(answer),
            Err(status) => status,
        };
        let status = match status.code() {
            _ if status.metadata().contains_key(DELETION_BEGUN) => {
                return Err(
                    Failure::error(status.message()).after_change("see `nokv backup list`, and repeat the command")
                );
            }
            Code::FailedPrecondition | Code::Aborted => return Err(Failure::refused(status.message())),
            Code::Unimplemented => return Err(Failure::refused(feature.refusal())),
            // The connection has broken.
            Code::Unknown | Code::Cancelled | Code::Internal => Status::unavailable(status.message()),
            _ => placement.link().explain(&leader, status),
        };
        placement.link().lost(&leader);
        if began.elapsed() > Duration::from_secs(1) {
            // A new search for the leader, with a new timeout.
            let known = placement.link().addresses();
            placement = cluster.placement()?;
            placement.link().learn(known);
        }
        placement.pause(&status).await?;
    }
}

/// As [`on_leader`], for a call that changes something.
pub(super) async fn change_on_leader<T>(
    cluster: &ClusterArgs,
    mut call: impl AsyncFnMut(BackupClient<Channel>) -> Result<T, Status>,
) -> Result<T, Failure> {
    let attempts = Attempts::default();
    attempts.conclude(on_leader(cluster, async |client| attempts.send(call(client)).await).await)
}

impl OwnerArgs {
    /// Runs `command`. If it fails after it may have taken the location over, the exit code is 3.
    /// If it succeeds in the location of another cluster, a note says so.
    pub(super) async fn run<T>(
        self,
        at: &LocationArgs,
        command: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let request = ListBackupsRequest { location: at.location.clone(), owner_only: true };
        let look = async || {
            let listed = on_leader(&at.cluster, async |mut client| client.list_backups(request.clone()).await).await;
            listed.map(Response::into_inner)
        };
        let is_denied = |it: ListBackupsResponse| !it.denied.is_empty() || it.guest_of != 0;
        let takes_over = self.take_over && is_denied(look().await?);
        let failure = match command.await {
            Err(failure) if takes_over => failure,
            Err(failure) => return Err(failure),
            Ok(answer) => {
                if let Ok(ListBackupsResponse { guest_of: owner @ 1.., location, .. }) = look().await {
                    note(&format!(
                        "{location} belongs to cluster {owner}, so this cluster keeps its backups beside those of the \
                         owner; if this cluster replaces the owner, add --take-over"
                    ));
                }
                return Ok(answer);
            }
        };
        let verb = match look().await.map(is_denied) {
            Ok(true) if matches!(failure.reason, Some("refused" | "not_found" | "exists")) => return Err(failure),
            Ok(false) => "has",
            _ => "may have",
        };
        let advice = failure.advice.clone().unwrap_or_else(|| "repeat the command".to_owned());
        Err(failure.after_change(format!(
            "{advice}; this cluster {verb} taken the location over, and a former owner now needs --take-over"
        )))
    }
}

/// A progress line in indicatif's `template`, which disappears when it is dropped.
pub(crate) fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(0).with_style(style)
}

/// A stream has ended before its last message.
pub(super) fn interrupted() -> Status {
    Status::unavailable("the node has closed the connection")
}
