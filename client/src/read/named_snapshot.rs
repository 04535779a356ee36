//! Snapshots under a name: placement keeps them, and old versions with them, until they are dropped.
//! A cluster without placement has none.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::history::Cause;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ChangeSnapshotRequest, ViewRequest};
use tonic::{Code, Response, Status};

use super::snapshot::Snapshot;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::placement::link::{PlacementLeader, PlacementLink, may_have_moved};
use crate::refusal::THIS_CLIENT;
use crate::routing::budget::{Budget, Wait};
use crate::rpc::grpc::status_text;

/// A named snapshot, as listed by [`Client::list_snapshots`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedSnapshot {
    /// Its name.
    pub name: String,
    /// Its timestamp.
    pub version: Timestamp,
    ended_by: Option<Cause>,
}

impl NamedSnapshot {
    /// False if a restore, a recovery, a salvage or replication may have removed or replaced its data.
    pub fn is_intact(&self) -> bool {
        self.ended_by.is_none()
    }
}

impl Client {
    /// Creates a named snapshot of the current keyspace. Garbage collection keeps its versions until it is dropped.
    ///
    /// # Errors
    /// [`Error::Refused`] if the name already exists or the cluster has no placement; [`Error::Unavailable`] at the
    /// deadline.
    pub async fn create_snapshot(&self, name: &str) -> Result<Snapshot> {
        let mut budget = self.budget("create snapshot");
        let version = self.allocate_ts(&mut budget).await?;
        if let Err(error) = self.change_snapshot(name, version, &mut budget).await {
            // Asked again after a lost response, placement refuses what is there. Nobody else has this timestamp.
            let is_ours = |known: &NamedSnapshot| known.name == name && known.version == version;
            let is_refused = matches!(error, Error::Refused { .. });
            if !is_refused || !self.list_snapshots_within(&mut budget).await?.iter().any(is_ours) {
                return Err(error);
            }
        }
        Ok(self.snapshot_of(version))
    }

    /// The keyspace as of the moment at which the snapshot `name` was created.
    ///
    /// # Errors
    /// [`Error::Refused`] if the snapshot does not exist, or is not [intact](NamedSnapshot::is_intact); otherwise as
    /// [`Client::create_snapshot`].
    pub async fn named_snapshot(&self, name: &str) -> Result<Snapshot> {
        let known = self.list_snapshots().await?.into_iter().find(|known| known.name == name);
        let missing = || refused(THIS_CLIENT, errors::tag(ErrorCode::NotFound, format!("snapshot {name:?} not found")));
        let NamedSnapshot { version, ended_by, .. } = known.ok_or_else(missing)?;
        let Some(cause) = ended_by else { return Ok(self.snapshot_of(version)) };
        let (state, advice) = match cause.is_repair() {
            true => ("may be incomplete", format!("to read what is left, use its timestamp {version}")),
            false => ("has lost its data", "drop it".to_owned()),
        };
        let reason = format!("snapshot {name:?} {state}, because {}; {advice}", cause.clause());
        Err(refused(THIS_CLIENT, errors::tag(ErrorCode::HistoryEnded, reason)))
    }

    /// All named snapshots, by name.
    ///
    /// # Errors
    /// As [`Client::create_snapshot`].
    pub async fn list_snapshots(&self) -> Result<Vec<NamedSnapshot>> {
        self.list_snapshots_within(&mut self.budget("list snapshots")).await
    }

    /// Drops the snapshot `name`. Versions that only it needed are eventually garbage collected.
    ///
    /// # Errors
    /// As [`Client::named_snapshot`].
    pub async fn drop_snapshot(&self, name: &str) -> Result<()> {
        self.change_snapshot(name, Timestamp::ZERO, &mut self.budget("drop snapshot")).await
    }

    async fn list_snapshots_within(&self, budget: &mut Budget) -> Result<Vec<NamedSnapshot>> {
        let view = self.ask_placement(budget, |leader| async move {
            let request = ViewRequest { cluster_id: leader.cluster_id, ended_max: 0 };
            PlacementClient::new(leader.channel()).view(request).await
        });
        let named = |it: nokv_proto::nokvpb::Snapshot| NamedSnapshot {
            ended_by: it.ended_by.map(|_| it.ended_by()),
            name: it.name,
            version: Timestamp(it.timestamp),
        };
        let mut snapshots: Vec<_> = view.await?.snapshots.into_iter().map(named).collect();
        snapshots.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(snapshots)
    }

    /// Has placement keep a snapshot, or drop it if the timestamp is zero.
    async fn change_snapshot(&self, name: &str, timestamp: Timestamp, budget: &mut Budget) -> Result<()> {
        let tries = AtomicU32::new(0);
        let answer = self.ask_placement(budget, |leader| {
            tries.fetch_add(1, Ordering::Relaxed);
            let request =
                ChangeSnapshotRequest { cluster_id: leader.cluster_id, name: name.to_owned(), timestamp: timestamp.0 };
            async move { PlacementClient::new(leader.channel()).change_snapshot(request).await }
        });
        let answer = answer.await?;
        if answer.refused.is_empty() {
            return Ok(());
        }
        // An earlier try may have dropped it, and its response was lost.
        let was_repeated = timestamp.is_zero() && tries.load(Ordering::Relaxed) > 1;
        if was_repeated && !self.list_snapshots_within(budget).await?.iter().any(|known| known.name == name) {
            return Ok(());
        }
        Err(refused("placement", errors::of_placement(&answer.code, &answer.refused)))
    }

    /// Asks placement's leader, and waits for one while there is none.
    pub(crate) async fn ask_placement<T, F>(
        &self,
        budget: &mut Budget,
        call: impl Fn(PlacementLeader) -> F,
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let Some(link) = self.inner.router.placement() else {
            let reason = "named snapshots require a cluster with placement; connect with Client::connect_to_cluster";
            return Err(refused(THIS_CLIENT, reason.to_owned()));
        };
        loop {
            let status = match tokio::time::timeout(budget.remaining(), link.ask(&call)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(status)) => status,
                Err(_) => return Err(budget.expired()),
            };
            let reason = format!("placement: {}", status_text(&status));
            // A broken connection has other codes too, and so has a rejected certificate.
            let is_broken = may_have_moved(&status) && !PlacementLink::is_refused(&status);
            if !is_broken && !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) {
                return Err(refused("placement", errors::of_status(&status)));
            }
            budget.note_unreachable(reason);
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }
}

fn refused(address: &str, reason: String) -> Error {
    Error::Refused { address: address.to_owned(), reason }
}
