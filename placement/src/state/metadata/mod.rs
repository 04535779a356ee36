//! Metadata: users, roles, tokens, whether access control is enabled, and keyspaces. Each change has a timestamp, so
//! that a standby and the log backup can copy it together with the keys. See `docs/design/copies.md`.
//!
//! | file | what |
//! | --- | --- |
//! | `entries.rs` | all of it as one map of keys and values |
//! | `journal.rs` | its changes, and its state as of a timestamp |
//! | `standby.rs` | which entries of a standby are the primary's; applying the primary's state |
//! | `merge.rs` | the primary's entries together with the standby's own |

mod entries;
mod journal;
mod merge;
mod standby;
#[cfg(test)]
mod tests;

use nokv_proto::nokvpb::MetadataEntry;
use prost::Message as _;

pub use entries::MetadataEntries;

use super::records::Records;

/// What placement stores besides the current metadata.
#[derive(Clone, Debug, Default)]
pub(super) struct MetadataState {
    journal: journal::Journal,
    received: standby::Received,
}

impl MetadataState {
    /// Takes one record in; `None` if it cannot be read.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key {
            [] => self.received = standby::Received::decode(value).ok()?,
            _ => self.journal.insert(u64::from_be_bytes(key.try_into().ok()?), MetadataEntry::decode(value).ok()?),
        }
        Some(())
    }

    /// Writes all its records.
    pub(super) fn store(&self, records: &mut Records<'_>) {
        if self.received != standby::Received::default() {
            records.metadata(&[], Some(&self.received));
        }
        self.journal.undo.iter().for_each(|(number, entry)| records.metadata(&number.to_be_bytes(), Some(entry)));
    }
}
