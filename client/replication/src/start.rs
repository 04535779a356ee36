//! Setting replication up, and stopping it. The standby is fenced and found empty before the primary learns of it, so a
//! refusal leaves both clusters as they were.

use std::time::Duration;

use nokv_client::{Feature, ShownKey};
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};

use crate::error::{Error, Result, refuse};
use crate::link::{Link, require_close_clocks, require_no_other_peer, settle};
use crate::ranges::Range;
use crate::site::{Side, Site, newest};

/// Choices for [`Link::start_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// Deletes the keys of the cluster that becomes the standby, instead of refusing it if it has any.
    pub overwrite: bool,
    /// How long the primary holds garbage collection for a standby that makes no progress. By default 24 hours, or as
    /// it was set before.
    pub hold_max: Option<Duration>,
}

impl Link {
    /// Makes the second cluster, which must be empty, the standby of the first. [`Link::run`] then copies the data.
    /// Clusters that replicate already, in either direction, stay as they are; a stopped link is resumed.
    ///
    /// # Errors
    /// [`Error::Refused`] if the second cluster has keys, if both are the same, or if one has another peer.
    pub async fn start(&self) -> Result<()> {
        self.start_with(Setup::default()).await
    }

    /// Like [`Link::start`], with other choices.
    ///
    /// # Errors
    /// As [`Link::start`].
    pub async fn start_with(&self, setup: Setup) -> Result<()> {
        settle(|| self.try_start(setup)).await
    }

    async fn try_start(&self, setup: Setup) -> Result<()> {
        let (mut primary, mut standby) = self.sides().await?;
        require_no_other_peer(&primary, &standby)?;
        require_no_other_peer(&standby, &primary)?;
        let is_linked = primary.is_linked_to(&standby);
        if (primary.role(), standby.role()) == (Role::None, Role::None) {
            primary.open().await?;
            standby.open().await?;
            reserve(&primary, &mut standby, setup).await?;
        }
        match (primary.role(), standby.state()) {
            (Role::None, (Role::Standby, Phase::Preparing)) => prepare(&mut primary, &mut standby, setup).await?,
            (Role::Primary, (Role::Standby, Phase::Preparing)) if is_linked => {
                prepare(&mut primary, &mut standby, setup).await?;
            }
            (Role::None, (Role::Standby, _)) if is_linked && !primary.record.forced => {
                primary.open().await?;
                primary.adopt(&standby, standby.record.resolved_ts.max(standby.record.copy_ts)).await?;
            }
            (Role::Primary, (Role::Standby, _)) | (Role::Standby, (Role::Primary | Role::Standby, _)) if is_linked => {}
            _ => return refuse(diverged(&primary, &standby)),
        }
        let Some(hold_max) = setup.hold_max else { return Ok(()) };
        let hold_max_ms = u64::try_from(hold_max.as_millis()).unwrap_or(u64::MAX).max(1);
        let primary = if standby.role() == Role::Primary { &mut standby } else { &mut primary };
        primary.change(|record| record.hold_max_ms = hold_max_ms).await
    }

    /// Stops replication: see [`Site::stop`]. A standby whose initial copy is complete stays one.
    ///
    /// # Errors
    /// [`Error::Refused`] if the clusters do not belong together.
    pub async fn stop(&self) -> Result<()> {
        let (first, second) = settle(|| self.linked_sides()).await?;
        for side in [first, second] {
            if side.role() != Role::Standby || !side.is_complete() {
                side.site.stop().await?;
            }
        }
        Ok(())
    }
}

/// Why two clusters of which at least one has a role cannot be started.
fn diverged(first: &Side<'_>, second: &Side<'_>) -> String {
    let (alone, other) = if first.role() == Role::None { (first, second) } else { (second, first) };
    if alone.role() == Role::None && alone.record.forced && alone.is_linked_to(other) {
        return format!("{alone} was promoted; make {other} its standby with `nokv replication rejoin`");
    }
    if other.role() == Role::Standby && alone.is_linked_to(other) {
        return format!("{other} is a standby; specify {alone} as the primary, or run `nokv replication promote`");
    }
    let command = if other.role() == Role::Standby && other.is_complete() { "promote" } else { "stop" };
    format!("{other} still has its role from an earlier replication; end it with `nokv replication {command}`")
}

