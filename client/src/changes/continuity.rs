//! Decides when a feed must read the lineage before it delivers more, and whether its history has ended. Pure.
//!
//! A stream ends when its region loses data, so every new stream is a reason to look. Streams outlive placement's
//! leaders, so a timestamp above the last known horizon is another: the position must name the history of that one.

use nokv_percolator::failpoint;
use nokv_proto::history::{Ended, Lineage, Position};

use super::position::FeedPosition;
use crate::failpoints::FEED_IGNORES_HISTORY;

#[derive(Clone)]
pub(super) struct Continuity {
    pub(super) position: FeedPosition,
    /// The last lineage that was accepted, and its horizon.
    known: Option<(Lineage, u64)>,
    /// Where the history began in which the feed did.
    since: u64,
    /// The highest timestamp of each response that awaits the next lineage.
    unchecked: Vec<u64>,
    /// Events are waiting that no receipt covers.
    pub(super) wants_receipt: bool,
}

impl Continuity {
    pub(super) fn new(position: FeedPosition) -> Self {
        Self { position, known: None, since: 0, unchecked: Vec::new(), wants_receipt: false }
    }

    pub(super) fn is_new(&self) -> bool {
        self.known.is_none()
    }

    /// True if nothing may be delivered before [`Continuity::accept`].
    pub(super) fn is_due(&self) -> bool {
        self.is_new() || self.wants_receipt || !self.unchecked.is_empty()
    }

    /// Notes a response, by its highest timestamp.
    pub(super) fn received(&mut self, newest: u64, is_first: bool) {
        let covers =
            |(lineage, horizon): &(Lineage, u64)| newest <= *horizon && self.check_one(lineage, newest).is_ok();
        if is_first || self.is_due() || !self.known.as_ref().is_some_and(covers) {
            self.unchecked.push(newest);
        } else {
            self.position.seen = self.position.seen.max(newest);
        }
    }

    /// Notes that events are about to be delivered.
    pub(super) fn delivering(&mut self) {
        self.wants_receipt = self.position.history != 0;
    }

    pub(super) fn check(&self, lineage: &Lineage) -> Result<(), Ended> {
        if failpoint::is_on(FEED_IGNORES_HISTORY) {
            return Ok(());
        }
        let FeedPosition { history, seen, receipts, .. } = self.position;
        lineage.check_receipt(Position { history, timestamp: seen }, receipts)?;
        self.unchecked.iter().try_for_each(|newest| self.check_one(lineage, *newest))
    }

    /// A response may have waited in a buffer while its history ended.
    fn check_one(&self, lineage: &Lineage, timestamp: u64) -> Result<(), Ended> {
        if timestamp < self.since { Ok(()) } else { lineage.check(Position { history: 0, timestamp }) }
    }

    /// Moves the position into the current history of a lineage that has passed [`Continuity::check`].
    pub(super) fn accept(&mut self, lineage: Lineage, horizon: u64) {
        if self.is_new() {
            self.since = lineage.histories.last().map_or(0, |it| it.begin_ts);
        }
        let seen = self.unchecked.drain(..).fold(self.position.seen, u64::max).min(horizon);
        self.position = FeedPosition { history: lineage.current(), seen, receipts: lineage.receipts, ..self.position };
        self.wants_receipt = false;
        self.known = Some((lineage, horizon));
    }
}

#[cfg(test)]
mod tests {
    use nokv_percolator::Timestamp;
    use nokv_proto::history::{Cause, History};

    use super::*;

    /// History 1, and one for each election with its branch and its beginning.
    fn lineage(elections: &[(u64, u64)]) -> Lineage {
        let mut lineage = Lineage::default();
        lineage.push(History { id: 1, begin_ts: 1, ..History::default() });
        for &(branch_ts, begin_ts) in elections {
            let (parent_id, cause) = (lineage.current(), Cause::Election.into());
            lineage.push(History { id: parent_id + 1, parent_id, cause, branch_ts, begin_ts, ..History::default() });
        }
        lineage
    }

    fn running() -> Continuity {
        let mut feed = Continuity::new(Timestamp(10).into());
        feed.accept(lineage(&[]), 30);
        feed.received(20, false);
        assert!(!feed.is_due());
        feed
    }

    #[test]
    fn a_stream_outlives_an_election_but_no_loss_of_what_it_has_sent() {
        let mut feed = running();
        feed.received(55, false);
        assert!(feed.is_due());
        let verdicts = [(30, 50), (15, 16), (30, 60)].map(|it| feed.check(&lineage(&[it])).is_ok());
        assert_eq!(verdicts, [true, false, false]);
        feed.accept(lineage(&[(30, 50)]), 80);
        assert_eq!(feed.check(&lineage(&[(30, 50), (80, 81)])), Ok(()));
        feed.received(40, false);
        assert!(feed.is_due() && feed.check(&lineage(&[(30, 50)])).is_err());
    }

    #[test]
    fn a_delivery_needs_a_receipt_which_is_missed_below_the_bound() {
        let mut feed = running();
        feed.delivering();
        assert!(feed.is_due());
        feed.accept(Lineage { receipts: 1, ..lineage(&[]) }, 30);
        feed.received(25, false);
        assert!(!feed.is_due());
        feed.received(25, true);
        assert!(feed.is_due() && feed.check(&lineage(&[(30, 31)])).is_err());
    }

    #[test]
    fn a_timestamp_between_the_last_write_and_the_bound_is_doubtful() {
        let mut restarted = lineage(&[(30, 31)]);
        restarted.histories.last_mut().unwrap().receipts = 20;
        let is_doubtful = |from| FeedPosition::from(Timestamp(from)).is_doubtful(&restarted, true);
        assert_eq!([20, 21, 29, 30, 31].map(is_doubtful), [false, true, true, false, false]);
    }
}
