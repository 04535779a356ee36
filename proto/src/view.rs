//! Typed readings of placement's view: the state of a store, of a standby, and problems.
//! A store's state is a word on the wire, and only this file knows the words.

use crate::nokvpb::replication_record::{Phase, Role};
use crate::nokvpb::{Problem, ReplicationRecord, StoreView};

/// The state of a store in `nokv cluster status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCondition {
    Up,
    NotHeardOf,
    Disconnected,
    Stopping,
    Stalled,
    Unreachable,
    Lagging,
    Down,
    Removing,
    Tombstone,
    /// A word of a later release.
    Unknown,
}

const WORDS: [(StoreCondition, &str); 10] = [
    (StoreCondition::Up, "well"),
    (StoreCondition::NotHeardOf, "not heard of yet"),
    (StoreCondition::Disconnected, "silent"),
    (StoreCondition::Stopping, "stopping"),
    (StoreCondition::Stalled, "stalled"),
    (StoreCondition::Unreachable, "unreachable"),
    (StoreCondition::Lagging, "lagging"),
    (StoreCondition::Down, "down"),
    (StoreCondition::Removing, "leaving"),
    (StoreCondition::Tombstone, "gone"),
];

impl StoreCondition {
    /// The word in `StoreView::condition`.
    pub fn word(self) -> &'static str {
        WORDS.iter().find(|(state, _)| *state == self).map_or("unknown", |(_, word)| word)
    }
}

#[doc(hidden)]
impl StoreView {
    pub fn state(&self) -> StoreCondition {
        WORDS.iter().find(|(_, word)| *word == self.condition).map_or(StoreCondition::Unknown, |(state, _)| *state)
    }

    pub fn is_removed(&self) -> bool {
        self.state() == StoreCondition::Tombstone
    }

    /// True if it is up, or is being removed.
    pub fn is_serving(&self) -> bool {
        matches!(self.state(), StoreCondition::Up | StoreCondition::Removing)
    }
}

#[doc(hidden)]
impl ReplicationRecord {
    /// The phase for people. A primary stores none for a copy: the standby has confirmed nothing after it yet.
    pub fn shown_phase(&self) -> Phase {
        let is_copying = self.role() == Role::Primary && self.copy_ts >= self.resolved_ts;
        if is_copying && self.phase() == Phase::Streaming { Phase::Copying } else { self.phase() }
    }

    /// The state for people, in one word.
    pub fn shown_state(&self) -> String {
        match (self.fenced, self.diverged) {
            (true, _) => "fenced".to_owned(),
            (_, true) => "diverged".to_owned(),
            _ => self.shown_phase().as_str_name().to_lowercase(),
        }
    }

    /// The leap of the epoch at a loss.
    #[doc(hidden)]
    pub const EPOCHS_OF_LOSS: u64 = 1 << 20;

    /// Notes that the cluster has lost writes. Marks may have epochs that the record has lost, so the epoch leaps. A
    /// standby becomes incomplete, and all its keys are to be copied again.
    pub fn note_loss(&mut self) {
        self.epoch = self.epoch.saturating_add(Self::EPOCHS_OF_LOSS);
        match (self.role(), self.phase()) {
            (Role::Standby, Phase::Promoting) if self.forced => self.readable_from_ts = 0,
            (Role::None | Role::Primary, _) | (_, Phase::Preparing | Phase::Promoting) => {}
            (Role::Standby, phase) => {
                (self.readable_from_ts, self.copied_keys, self.copied_bytes) = (0, 0, 0);
                (self.copy_ts, self.copy_ranges) = (self.copy_ts.max(self.resolved_ts), vec![Default::default()]);
                self.set_phase(if phase == Phase::Rejoining { phase } else { Phase::Copying });
            }
        }
    }
}

#[doc(hidden)]
impl Problem {
    /// The cluster serves, but is at risk.
    pub fn warning(check: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check: check.to_owned(), cause: cause.into(), remedy: remedy.into(), is_failure: false }
    }

    /// Something does not work now.
    pub fn failure(check: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { is_failure: true, ..Self::warning(check, cause, remedy) }
    }

    /// Its entry in `ViewResponse::problems`.
    pub fn text(&self) -> String {
        format!("{}; {}", self.cause, self.remedy)
    }
}
