//! Mutations: changes of keys that a client asks for.
//! (Changes for the engine are a `WriteBatch`.)

use bytes::Bytes;

use crate::Key;

/// One key's part of a prewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The key.
    pub key: Key,
    /// Change of the key.
    pub op: MutationOp,
    /// The client's assumption about the key's present state.
    pub assertion: Assertion,
    /// Guard that keeps other transactions from changing it.
    pub guard: KeyGuard,
}

/// Guard of a key between the transaction's begin and its prewrite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyGuard {
    /// Nothing but the prewrite itself: a commit since the transaction's start is a conflict.
    #[default]
    Prewrite,
    /// A pessimistic lock of the transaction. If it was lost, the key must not have changed since the start.
    PessimisticLock,
    /// Another key's lock, by which programs always go first. Commits of others do not count, unless the transaction
    /// would commit at or below one of them.
    OtherKey,
}

/// Change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationOp {
    /// Set its value, whatever is there.
    Put(Bytes),
    /// Remove it, if it is there.
    Delete,
    /// Keep others from writing it, and change nothing. A shared lock of the transaction stays shared.
    Lock,
    /// Set its value; refused if it exists.
    Insert(Bytes),
    /// Only check that it does not exist; leaves no lock.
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

/// A client's assumption about a key's state at prewrite; refused if it does not hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Assertion {
    /// None.
    #[default]
    None,
    /// The key has a value.
    Exist,
    /// The key has no value.
    NotExist,
}

/// Strictness of the check of assertions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AssertionLevel {
    /// Not at all.
    #[default]
    Off,
    /// Only where it costs no further read.
    Fast,
    /// Always.
    Strict,
}
