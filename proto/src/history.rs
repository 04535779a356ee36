//! Decides whether a remembered position is in a cluster's past. In doubt it is not.
//! See `docs/design/copies.md`.
//!
//! A position is valid if its history is in the lineage, and no later history branches below its timestamp. Shortening
//! the lineage can therefore invalidate a position, but never validate one. A timestamp without a history is invalid if
//! it lies between the branch and the first timestamp of any history; that test depends on the clocks.

use std::fmt;

use crate::errors::{self, ErrorCode};
pub use crate::nokvpb::history::Cause;
pub use crate::nokvpb::{History, Lineage};

/// The most histories in a lineage.
pub const HISTORIES_MAX: usize = 128;

/// A timestamp, and the history in which it was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// 0 if it is unknown: the position is then judged by its timestamp alone.
    pub history: u64,
    /// The timestamp.
    pub timestamp: u64,
}

/// The cluster may lack commits up to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// What ended the position's history; `None` if the cluster does not know that history.
    pub cause: Option<Cause>,
    /// The commits up to this timestamp are all there.
    pub branch_ts: u64,
}

const UNKNOWN: Ended = Ended { cause: None, branch_ts: 0 };

impl Lineage {
    /// The id of the current history; 0 below cluster version 0.4.
    pub fn current(&self) -> u64 {
        self.histories.last().map_or(0, |history| history.id)
    }

    /// The last history that no election began.
    pub fn last_change(&self) -> Option<&History> {
        self.histories.iter().rfind(|history| history.cause() != Cause::Election)
    }

    /// The id of [`Lineage::last_change`], or 0.
    pub fn generation(&self) -> u64 {
        self.last_change().map_or(0, |history| history.id)
    }

    /// `timestamp` in the current history. It must have been allocated before this lineage was read.
    pub fn position(&self, timestamp: u64) -> Position {
        Position { history: self.current(), timestamp }
    }

    /// Checks that all that was committed up to `position` is in this cluster's past.
    ///
    /// # Errors
    /// [`Ended`].
    pub fn check(&self, position: Position) -> Result<(), Ended> {
        self.check_receipt(position, 0)
    }

    /// Like [`Lineage::check`], for a reader that has seen `receipts` in the position's history. This also notices a
    /// copy of a running cluster's disks, whose timestamp bound is ahead of its data.
    ///
    /// # Errors
    /// [`Ended`].
    pub fn check_receipt(&self, position: Position, receipts: u64) -> Result<(), Ended> {
        let Position { history, timestamp } = position;
        if history == 0 {
            return self.check_timestamp(timestamp);
        }
        let own = after(&self.histories, history).map(|later| (later, [].as_slice()));
        let (later, here) =
            own.or_else(|| after(&self.inherited, history).zip(self.since_promotion())).ok_or(UNKNOWN)?;
        first_loss(later.iter().chain(here).filter(|it| it.branch_ts < timestamp))?;
        match later.first() {
            Some(next) if next.receipts < receipts => Err(Ended { cause: Some(next.cause()), branch_ts: 0 }),
            _ => Ok(()),
        }
    }

    /// A timestamp between a history's branch and its beginning is from an abandoned history. A resolved timestamp
    /// can be one below an allocated one.
    fn check_timestamp(&self, timestamp: u64) -> Result<(), Ended> {
        let is_inherited = self.since_promotion().and_then(<[_]>::first).is_some_and(|it| timestamp <= it.branch_ts);
        let all = self.inherited.iter().filter(|_| is_inherited).chain(&self.histories);
        first_loss(all.filter(|it| it.branch_ts < timestamp && timestamp < it.begin_ts.saturating_sub(1)))?;
        if (1..self.trimmed_ts).contains(&timestamp) { Err(UNKNOWN) } else { Ok(()) }
    }

    /// The histories that continue the inherited ones.
    fn since_promotion(&self) -> Option<&[History]> {
        let parent = self.inherited.last()?.id;
        self.histories.get(self.histories.iter().rposition(|it| it.parent_id == parent)?..)
    }

    /// Appends `history`. A full list loses its oldest, but never [`Lineage::last_change`].
    pub fn push(&mut self, history: History) {
        self.histories.push(history);
        if self.histories.len() > HISTORIES_MAX {
            let oldest = usize::from(self.histories.first() == self.last_change());
            self.histories.remove(oldest);
            self.trimmed_ts = self.histories.get(oldest).map_or(0, |it| it.begin_ts).max(self.trimmed_ts);
        }
    }
}

/// The histories after `id`, if all of them are in the list.
fn after(histories: &[History], id: u64) -> Option<&[History]> {
    let later = histories.get(histories.iter().rposition(|it| it.id == id)? + 1..)?;
    later.first().is_none_or(|next| next.cause() != Cause::Election || next.parent_id == id).then_some(later)
}

fn first_loss<'a>(losses: impl Iterator<Item = &'a History>) -> Result<(), Ended> {
    let first = losses.min_by_key(|it| it.branch_ts);
    first.map_or(Ok(()), |it| Err(Ended { cause: Some(it.cause()), branch_ts: it.branch_ts }))
}

impl Cause {
    /// Its name in output.
    pub fn name(self) -> String {
        self.as_str_name().to_lowercase()
    }

    /// True if the cluster has kept all that it could, and has replaced nothing.
    pub fn is_repair(self) -> bool {
        matches!(self, Cause::Recovery | Cause::Salvage)
    }

    /// What has happened, as a clause.
    pub fn clause(self) -> &'static str {
        match self {
            Cause::Created => "the cluster was created or upgraded",
            Cause::Election => "placement elected a leader",
            Cause::Restore => "the cluster was restored from a backup",
            Cause::Recovery => "the cluster was recovered from a lost majority or from old disks",
            Cause::Salvage => "the cluster was salvaged",
            Cause::Promotion => "the cluster was promoted",
            Cause::Standby => "the cluster became a standby",
            Cause::Rejoin => "the cluster rejoined as a standby",
        }
    }
}

impl Ended {
    /// The message with the tag of `history_ended`.
    pub fn tagged(&self) -> String {
        errors::tag(ErrorCode::HistoryEnded, self)
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.cause {
            None => "the cluster was replaced or started from an older copy of its disks, or the position is too old",
            Some(Cause::Election) => "the cluster was started from an older copy of its disks",
            Some(cause) => cause.clause(),
        })?;
        match self.branch_ts {
            0 => Ok(()),
            branch_ts => write!(f, ", without the commits after timestamp {branch_ts}"),
        }
    }
}

impl std::error::Error for Ended {}
