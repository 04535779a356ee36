//! After a forced promotion, the former primary becomes the standby: it is cut back to the last timestamp that both
//! clusters share. If its versions no longer show that state, all keys are copied again.

use nokv_client::Timestamp;
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::history::Cause;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepRequest};

use crate::discarded::{Archive, save};
use crate::error::{Result, refuse};
use crate::failpoints::REJOIN_AFTER_DRILL;
use crate::link::{Link, require_close_clocks, settle};
use crate::metadata;
use crate::mode::Mode;
use crate::preflight::Preview;
use crate::ranges::Range;
use crate::site::{Side, newest};
use crate::start::{after_drill, beginning};

/// Where the former primary is cut back.
#[derive(Clone, Copy)]
struct Cut {
    shared: u64,
    /// Its changes after this timestamp may be missing on the promoted cluster.
    unique_after: u64,
    /// One of the clusters has lost data, so they may differ at `shared`.
    copies_all: bool,
}

impl Link {
    /// Makes the cluster that was not promoted the standby of the one that was; if both were, the second the standby of
    /// the first. It **discards** its transactions after the returned timestamp. [`Link::run`] then brings it up to
    /// date.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] if neither cluster was promoted by force, or if they do not belong together.
    pub async fn rejoin(&self) -> Result<Timestamp> {
        settle(|| self.try_rejoin(None)).await
    }

    /// Like [`Link::rejoin`], but first fences the former primary and saves what will be discarded. `archive` is not
    /// used if an earlier call has got past that.
    ///
    /// # Errors
    /// As [`Link::rejoin`]; also if the archive fails, or below cluster version 0.4. Nothing was discarded then.
    pub async fn rejoin_saving(&self, archive: &dyn Archive) -> Result<Timestamp> {
        settle(|| self.try_rejoin(Some(archive))).await
    }

    /// Runs the checks of [`Link::rejoin`], and changes nothing.
    ///
    /// # Errors
    /// As [`Link::rejoin`].
    pub async fn preview_rejoin(&self) -> Result<Preview> {
        let (new, old, cut) = settle(|| self.check_rejoin()).await?;
        let mut preview = Preview::harmless(&old, format!("make {old} the standby of {new}"));
        preview.kept_up_to = Some(Timestamp(cut.map_or(old.record.switch_ts, |cut| cut.shared)));
        if let Some(cut) = cut.filter(|_| old.role() != Role::Standby) {
            (preview.keys, preview.is_harmless) = (old.count_changes(cut.unique_after).await?, false);
            preview.metadata = metadata::unreplicated(&old, &new, cut.unique_after).await?;
            let taken = metadata::additions(&new, &old).await?;
            if !taken.is_empty() {
                preview.notes.push(format!("these become valid on {old}, as {new} has them: {}", taken.join(", ")));
            }
            if cut.unique_after == 0 {
                preview.notes.push("all keys are counted and saved, but no deletions".to_owned());
            } else if old.safe_point > cut.unique_after {
                preview.notes.push("deletions that garbage collection has removed are not counted or saved".to_owned());
            }
        }
        Ok(preview)
    }

    /// Returns the promoted cluster, the former primary, and the cut unless that is stored already.
    async fn check_rejoin(&self) -> Result<(Side<'_>, Side<'_>, Option<Cut>)> {
        let (first, second) = self.linked_sides().await?;
        let is_promoted = |side: &Side<'_>| side.role() == Role::None && side.record.forced && !side.record.fenced;
        let has_rejoined = |side: &Side<'_>| side.role() == Role::Standby && side.record.switch_ts != 0;
        let (new, old) = match (first, second) {
            (first, second) if is_promoted(&first) => (first, second),
            (first, second) if is_promoted(&second) => (second, first),
            (first, second) if first.role() == Role::Primary && has_rejoined(&second) => (first, second),
            (first, second) if second.role() == Role::Primary && has_rejoined(&first) => (second, first),
            (first, second) => {
                let (stale, other) = if first.record.forced { (&first, &second) } else { (&second, &first) };
                if stale.record.forced && other.role() == Role::Primary {
                    require_last_promotion(stale, other)?;
                }
                return refuse(not_promoted(&first, &second));
            }
        };
        if old.phase() == Phase::Promoting {
            return refuse(not_promoted(&new, &old));
        }
        if new.record.drill && !failpoint::is_on(REJOIN_AFTER_DRILL) {
            return refuse(after_drill(&new, &old));
        }
        new.require_ready(true).await?;
        old.require_ready(true).await?;
        metadata::check(&new, &old).await?;
        if old.role() == Role::Standby {
            old.require_source(&new).await?;
        } else {
            require_last_promotion(&new, &old)?;
            old.require_no_restore()?;
            require_close_clocks(&new, &old).await?;
        }
        let is_stored = new.role() != Role::None || old.phase() == Phase::Rejoining;
        let cut = if is_stored { None } else { Some(choose_cut(&new, &old).await?) };
        Ok((new, old, cut))
    }

