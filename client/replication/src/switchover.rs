//! A planned exchange of roles, which loses nothing. It can be aborted while the primary is draining; once that is
//! stored as a standby, it can only be finished. At no moment do both clusters accept writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nokv_client::Timestamp;
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::State;
use tokio::time::{Instant, sleep};

use crate::error::{Error, Result, refuse};
use crate::failpoints::SWITCH_WITHOUT_CATCHING_UP;
use crate::link::{Link, owning, settle};
use crate::metadata;
use crate::preflight::Preview;
use crate::site::{POLL, Side, Site, newest};

/// Time for prewritten transactions to commit by themselves, before the rest are rolled back.
const GRACE: Duration = Duration::from_millis(200);

impl Link {
    /// Makes `to`, which is one of the two sites, the primary, and the other its standby. Returns the last timestamp of
    /// the former primary, or zero if `to` has been the primary all along. It needs a running [`Link::run`].
    ///
    /// After an error the clusters may refuse writes: repeat the call, or see [`Link::abort_switchover`].
    ///
    /// # Errors
    /// [`Error::Lagging`] if the standby does not catch up; [`Error::Refused`] if it is incomplete or was promoted, or
    /// if the switchover is aborted meanwhile; [`Error::Cluster`] with the code `disk_full` if it would reject writes.
    pub async fn switchover(&self, to: &Site) -> Result<Timestamp> {
        let (to, has_begun) = (to.side().await?.cluster_id, AtomicBool::new(false));
        owning(&self.jobs(Kind::Switchover, "switchover command"), settle(|| self.try_switchover(to, &has_begun))).await
    }

    /// Runs the checks of [`Link::switchover`], and changes nothing.
    ///
    /// # Errors
    /// As [`Link::switchover`].
    pub async fn preview_switchover(&self, to: &Site) -> Result<Preview> {
        let to = to.side().await?.cluster_id;
        let (old, new) = settle(|| self.check_switchover(to)).await?;
        Ok(Preview::harmless(&old, format!("make {new} the primary, and {old} its standby")))
    }

    /// Names the users, roles, tokens and keyspaces that only the standby `to` has. A switchover to it makes them valid
    /// in both clusters.
    ///
    /// # Errors
    /// [`Error::Cluster`] if a cluster does not respond, or refuses.
    pub async fn shared_by_switchover(&self, to: &Site) -> Result<Vec<String>> {
        let (new, (first, second)) = (to.side().await?, settle(|| self.linked_sides()).await?);
        let Some(old) = [first, second].into_iter().find(|old| new.is_standby_of(old)) else { return Ok(Vec::new()) };
        Ok(metadata::preview(&old, &new).await?.own)
    }

    /// Returns the former and the new primary.
    async fn check_switchover(&self, to: u64) -> Result<(Side<'_>, Side<'_>)> {
        let (old, mut new) = match self.linked_sides().await? {
            (first, second) if second.cluster_id == to => (first, second),
            (first, second) if first.cluster_id == to => (second, first),
            (first, second) => return refuse(format!("cluster {to} is neither {first} nor {second}")),
        };
        if let Some(promoted) = [&old, &new].into_iter().find(|side| side.record.forced) {
            return refuse(format!("{promoted} was promoted by force; see `nokv replication rejoin`"));
        }
        old.require_unfenced()?;
        new.require_unfenced()?;
        old.require_ready(true).await?;
        new.require_ready(true).await?;
        match (old.state(), new.role()) {
            ((Role::Primary, phase), Role::Standby) => {
                new.require_source(&old).await?;
                if !new.is_complete() || new.has_gone_back(&old).await? {
                    return refuse(format!("the copy on {new} is incomplete; let the replicator finish it"));
                }
                if phase != Phase::Draining {
                    old.require_no_restore()?;
                    new.require_room().await?;
                    metadata::check(&new, &old).await?;
                    // Writes go on until the standby has shown that it keeps up.
                    new.catch_up(old.site.timestamp().await?.0).await?;
                }
            }
            ((Role::Standby, Phase::Demoting), Role::Standby) => {
                old.require_source(&new).await?;
                if !new.is_complete()
                    || new.record.resolved_ts < old.record.switch_ts && !failpoint::is_on(SWITCH_WITHOUT_CATCHING_UP)
                {
                    return refuse(format!("{new} has lost data; run `nokv replication promote` on {old}"));
                }
            }
            ((Role::Standby, _), Role::Primary) => old.require_source(&new).await?,
            ((Role::Standby, _), Role::Standby) => {
                return refuse(format!("a switchover to {old} is unfinished; repeat it"));
            }
            _ => {
                return refuse(format!("replication between {old} and {new} is stopped; run `nokv replication start`"));
            }
        }
        Ok((old, new))
    }

    async fn try_switchover(&self, to: u64, has_begun: &AtomicBool) -> Result<Timestamp> {
        let (mut old, mut new) = self.check_switchover(to).await?;
        if (old.role(), new.role()) == (Role::Primary, Role::Standby) {
            if old.phase() != Phase::Draining {
                if has_begun.load(Ordering::Relaxed) {
                    return refuse(format!("the switchover was aborted; {old} is the primary"));
                }
                begin(&mut old, &new).await?;
            }
            has_begun.store(true, Ordering::Relaxed);
            drain(&mut old, &mut new).await?;
        }
        if (old.state(), new.role()) == ((Role::Standby, Phase::Demoting), Role::Standby) {
            old.mark(State::Standby, 0).await?;
            if new.phase() != Phase::Promoting {
                new.enter(Role::Standby, Phase::Promoting, |record| inherit(record, &old.record)).await?;
            }
            new.finish_promotion().await?;
        }
        new.open().await?;
        old.finish_demotion(&new).await?;
        Ok(Timestamp(new.record.switch_ts))
    }

