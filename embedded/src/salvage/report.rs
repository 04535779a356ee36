//! The report of a salvage: what the new directory lacks, in terms of the user's keys.
//! A key outside all findings is as it was.

use nokv_engine::{Cf, Loss};

/// The result of a salvage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SalvageReport {
    /// Keys in the new directory, including raw keys and the entries of spaces.
    pub keys: u64,
    /// What is missing or may be stale; empty if no loss was found.
    pub findings: Vec<Finding>,
}

impl SalvageReport {
    /// True if a finding includes the names of spaces. Entries whose name is lost cannot be opened, and no new space
    /// receives them.
    pub fn may_have_lost_names(&self) -> bool {
        let holds_names = |first: &[u8], last: &[u8]| {
            nokv_spaces::may_hold_names(first, &if last.is_empty() { Vec::new() } else { [last, &[0]].concat() })
        };
        self.findings.iter().any(|finding| match &finding.affected {
            Affected::AnyKey | Affected::LatestWrites => true,
            Affected::Range { is_raw, first, last } => !is_raw && holds_names(first, last),
            Affected::Key(key) => holds_names(key, key),
            Affected::Metadata(_) => false,
        })
    }
}

/// One loss.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// What it affects.
    pub affected: Affected,
    /// The damage, with the name of the file if it is known.
    pub cause: String,
}

/// The data that a [`Finding`] affects. An affected key may be missing, have an older value, or be a deleted key that
/// has reappeared.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Affected {
    /// Any key.
    AnyKey,
    /// The keys of recent writes, which were only in a log.
    LatestWrites,
    /// The keys of a range.
    Range {
        /// They are raw keys, not transactional ones.
        is_raw: bool,
        /// The first key.
        first: Vec<u8>,
        /// The last key, inclusive; empty if there is no bound.
        last: Vec<u8>,
    },
    /// A transactional key whose newest value is lost.
    Key(Vec<u8>),
    /// No key, but what the text describes.
    Metadata(&'static str),
}

impl Finding {
    /// A finding.
    pub fn new(affected: Affected, cause: impl Into<String>) -> Self {
        Self { affected, cause: cause.into() }
    }

    /// `None` for large values, whose keys are found by their commit records.
    pub(super) fn of(loss: &Loss) -> Option<Self> {
        Some(match loss {
            Loss::Log(cause) => Self::new(Affected::LatestWrites, cause),
            Loss::Manifest(cause) => Self::new(Affected::AnyKey, cause),
            Loss::Range { cf: Cf::Default, .. } => return None,
            Loss::Range { cf: Cf::Raft, cause, .. } => {
                Self::new(Affected::Metadata("internal records, which were rebuilt"), cause)
            }
            Loss::Range { cf, first, last, cause } => {
                let [first, last] = [first, last].map(|key| if *cf == Cf::Raw { key.clone() } else { user_key(key) });
                Self::new(Affected::Range { is_raw: matches!(cf, Cf::Raw | Cf::RawV2), first, last }, cause)
            }
            other => Self::new(Affected::AnyKey, format!("{other:?}")),
        })
    }
}

/// The user key with which a stored key begins. A bound may be only a part of an encoded key.
pub(super) fn user_key(stored: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    for group in stored.chunks(9) {
        let padding = group.get(8).map(|marker| usize::from(!marker));
        key.extend(group.iter().take(8 - padding.filter(|bytes| *bytes <= 8).unwrap_or(0)));
        if padding != Some(0) {
            break;
        }
    }
    key
}
