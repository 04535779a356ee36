//! Where a consumer of a feed stands, and its text: `TIMESTAMP`, or `TIMESTAMP-HISTORY-SEEN-RECEIPTS`.
//! All parts after the first are hexadecimal.

use std::fmt;
use std::str::FromStr;

use nokv_percolator::Timestamp;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::history::{Cause, History, Lineage};

use crate::error::Error;
use crate::refusal::THIS_CLIENT;

/// A resolved timestamp, and the history of the cluster in which it was reached; see [`crate::Changes::position`].
/// Store it as text. A timestamp alone is a position too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    pub(super) resolved: Timestamp,
    /// 0 if it is unknown.
    pub(super) history: u64,
    /// The consumer has seen nothing above this timestamp.
    pub(super) seen: u64,
    pub(super) receipts: u64,
}

impl FeedPosition {
    /// The timestamp from which to subscribe.
    pub fn timestamp(&self) -> Timestamp {
        self.resolved
    }

    /// A moment that is taken to be in `history`.
    #[doc(hidden)]
    pub fn in_history(history: u64, timestamp: Timestamp) -> Self {
        Self { resolved: timestamp, history, seen: timestamp.0, receipts: 0 }
    }

    /// True if it is only a timestamp, and the cluster cannot tell whether it has what the consumer saw.
    #[doc(hidden)]
    pub fn is_doubtful(&self, lineage: &Lineage, counts_restarts: bool) -> bool {
        let may_lack = |it: &History| match it.cause() {
            // The consumer may have seen changes above the timestamp, which the standby had not.
            Cause::Promotion | Cause::Rejoin => self.seen.max(it.branch_ts) < it.begin_ts.saturating_sub(1),
            // It was allocated after the last write that these disks have: before a crash, or after they were copied.
            Cause::Election => counts_restarts && it.receipts < self.seen && self.seen < it.branch_ts,
            _ => false,
        };
        self.history == 0 && lineage.histories.iter().any(may_lack)
    }
}

impl From<Timestamp> for FeedPosition {
    fn from(timestamp: Timestamp) -> Self {
        Self::in_history(0, timestamp)
    }
}

impl fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { resolved, history: 0, .. } => write!(f, "{resolved}"),
            Self { resolved, history, seen, receipts } => write!(f, "{resolved}-{history:016x}-{seen:x}-{receipts:x}"),
        }
    }
}

impl FromStr for FeedPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // Only the text that was written is accepted, so that no date or name passes for a position.
        parse(text).filter(|position| position.to_string() == text).ok_or_else(|| Error::Refused {
            address: THIS_CLIENT.to_owned(),
            reason: tag(ErrorCode::InvalidInput, "invalid change feed position"),
        })
    }
}

fn parse(text: &str) -> Option<FeedPosition> {
    let Some((resolved, rest)) = text.split_once('-') else { return Some(Timestamp(text.parse().ok()?).into()) };
    let mut parts = rest.split('-').map(|part| u64::from_str_radix(part, 16).ok());
    let (history, seen, receipts) = (parts.next()??, parts.next()??, parts.next()??);
    Some(FeedPosition { resolved: Timestamp(resolved.parse().ok()?), history, seen, receipts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_from_its_text_and_from_no_other() {
        let full = FeedPosition { resolved: Timestamp(20), history: 0xab, seen: 31, receipts: 2 };
        assert_eq!("20-00000000000000ab-1f-2".parse().ok(), Some(full));
        assert_eq!("20".parse().ok(), Some(FeedPosition::from(Timestamp(20))));
        for wrong in ["", "+20", "2026-01-31-1", "20-00000000000000ab-1f", "20-00000000000000ab-1f-2-3"] {
            assert!(wrong.parse::<FeedPosition>().is_err(), "{wrong}");
        }
    }
}
