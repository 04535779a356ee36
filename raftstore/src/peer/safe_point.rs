//! The safe point rises: an entry brings it to all replicas, so that none of them answers from below it, whichever
//! leads next. It needs no epoch: it holds for every range.

use super::Peer;
use crate::entry::raise_safe_point;
use crate::request::Waiter;

impl Peer {
    /// Takes it in, or returns an error to its waiter at once. It is done when it is applied here.
    pub fn propose_safe_point(&mut self, number: u64, waiter: Waiter) {
        self.observe();
        let may = if self.leads() { self.check_not_merging() } else { Err(self.not_leader()) };
        let proposed = may.and_then(|()| self.append(raise_safe_point(number)));
        match proposed {
            Ok(()) => {
                self.note_proposed(vec![waiter]);
            }
            Err(error) => waiter.notify(Err(error)),
        }
    }
}
