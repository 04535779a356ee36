//! Two clusters. Each operation reads both records, and continues from the phases that it finds there.
//! The operations are `impl Link` blocks in the files named after them.

use futures_util::future::join_all;
use nokv_client::jobs::{Owner, beside};
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::Role;
use tokio::time::sleep;

use crate::error::{Error, Result, refuse};
use crate::options::Options;
use crate::site::{POLL, Side, Site};

/// How often an operation begins again because a record has changed under it.
const ATTEMPTS_MAX: u32 = 20;
/// How far one cluster's clock may be moved ahead to pass the other's. Entries expire early by as much.
const CLOCK_STEP_MAX_MS: u64 = 60_000;

/// Two clusters that replicate, or are to. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Link {
    pub(crate) first: Site,
    pub(crate) second: Site,
    pub(crate) confirmed: Option<u64>,
}

impl Link {
    /// The order matters only to [`Link::start`], which makes `first` the primary.
    pub fn new(first: Site, second: Site) -> Self {
        Link { first, second, confirmed: None }
    }

    /// The same with other settings for both sites.
    #[must_use]
    pub fn with_options(self, options: Options) -> Self {
        Link { first: self.first.with_options(options), second: self.second.with_options(options), ..self }
    }

    /// Lets [`Link::start_with`] overwrite the cluster with this id even if it seems to have the better data.
    #[must_use]
    pub fn confirming(self, cluster_id: u64) -> Self {
        Link { confirmed: Some(cluster_id), ..self }
    }

    pub(crate) fn jobs(&self, kind: Kind, owner: &str) -> [Owner; 2] {
        [self.first.job(kind, owner), self.second.job(kind, owner)]
    }

    /// Both records, in epochs and phases that they had at the same moment.
    pub(crate) async fn sides(&self) -> Result<(Side<'_>, Side<'_>)> {
        let before = self.first.side().await?;
        let second = self.second.side().await?;
        let first = self.first.side().await?;
        if first.cluster_id == second.cluster_id {
            return refuse(format!(
                "{first} and {second} are the same cluster; specify a node of each of two clusters"
            ));
        }
        if (before.record.epoch, before.phase()) != (first.record.epoch, first.phase()) {
            return Err(Error::Superseded);
        }
        Ok((first, second))
    }

    /// The same, of clusters that belong together.
    pub(crate) async fn linked_sides(&self) -> Result<(Side<'_>, Side<'_>)> {
        let (first, second) = self.sides().await?;
        require_linked(&first, &second).map(|()| (first, second))
    }
}

pub(crate) fn require_linked(first: &Side<'_>, second: &Side<'_>) -> Result<()> {
    if first.is_linked_to(second) {
        return Ok(());
    }
    require_no_other_peer(first, second)?;
    require_no_other_peer(second, first)?;
    refuse(format!("replication between {first} and {second} is not set up; run `nokv replication start`"))
}

pub(crate) fn require_no_other_peer(side: &Side<'_>, other: &Side<'_>) -> Result<()> {
    let role = match side.role() {
        Role::Primary => "primary",
        Role::Standby => "standby",
        Role::None => return Ok(()),
    };
    let (peer, address) = (side.record.peer_cluster_id, &side.record.peer_address);
    if peer == other.cluster_id {
        return Ok(());
    }
    let command = if side.role() == Role::Standby && side.is_complete() { "promote" } else { "stop" };
    refuse(format!(
        "{side} is the {role} of cluster {peer} (last reached at {address}), not of {other}; check the addresses, or \
         end that replication with `nokv replication {command}`"
    ))
}

/// The primary's clock is about to be moved above that of `standby`, which must still allocate timestamps.
pub(crate) async fn require_close_clocks(primary: &Side<'_>, standby: &Side<'_>) -> Result<()> {
    let theirs = standby.site.timestamp().await?;
    let ahead_ms = theirs.physical_ms().saturating_sub(primary.site.timestamp().await?.physical_ms());
    if ahead_ms > CLOCK_STEP_MAX_MS {
        return refuse(format!(
            "the clock of {standby} is {} s ahead of that of {primary}, and the limit is {} s; correct the clocks",
            ahead_ms / 1_000,
            CLOCK_STEP_MAX_MS / 1_000
        ));
    }
    Ok(())
}

/// Runs an operation as the owner of `jobs`, and leaves its error in them.
pub(crate) async fn owning<T>(jobs: &[Owner], operation: impl Future<Output = Result<T>>) -> Result<T> {
    let outcome = beside(jobs, Box::pin(operation)).await;
    // A refused operation may have named the wrong cluster, whose jobs are not its own.
    if let Err(error @ (Error::Cluster { .. } | Error::Lagging { .. })) = &outcome {
        error.report_to(jobs);
        let reports: Vec<_> = jobs.iter().map(Owner::give_up).collect();
        join_all(reports).await;
    }
    outcome
}

/// Repeats an operation while it is superseded.
pub(crate) async fn settle<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(Error::Superseded) => sleep(POLL).await,
            outcome => return outcome,
        }
    }
    attempt().await
}
