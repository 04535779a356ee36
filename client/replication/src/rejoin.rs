//! After a forced promotion, the former primary becomes the standby: it is cut back to the last timestamp that both
//! clusters share. If its versions no longer show that state, all keys are copied again.

use nokv_client::Timestamp;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepRequest};

use crate::error::{Result, refuse};
use crate::link::{Link, require_close_clocks, settle};
use crate::ranges::Range;
use crate::site::{Side, newest};
use crate::start::beginning;

impl Link {
    /// Makes the cluster that was not promoted the standby of the one that was; if both were, the second the standby of
    /// the first. It **discards** its transactions after the returned timestamp. [`Link::run`] then brings it up to
    /// date.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] if neither cluster was promoted by force, or if they do not belong together.
    pub async fn rejoin(&self) -> Result<Timestamp> {
        settle(|| self.try_rejoin()).await
    }

    async fn try_rejoin(&self) -> Result<Timestamp> {
        let (first, second) = self.linked_sides().await?;
        let is_promoted = |side: &Side<'_>| side.role() == Role::None && side.record.forced;
        let has_rejoined = |side: &Side<'_>| side.role() == Role::Standby && side.record.switch_ts != 0;
        let (mut new, mut old) = match (first, second) {
            (first, second) if is_promoted(&first) => (first, second),
            (first, second) if is_promoted(&second) => (second, first),
            (first, second) if first.role() == Role::Primary && has_rejoined(&second) => (first, second),
            (first, second) if second.role() == Role::Primary && has_rejoined(&first) => (second, first),
            (first, second) => return refuse(not_promoted(&first, &second)),
        };
        if old.phase() == Phase::Promoting {
            return refuse(not_promoted(&new, &old));
        }
        if new.role() == Role::None {
            new.open().await?;
            if old.phase() != Phase::Rejoining {
                begin(&new, &mut old).await?;
            }
            new.adopt(&old, old.record.resolved_ts).await?;
        }
        if old.phase() == Phase::Rejoining {
            cut_back(&new, &mut old).await?;
        }
        Ok(Timestamp(old.record.switch_ts))
    }
}

fn not_promoted(first: &Side<'_>, second: &Side<'_>) -> String {
    match [first, second].into_iter().find(|side| side.phase() == Phase::Promoting) {
        Some(side) => format!("the promotion of {side} is unfinished; repeat `nokv replication promote`"),
        None => format!("neither {first} nor {second} was promoted by force, so there is nothing to rejoin"),
    }
}

/// Stores `old` as a standby that serves no reads.
async fn begin(new: &Side<'_>, old: &mut Side<'_>) -> Result<()> {
    let shared = match old.role() {
        // The promotion interrupted a switchover, in which neither cluster took writes.
        Role::Standby => old.record.resolved_ts,
        Role::None if old.record.forced => old.record.switch_ts.min(new.record.switch_ts),
        _ => new.record.switch_ts,
    };
    if old.role() != Role::Standby {
        require_close_clocks(new, old).await?;
    }
    let edit = |record: &mut ReplicationRecord| {
        *record = ReplicationRecord { resolved_ts: shared, switch_ts: shared, ..beginning(record, new) };
    };
    old.enter(Role::Standby, Phase::Rejoining, edit).await
}

async fn cut_back(new: &Side<'_>, old: &mut Side<'_>) -> Result<()> {
    let shared = old.record.switch_ts;
    // The trim raises the history numbers itself, so a repeated attempt may copy more than it has to.
    let intact_from = old.mark(State::Standby, 0).await?.intact_from.max(old.safe_point);
    let history_ts = newest(&old.record);
    old.step_everywhere(StandbyStepRequest { history_ts, ..old.request(Step::Trim, Range::default(), shared) }).await?;
    if intact_from <= shared {
        return old.begin_copy(shared, Vec::new()).await;
    }
    let copy_ts = new.site.timestamp().await?.0;
    new.clone().hold_for_copy(copy_ts).await?;
    old.begin_copy(copy_ts, vec![Range::default()]).await
}
