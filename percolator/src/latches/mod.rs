//! Latches: the order in which commands read and then write keys, in this process's memory. (A *lock* is a record that
//! outlives the process; a latch lives from a command's read until the next command can read its write, so that
//! commands on the same keys are decided one after another.)
//!
//! ```text
//!   keys ──hash──▶ slots, sorted, each once          slot:  holder: ticket 7
//!   acquire: slot 3 ✓, slot 8 ✓, slot 21 … waits            queue:  [8, 9, 12]   first come, first served
//! ```
//! Slots are taken in ascending order, so two commands never wait for each other. A released slot is handed to the
//! first in its queue, so nobody overtakes. Everything about a slot is decided under its mutex, which is never held
//! while anything waits or wakes: a wake-up cannot be lost, and a waiter that gives up leaves the queue or, if the slot
//! was handed to it meanwhile, hands it on.
//!
//! `slot.rs` is one slot; `acquire.rs` takes those of a command's keys.

mod acquire;
mod slot;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use parking_lot::Mutex;

use self::slot::Slot;

use crate::Key;

pub use acquire::{Acquire, LatchGuard};

/// The latches of one node. Cheap to clone: clones share the same slots.
#[derive(Clone, Debug)]
pub struct Latches {
    table: Arc<Table>,
}

#[derive(Debug)]
struct Table {
    slots: Box<[Mutex<Slot>]>,
}

impl Latches {
    /// A table with at least `slots` slots (rounded up to a power of two, at least 1). Different keys share a slot at
    /// times, which costs a wait, never a mistake; so take many times the number of concurrent commands.
    pub fn new(slots: usize) -> Self {
        let slots = slots.max(1).next_power_of_two();
        Self { table: Arc::new(Table { slots: (0..slots).map(|_| Mutex::default()).collect() }) }
    }

    /// Waits for the latches of all `keys`; drop the future to give up. The keys are read at once, not kept.
    pub fn acquire<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Acquire {
        Acquire::new(self.table.clone(), keys)
    }
}

impl Table {
    fn slot_of(&self, key: &[u8]) -> usize {
        Key::hash(key) as usize & (self.slots.len() - 1)
    }

    fn slot(&self, index: usize) -> &Mutex<Slot> {
        self.slots.get(index).expect("an index comes from slot_of, which masks it to the table's length")
    }
}
