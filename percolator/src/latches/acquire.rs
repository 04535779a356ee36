//! Acquires and holds the latch slots of a command's keys, in ascending order. Every slot that a command holds or waits
//! for is released on completion, cancellation and panic.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::Table;
use super::slot::{Ticket, TicketState};

/// The slots of one command in ascending order, each with the command's ticket (0 if not requested yet). The common
/// case of a single key needs no allocation.
enum SlotTickets {
    One([(usize, Ticket); 1]),
    Many(Box<[(usize, Ticket)]>),
}

impl SlotTickets {
    fn as_mut(&mut self) -> &mut [(usize, Ticket)] {
        match self {
            SlotTickets::One(one) => one,
            SlotTickets::Many(many) => many,
        }
    }
}

/// The slots that a command holds or waits for. Dropping this value releases them.
struct Entered {
    table: Arc<Table>,
    tickets: SlotTickets,
}

impl Drop for Entered {
    fn drop(&mut self) {
        for (slot, ticket) in self.tickets.as_mut() {
            if *ticket != 0 {
                let next = self.table.slot(*slot).lock().leave(*ticket);
                if let Some(waker) = next {
                    waker.wake();
                }
            }
        }
    }
}

/// The future returned by [`Latches::acquire`](super::Latches::acquire). Dropping it before it is ready releases the
/// slots that it holds and removes it from the wait queue.
#[must_use = "nothing is acquired until it is awaited"]
pub struct Acquire {
    /// `None` after the future has completed.
    entered: Option<Entered>,
    /// Number of slots held.
    held: usize,
}

impl Acquire {
    pub(super) fn new<'k>(table: Arc<Table>, keys: impl IntoIterator<Item = &'k [u8]>) -> Self {
        let mut keys = keys.into_iter().map(|key| (table.slot_of(key), 0));
        let tickets = match (keys.next(), keys.next()) {
            (Some(one), None) => SlotTickets::One([one]),
            (first, second) => {
                let mut many: Vec<(usize, Ticket)> = first.into_iter().chain(second).chain(keys).collect();
                many.sort_unstable();
                many.dedup();
                SlotTickets::Many(many.into())
            }
        };
        Self { entered: Some(Entered { table, tickets }), held: 0 }
    }
}

impl Future for Acquire {
    type Output = LatchGuard;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<LatchGuard> {
        let this = &mut *self;
        let entered = this.entered.as_mut().expect("a future is not polled again after it was ready");
        for (slot, ticket) in entered.tickets.as_mut().iter_mut().skip(this.held) {
            let mut slot = entered.table.slot(*slot).lock();
            let standing = if *ticket == 0 { slot.enter(context) } else { slot.poll_ticket(*ticket, context) };
            drop(slot);
            match standing {
                TicketState::Holds(held) => {
                    *ticket = held;
                    this.held += 1;
                }
                TicketState::Waits(waits) => {
                    *ticket = waits;
                    return Poll::Pending;
                }
            }
        }
        let entered = this.entered.take().expect("taken only here, on the way out");
        Poll::Ready(LatchGuard { _entered: entered })
    }
}

impl fmt::Debug for Acquire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire").field("held", &self.held).finish_non_exhaustive()
    }
}

/// Holds the latches of a command's keys. Dropping the guard passes each latch to its next waiter. Keep the guard until
/// the command's writes are visible to the next command.
#[must_use = "dropping the guard releases the latches"]
pub struct LatchGuard {
    _entered: Entered,
}

impl fmt::Debug for LatchGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LatchGuard")
    }
}