    async fn try_rejoin(&self, archive: Option<&dyn Archive>) -> Result<Timestamp> {
        let (mut new, mut old, cut) = self.check_rejoin().await?;
        if let Some(cut) = cut {
            if let Some(archive) = archive.filter(|_| old.role() != Role::Standby) {
                save(&mut old, &new, (cut.unique_after, cut.shared), archive).await?;
            }
            begin(&new, &mut old, cut).await?;
        }
        if new.role() == Role::None {
            new.open().await?;
            new.adopt(&old, old.record.resolved_ts, Mode::Asynchronous).await?;
        }
        if old.phase() == Phase::Rejoining {
            cut_back(&new, &mut old).await?;
        }
        Ok(Timestamp(old.record.switch_ts))
    }
}

/// Refuses a promotion that `old` has followed before it became the primary again.
fn require_last_promotion(new: &Side<'_>, old: &Side<'_>) -> Result<()> {
    if old.has_followed(new) {
        return refuse(format!(
            "{old} became the primary after the promotion of {new}, which was started from an older copy of its disks; \
             run `nokv replication stop` on {old}, and then `nokv replication start --overwrite` from there"
        ));
    }
    Ok(())
}

fn not_promoted(first: &Side<'_>, second: &Side<'_>) -> String {
    match [first, second].into_iter().find(|side| side.phase() == Phase::Promoting) {
        Some(side) => format!("the promotion of {side} is unfinished; repeat `nokv replication promote`"),
        None if first.role() == Role::Primary && second.role() == Role::Primary => format!(
            "{first} and {second} are both primaries; run `nokv replication stop` on both, and then `nokv replication \
             start --overwrite` from the one whose data you want to keep"
        ),
        None => format!("neither {first} nor {second} was promoted by force, so there is nothing to rejoin"),
    }
}

async fn choose_cut(new: &Side<'_>, old: &Side<'_>) -> Result<Cut> {
    let shared = match old.role() {
        // The promotion interrupted a switchover, in which neither cluster took writes.
        Role::Standby => old.record.resolved_ts,
        Role::None if old.record.forced => old.record.switch_ts.min(new.record.switch_ts),
        _ => new.record.switch_ts,
    };
    let mut since_promotion = new.lineage.histories.iter().rev().take_while(|it| it.cause() != Cause::Promotion);
    if since_promotion.any(|it| it.cause() == Cause::Recovery) {
        return Ok(Cut { shared, unique_after: 0, copies_all: true });
    }
    let copies_all = new.is_ahead_of(old).await? || old.role() == Role::Standby && !old.is_complete();
    Ok(Cut { shared, unique_after: if copies_all { shared.min(old.record.resolved_ts) } else { shared }, copies_all })
}

/// Stores `old` as a standby that serves no reads.
async fn begin(new: &Side<'_>, old: &mut Side<'_>, Cut { shared, copies_all, .. }: Cut) -> Result<()> {
    let source_receipt = new.receipt().await?;
    let edit = |record: &mut ReplicationRecord| {
        let copy_ranges = Vec::from_iter(copies_all.then(Range::default));
        *record = ReplicationRecord {
            resolved_ts: shared,
            switch_ts: shared,
            copy_ranges,
            source_receipt,
            ..beginning(record, new)
        };
    };
    old.enter(Role::Standby, Phase::Rejoining, edit).await
}

async fn cut_back(new: &Side<'_>, old: &mut Side<'_>) -> Result<()> {
    let shared = old.record.switch_ts;
    // The trim raises the history numbers itself, so a repeated attempt may copy more than it has to.
    let intact_from = old.mark(State::Standby, 0).await?.intact_from.max(old.safe_point);
    let history_ts = newest(&old.record);
    old.step_everywhere(StandbyStepRequest { history_ts, ..old.request(Step::Trim, Range::default(), shared) }).await?;
    if intact_from <= shared && old.record.copy_ranges.is_empty() {
        return old.begin_copy(new, shared, Vec::new()).await;
    }
    old.begin_full_copy(new).await
}
