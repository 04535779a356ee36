//! Latches serialize the write commands on the same keys. Unlike a *lock*, which is a persistent record, a latch exists
//! only in this process's memory. A command holds its latches from before it reads until its writes are visible to the
//! next command.
//!
//! ```text
//!   keys ──hash──▶ sorted, distinct slots            slot:  holder: ticket 7
//!   acquire: slot 3 ✓, slot 8 ✓, slot 21 … waits            queue:  [8, 9, 12]   first come, first served
//! ```
//!
//! Slots are acquired in ascending order, so commands cannot deadlock. A released slot passes directly to the first
//! waiter in its queue, so waiters are served in FIFO order. A slot changes only under its mutex, so no wake-up is
//! lost. The mutex is never held while waiting or while waking a task. A cancelled waiter leaves the queue or, if it
//! has just received the slot, passes the slot to the next waiter.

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
    /// Creates a table of `slots` slots, rounded up to a power of two (at least 1). Keys that hash to the same slot
    /// wait for each other needlessly, so choose many times the number of concurrent commands.
    pub fn new(slots: usize) -> Self {
        let slots = slots.max(1).next_power_of_two();
        Self { table: Arc::new(Table { slots: (0..slots).map(|_| Mutex::default()).collect() }) }
    }

    /// Waits for the latches of all `keys`. Drop the future to cancel. The keys are hashed immediately and not
    /// retained.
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
