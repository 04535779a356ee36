//! Isolation levels, and the timestamp at which a transaction reads under each of them.
//! Serializable transactions also record their reads (`read_set`) and validate them at commit (`validate`).

use std::fmt;
use std::str::FromStr;

use futures_util::FutureExt as _;
use nokv_percolator::Timestamp;

use super::transaction::Transaction;
use crate::error::Result;

/// The isolation level of transactions; see [`crate::Client::with_isolation`].
///
/// At every level, a transaction sees its own writes and no uncommitted writes of other transactions. Its commit fails
/// if another transaction has committed one of its written keys since it began or, for a key with a pessimistic lock,
/// since the lock was acquired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// Each read sees what was committed before that read began, so two reads may see different data. Each read
    /// allocates a timestamp.
    ReadCommitted,
    /// All reads see one snapshot, taken when the transaction began (repeatable read). Two transactions that each read
    /// what the other writes may both commit (write skew).
    #[default]
    Snapshot,
    /// Transactions behave as if they ran one at a time, in commit order. Reads see one snapshot, and the commit fails
    /// if a key or range that was read has changed since, including missing keys and expired entries of spaces. A
    /// transaction that neither writes nor locks always commits.
    ///
    /// The commit reads these keys and ranges again and takes two phases, unless an optimistic transaction has read
    /// only keys that it also writes. [`crate::Options::transaction_keys_max`] and
    /// [`crate::Options::transaction_bytes_max`] also limit the number of keys and ranges read, and the size of these
    /// keys and bounds.
    Serializable,
}

#[allow(non_upper_case_globals, reason = "they are used like variants")]
impl Isolation {
    /// An alias of [`Isolation::ReadCommitted`], as in PostgreSQL: uncommitted writes are never visible.
    pub const ReadUncommitted: Self = Self::ReadCommitted;
    /// An alias of [`Isolation::Snapshot`], as in PostgreSQL.
    pub const RepeatableRead: Self = Self::Snapshot;
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::ReadCommitted => "read-committed",
            Self::Snapshot => "snapshot",
            Self::Serializable => "serializable",
        })
    }
}

/// The error of parsing an [`Isolation`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown isolation level {0:?}; expected read-committed, snapshot or serializable")]
pub struct UnknownIsolation(String);

/// Accepts `snapshot` and the four levels of SQL, in any case, with `-`, `_` or a space between words.
impl FromStr for Isolation {
    type Err = UnknownIsolation;

    fn from_str(name: &str) -> Result<Self, UnknownIsolation> {
        match name.to_ascii_lowercase().replace(['_', ' '], "-").as_str() {
            "read-uncommitted" | "read-committed" => Ok(Self::ReadCommitted),
            "repeatable-read" | "snapshot" => Ok(Self::Snapshot),
            "serializable" => Ok(Self::Serializable),
            _ => Err(UnknownIsolation(name.to_owned())),
        }
    }
}

impl Transaction {
    /// The isolation level, inherited from the client that began the transaction.
    pub fn isolation(&self) -> Isolation {
        self.client.isolation()
    }

    /// The timestamp of the next read.
    pub(crate) async fn read_ts(&self) -> Result<Timestamp> {
        match self.isolation() {
            // The future is boxed so that it does not enlarge reads at the other levels.
            Isolation::ReadCommitted => self.client.timestamp().boxed().await,
            Isolation::Snapshot | Isolation::Serializable => Ok(self.start_ts()),
        }
    }
}
