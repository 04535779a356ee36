//! One latch slot, with its holder and its queue of waiters. All methods run under the slot's mutex, so they never
//! block or wake a task.

use std::collections::VecDeque;
use std::task::{Context, Waker};

/// Identifies one request for a slot. The tickets of a slot increase and are never reused.
pub(super) type Ticket = u64;

/// A slot. Invariant: there are waiters only while there is a holder.
#[derive(Debug, Default)]
pub(super) struct Slot {
    last_ticket: Ticket,
    holder: Option<Ticket>,
    /// The waiters, in ticket order.
    queue: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    waker: Waker,
}

/// State of a command at a slot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TicketState {
    /// The command holds the slot.
    Holds(Ticket),
    /// The command is queued, and will be woken when it holds the slot.
    Waits(Ticket),
}

impl Slot {
    /// Acquires the slot if it is free. Otherwise joins the queue.
    pub(super) fn enter(&mut self, context: &Context<'_>) -> TicketState {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        if self.holder.is_none() {
            self.holder = Some(ticket);
            return TicketState::Holds(ticket);
        }
        self.queue.push_back(Waiter { ticket, waker: context.waker().clone() });
        TicketState::Waits(ticket)
    }

    /// Checks whether `ticket` now holds the slot. If it is still queued, updates its waker.
    pub(super) fn poll_ticket(&mut self, ticket: Ticket, context: &Context<'_>) -> TicketState {
        if self.holder == Some(ticket) {
            return TicketState::Holds(ticket);
        }
        if let Ok(at) = self.queue.binary_search_by_key(&ticket, |waiter| waiter.ticket)
            && let Some(waiter) = self.queue.get_mut(at)
        {
            waiter.waker.clone_from(context.waker());
        }
        TicketState::Waits(ticket)
    }

    /// Releases the slot if `ticket` holds it, or removes `ticket` from the queue. Returns the waker of the new holder,
    /// if any. The caller must wake it after releasing the mutex.
    #[must_use]
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<Waker> {
        if self.holder != Some(ticket) {
            self.queue.retain(|waiter| waiter.ticket != ticket);
            return None;
        }
        let next = self.queue.pop_front();
        self.holder = next.as_ref().map(|waiter| waiter.ticket);
        // A burst of waiters may have grown the queue. Free that memory once the queue is empty.
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
        next.map(|waiter| waiter.waker)
    }

    /// True if the slot has no holder and no waiters.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.holder.is_none() && self.queue.is_empty()
    }
}
