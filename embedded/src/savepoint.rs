//! Savepoints: a transaction's writes can be taken back as far as one, without losing the rest.
//! What a write replaces is kept only while there is a savepoint.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::Engine;
use nokv_percolator::Key;

use crate::commit::Write;
use crate::{InvalidInput, Result, Transaction};

/// A point in a transaction to roll back to; see [`Transaction::savepoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint(u64);

/// What is needed to take writes back.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The savepoints in order, each with the number of changes before it and the size of the transaction then.
    savepoints: Vec<(Savepoint, usize, usize)>,
    /// What was there before each change.
    replaced: Vec<(Key, Option<Write>)>,
}

impl History {
    /// Notes a change.
    pub(crate) fn note(&mut self, key: &Key, before: Option<Write>) {
        if !self.savepoints.is_empty() {
            self.replaced.push((key.clone(), before));
        }
    }
}

impl<E: Engine> Transaction<E> {
    /// Creates a savepoint, so that later writes can be rolled back.
    pub fn savepoint(&mut self) -> Savepoint {
        // Unique in the process, so that one of another transaction is none of this.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let savepoint = Savepoint(NEXT.fetch_add(1, Ordering::Relaxed));
        self.history.savepoints.push((savepoint, self.history.replaced.len(), self.bytes));
        savepoint
    }

    /// Undoes the writes and locks since the savepoint. The savepoint remains valid; later ones are discarded.
    ///
    /// # Errors
    /// [`InvalidInput::NoSuchSavepoint`]; the transaction is unchanged.
    pub fn roll_back_to(&mut self, savepoint: Savepoint) -> Result<()> {
        let savepoints = &mut self.history.savepoints;
        let found = savepoints.binary_search_by_key(&savepoint.0, |(one, ..)| one.0);
        let at = found.map_err(|_| InvalidInput::NoSuchSavepoint)?;
        savepoints.truncate(at + 1);
        let Some((_, changes, bytes)) = savepoints.last().copied() else { return Ok(()) };
        for (key, before) in self.history.replaced.split_off(changes).into_iter().rev() {
            match before {
                Some(write) => drop(self.writes.insert(key.into_encoded(), write)),
                None => self.writes.undo(&key.into_encoded()),
            }
        }
        self.bytes = bytes;
        Ok(())
    }
}
