//! Mutations: the changes to keys that a client requests in a prewrite. The prewrite translates them into a
//! `WriteBatch` for the engine.

use bytes::Bytes;

use crate::Key;

/// The part of a prewrite that concerns one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The key.
    pub key: Key,
    /// The operation on the key.
    pub op: MutationOp,
    /// The client's assertion about whether the key exists.
    pub assertion: Assertion,
    /// How the key is protected from concurrent writes.
    pub guard: KeyGuard,
}

/// How a key is protected from concurrent writes between the transaction's start and its prewrite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyGuard {
    /// Only by the prewrite's conflict check: any commit since the transaction's start is a conflict.
    #[default]
    Prewrite,
    /// By the transaction's pessimistic lock. If the lock was lost, the key must not have changed since `start_ts`.
    PessimisticLock,
    /// By a lock on another key, which all writers acquire first. Another transaction's commit is a conflict only if
    /// this transaction would commit at or below it.
    OtherKey,
}

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationOp {
    /// Sets the key's value, whether or not the key exists.
    Put(Bytes),
    /// Deletes the key, if it exists.
    Delete,
    /// Blocks other writers without changing the key. If the transaction holds a shared lock, the lock stays shared.
    Lock,
    /// Sets the key's value. Rejected if the key exists.
    Insert(Bytes),
    /// Checks that the key does not exist, and writes no lock.
    CheckNotExists,
}

impl MutationOp {
    /// The value to set, if any.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            MutationOp::Put(value) | MutationOp::Insert(value) => Some(value),
            MutationOp::Delete | MutationOp::Lock | MutationOp::CheckNotExists => None,
        }
    }

    /// True if the key must not exist.
    pub fn wants_absence(&self) -> bool {
        matches!(self, MutationOp::Insert(_) | MutationOp::CheckNotExists)
    }
}

/// A client's assertion about whether a key exists. The prewrite is rejected if the assertion fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Assertion {
    /// No assertion.
    #[default]
    None,
    /// The key has a value.
    Exist,
    /// The key has no value.
    NotExist,
}

/// How strictly assertions are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AssertionLevel {
    /// Assertions are ignored.
    #[default]
    Off,
    /// An assertion is checked only if the key's newest record shows whether the key exists.
    Fast,
    /// Every assertion is checked.
    Strict,
}
