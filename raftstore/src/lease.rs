//! The leader lease: the period in which no other peer can be elected, so the leader can serve reads locally.
//! A follower rejects vote requests for an election timeout after a message from the leader. The lease is shorter than
//! that timeout.

use std::collections::VecDeque;
use std::time::Duration;

use crate::MonotonicTime;

/// A leader's lease in one term.
///
/// Invariants:
/// - The lease is measured from a time before the leader sent the messages that a quorum acknowledged.
/// - After [`Lease::give_up`], the lease is not renewed in the same term, because a delayed `MsgTimeoutNow` may arrive.
/// - Messages that were sent before a call to [`Lease::doubt`] never renew the lease.
#[derive(Debug, Default)]
pub struct Lease {
    until: MonotonicTime,
    given_up: bool,
    /// The time of the last call to `doubt`.
    doubted: Option<MonotonicTime>,
    /// The last index and the send time of each uncommitted append. When the index is committed, a quorum has received
    /// a message from this leader after that time.
    appended: VecDeque<(u64, MonotonicTime)>,
}

impl Lease {
    /// Clears the lease. Called at the start of every term.
    pub fn reset(&mut self) {
        *self = Self { doubted: self.doubted, ..Self::default() };
    }

    /// Records that the entries up to `index` are about to be sent.
    pub fn appended(&mut self, index: u64, now: MonotonicTime) {
        self.appended.push_back((index, now));
    }

    /// The send time of the first uncommitted append that contains entries after `index`.
    pub(crate) fn first_sent_after(&self, index: u64) -> Option<MonotonicTime> {
        self.appended.iter().find(|(last, _)| *last > index).map(|(_, sent)| *sent)
    }

    /// Renews the lease from the send time of the last append whose entries are all at or below `committed`.
    pub fn committed(&mut self, committed: u64, length: Duration) {
        while let Some(&(index, when)) = self.appended.front() {
            if index > committed {
                break;
            }
            self.appended.pop_front();
            self.renew(when, length);
        }
    }

    /// Renews the lease because a quorum has acknowledged a message that was sent after `when`.
    pub fn renew(&mut self, when: MonotonicTime, length: Duration) {
        if !self.given_up && self.doubted.is_none_or(|doubted| when > doubted) {
            self.until = self.until.max(when + length);
        }
    }

    /// Expires the lease, and prevents messages sent up to `now` from renewing it. Called when more time may have
    /// passed than the monotonic clock shows.
    pub fn doubt(&mut self, now: MonotonicTime) {
        self.doubted = Some(now);
        self.until = MonotonicTime::default();
    }

    /// Expires the lease for the rest of the term. Called before a leader transfer.
    pub fn give_up(&mut self) {
        self.given_up = true;
        self.until = MonotonicTime::default();
    }

    /// The expiry time of the lease, or 0 if there is no lease.
    pub fn until(&self) -> MonotonicTime {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_nanos(100);

    #[test]
    fn lease_starts_at_the_send_time_of_the_committed_append() {
        let mut lease = Lease::default();
        lease.appended(5, MonotonicTime(10));
        lease.appended(9, MonotonicTime(20));
        lease.committed(8, LENGTH);
        assert_eq!(lease.until(), MonotonicTime(110));
        lease.committed(9, LENGTH);
        assert_eq!(lease.until(), MonotonicTime(120));
        lease.renew(MonotonicTime(5), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(120), "an older promise never shortens it");
    }

    #[test]
    fn messages_sent_before_a_clock_jump_do_not_renew_the_lease() {
        let mut lease = Lease::default();
        lease.appended(5, MonotonicTime(10));
        lease.renew(MonotonicTime(10), LENGTH);
        lease.doubt(MonotonicTime(20));
        assert_eq!(lease.until(), MonotonicTime(0));
        lease.committed(5, LENGTH);
        lease.renew(MonotonicTime(20), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(0), "answers to questions of before");
        lease.reset();
        lease.renew(MonotonicTime(20), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(0), "in another term as well");
        lease.renew(MonotonicTime(21), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(121));
    }

    #[test]
    fn lease_is_not_renewed_in_the_term_in_which_it_was_given_up() {
        let mut lease = Lease::default();
        lease.renew(MonotonicTime(5), LENGTH);
        lease.give_up();
        lease.renew(MonotonicTime(6), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(0));
        lease.reset();
        lease.renew(MonotonicTime(7), LENGTH);
        assert_eq!(lease.until(), MonotonicTime(107));
    }
}