    /// [`Site::abort_switchover`] on whichever cluster is the primary.
    ///
    /// # Errors
    /// [`Error::Refused`] if neither is: the switchover can only be finished.
    pub async fn abort_switchover(&self) -> Result<()> {
        let (first, second) = settle(|| self.linked_sides()).await?;
        if second.role() == Role::Primary { second.site } else { first.site }.abort_switchover().await
    }
}

/// Stores that the primary is draining.
async fn begin(old: &mut Side<'_>, new: &Side<'_>) -> Result<()> {
    old.open().await?;
    old.site.look_up_regions().await?;
    new.site.look_up_regions().await?;
    metadata::hand_over(old, new).await?;
    old.enter(Role::Primary, Phase::Draining, |_| {}).await
}

/// Ends the primary's transactions, waits until the standby has them all, and stores the primary as a standby.
async fn drain(old: &mut Side<'_>, new: &mut Side<'_>) -> Result<()> {
    old.mark(State::Draining, 0).await?;
    sleep(GRACE).await;
    old.site.client().resolve_locks_of_primaries(&[Bytes::new()]).await.map_err(|error| old.site.error(error))?;
    let drained = old.site.timestamp().await?.0;
    let mut last = drained;
    if !failpoint::is_on(SWITCH_WITHOUT_CATCHING_UP) {
        new.catch_up(drained).await?;
        // A store may have chosen a commit timestamp ahead of the oracle. The feed reports it, but a copy does not.
        new.catch_up(new.record.copy_ts + 1).await?;
        new.catch_up(new.record.highest_ts).await?;
        last = new.record.resolved_ts;
    }
    metadata::hand_over(old, new).await?;
    let source = (new.lineage.current(), new.receipt().await?);
    // Semi-synchronous commits may still be waiting for this. The epoch to leave remains the one that was drained.
    old.clone().advance(last, 0).await?;
    let edit = |record: &mut ReplicationRecord| {
        (record.resolved_ts, record.readable_from_ts, record.switch_ts, record.copy_ts) = (last, last, last, 0);
        (record.source_history, record.source_receipt) = source;
    };
    old.enter(Role::Standby, Phase::Demoting, edit).await
}

/// What the new primary takes over from the record of the former one.
fn inherit(record: &mut ReplicationRecord, former: &ReplicationRecord) {
    record.highest_ts = record.highest_ts.max(newest(former));
    record.switch_ts = former.switch_ts;
    (record.mode, record.timeout_ms, record.hold_max_ms) = (former.mode, former.timeout_ms, former.hold_max_ms);
}

impl Side<'_> {
    /// Waits until this standby's resolved timestamp has reached `timestamp`, and keeps the record that says so.
    async fn catch_up(&mut self, timestamp: u64) -> Result<()> {
        let (began, waited) = (Instant::now(), self.site.options.catch_up_max);
        while self.phase() != Phase::Streaming || self.record.resolved_ts < timestamp {
            if began.elapsed() >= waited {
                return Err(Error::Lagging { site: self.to_string(), waited });
            }
            sleep(POLL).await;
            let now = self.site.side().await?;
            if now.role() != Role::Standby
                || now.phase() == Phase::Promoting
                || now.record.link_id != self.record.link_id
            {
                return Err(Error::Superseded);
            }
            *self = now;
        }
        Ok(())
    }

    /// The last step of a switchover, once the other cluster is the primary.
    pub(crate) async fn finish_demotion(&mut self, primary: &Side<'_>) -> Result<()> {
        if self.phase() != Phase::Demoting {
            return Ok(());
        }
        // Nothing was applied yet, so nothing has to be trimmed for the history that the promotion began.
        let edit = |record: &mut ReplicationRecord| {
            if record.phase() == Phase::Demoting {
                record.source_history = primary.lineage.current();
                record.set_phase(Phase::Streaming);
            }
        };
        self.change(edit).await
    }
}

impl Site {
    /// Makes this primary accept writes again if a switchover has stopped them. The standby need not be reachable.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is not the primary, or no longer.
    pub async fn abort_switchover(&self) -> Result<()> {
        settle(|| self.try_abort_switchover()).await
    }

    async fn try_abort_switchover(&self) -> Result<()> {
        let mut side = self.side().await?;
        side.require_unfenced()?;
        match side.state() {
            (Role::Primary, Phase::Draining) => {
                side.enter(Role::Primary, Phase::Opening, |record| record.switch_ts = 0).await?;
            }
            (Role::Primary, _) => {}
            (Role::Standby, Phase::Demoting) => {
                return refuse(format!(
                    "the switchover can no longer be aborted, because {side} is a standby already; repeat it, or run \
                     `nokv replication promote` on the cluster that is left"
                ));
            }
            _ => return refuse(format!("{side} is not a primary")),
        }
        side.open().await
    }
}