/// Stores that a cluster without a role is to become the standby.
async fn reserve(primary: &Side<'_>, standby: &mut Side<'_>, setup: Setup) -> Result<()> {
    for side in [primary, &*standby] {
        // Without an answer, placement refuses later.
        if let Some(version) = side.site.control.cluster_version().await {
            version.require(Feature::Standby).map_err(|disabled| Error::Refused(format!("{side}: {disabled}")))?;
        }
    }
    require_close_clocks(primary, standby).await?;
    require_empty(standby, setup).await?;
    let link_id = primary.site.timestamp().await?.0;
    let edit = |record: &mut ReplicationRecord| *record = ReplicationRecord { link_id, ..beginning(record, primary) };
    standby.enter(Role::Standby, Phase::Preparing, edit).await
}

/// Fences and clears the standby, tells the primary, and chooses the timestamp of the initial copy.
async fn prepare(primary: &mut Side<'_>, standby: &mut Side<'_>, setup: Setup) -> Result<()> {
    standby.mark(State::Standby, 0).await?;
    if let Err(refusal) = require_empty(standby, setup).await {
        // A key was written between the first look and the fence.
        if matches!(refusal, Error::Refused(_)) {
            standby.leave().await?;
        }
        return Err(refusal);
    }
    standby.step_everywhere(standby.request(Step::Trim, Range::default(), 0)).await?;
    if primary.role() == Role::None {
        primary.open().await?;
        let now = primary.site.timestamp().await?.0;
        primary.adopt(standby, now).await?;
    }
    let copy_ts = primary.site.timestamp().await?.0;
    standby.begin_copy(copy_ts, vec![Range::default()]).await
}

async fn require_empty(standby: &Side<'_>, setup: Setup) -> Result<()> {
    if setup.overwrite {
        return Ok(());
    }
    let found = standby.step_everywhere(standby.request(Step::Inspect, Range::default(), 0)).await?.found;
    found.map_or(Ok(()), |key| {
        refuse(format!(
            "{standby} is not empty: it has the key {}; check that it is the standby and not the primary, then \
             specify an empty cluster, or --overwrite to delete its keys",
            ShownKey::new(&key)
        ))
    })
}

/// The record of a new role towards `peer`: it keeps only what must never fall.
pub(crate) fn beginning(record: &ReplicationRecord, peer: &Side<'_>) -> ReplicationRecord {
    ReplicationRecord {
        revision: record.revision,
        epoch: record.epoch,
        highest_ts: record.highest_ts,
        allocated_ts: record.allocated_ts,
        hold_max_ms: record.hold_max_ms,
        link_id: peer.record.link_id,
        peer_cluster_id: peer.cluster_id,
        peer_address: peer.site.name().to_owned(),
        ..ReplicationRecord::default()
    }
}

impl Side<'_> {
    /// Makes a cluster without a role the primary of `standby`. It holds garbage collection at `from`, and its clock
    /// moves above all that the standby has allocated.
    pub(crate) async fn adopt(&mut self, standby: &Side<'_>, from: u64) -> Result<()> {
        let highest_ts = self.record.highest_ts.max(newest(&standby.record));
        let copy_ts = if standby.is_complete() { 0 } else { from };
        let edit = |record: &mut ReplicationRecord| {
            *record = ReplicationRecord { resolved_ts: from, copy_ts, highest_ts, ..beginning(record, standby) };
        };
        self.enter(Role::Primary, Phase::Streaming, edit).await
    }

    /// Gives the role up without touching any key.
    async fn leave(&mut self) -> Result<()> {
        let phase = if self.state() == (Role::Primary, Phase::Streaming) { Phase::Streaming } else { Phase::Opening };
        let edit = |record: &mut ReplicationRecord| {
            if record.role() == Role::Standby {
                (record.link_id, record.peer_cluster_id) = (0, 0);
            }
            record.set_mode(Mode::Asynchronous);
        };
        self.enter(Role::None, phase, edit).await?;
        self.open().await
    }
}

impl Site {
    /// Ends this cluster's part in replication; the other one need not be reachable. A primary releases garbage
    /// collection and no longer waits for the standby. A standby whose initial copy is incomplete accepts writes again,
    /// and keeps what was copied, which is not a consistent state.
    ///
    /// # Errors
    /// [`Error::Refused`] for a complete standby: see [`Site::promote`].
    pub async fn stop(&self) -> Result<()> {
        settle(|| self.try_stop()).await
    }

    async fn try_stop(&self) -> Result<()> {
        let mut side = self.side().await?;
        match side.state() {
            (Role::None, _) => side.open().await,
            (Role::Primary, _) | (Role::Standby, Phase::Preparing) => side.leave().await,
            (Role::Standby, _) if side.is_complete() => refuse(format!(
                "{side} is a standby; stop replication on its primary, or make it writable with `nokv replication \
                 promote`"
            )),
            (Role::Standby, _) => side.force_promotion().await,
        }
    }
}
