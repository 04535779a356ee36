//! Pins a client to one history (timeline) of its cluster, for callers that cache an id or a timestamp.
//!
//! Every timestamp response carries the current history, and stores reject reads and prewrites for another history. A
//! pin therefore costs no request until the history changes. The pin then advances if the change was only an election
//! that lost no data, and ends otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{Timestamp, failpoint};
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::history::{Cause, Lineage, Position};
use parking_lot::Mutex;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::failpoints::KEEP_IDS_ACROSS_HISTORIES;
use crate::refusal::THIS_CLIENT;
use crate::routing::budget::{Budget, Wait};

/// An upper bound on how far placement's persisted timestamp limit is ahead of the timestamps that it allocates.
const BOUND_LEAD_MS: u64 = 5_000;

/// A pin to the history in which it is first used. Clones share their state and end together.
#[derive(Clone, Debug, Default)]
pub struct HistoryPin(Arc<Pinned>);

#[derive(Debug, Default)]
struct Pinned {
    state: Mutex<State>,
    /// See [`Client::anchor_pin`].
    receipts: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Unused,
    /// The pinned history, and the latest timestamp that was allocated under the pin.
    In(Origin, Timestamp),
    Ended,
}

/// The history in which a timestamp was allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    history: u64,
    /// True for a standby below cluster version 0.4. Such a cluster has no history ids, so only a change of role is
    /// detected.
    is_earlier_standby: bool,
}

impl HistoryPin {
    /// True once an operation has failed with `history_ended`. All later operations fail too.
    pub fn has_ended(&self) -> bool {
        matches!(*self.0.state.lock(), State::Ended)
    }

    /// Records a timestamp. If the previous timestamp has a different origin, returns that timestamp instead.
    fn advance(&self, origin: Origin, timestamp: Timestamp) -> Result<Option<(Origin, Timestamp)>> {
        let mut state = self.0.state.lock();
        *state = match *state {
            State::Unused => State::In(origin, timestamp),
            State::In(known, latest) if known == origin => State::In(origin, latest.max(timestamp)),
            State::In(known, latest) => return Ok(Some((known, latest))),
            State::Ended => return Err(ended()),
        };
        Ok(None)
    }
}

impl PartialEq for HistoryPin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for HistoryPin {}

#[doc(hidden)]
impl Client {
    /// A clone whose operations fail with `history_ended` once the history of `pin` has ended.
    #[must_use]
    pub fn pinned(&self, pin: &HistoryPin) -> Self {
        let is_pinned = self.inner.router.has_placement() && !failpoint::is_on(KEEP_IDS_ACROSS_HISTORIES);
        let mut client = self.clone();
        client.pin = is_pinned.then(|| pin.clone());
        client
    }

    /// Returns the client's pin, or a new pin if it has none.
    pub fn history_pin(&self) -> HistoryPin {
        self.pin.clone().unwrap_or_default()
    }

    /// A clone that is pinned to [`Client::history_pin`].
    #[must_use]
    pub fn in_one_history(&self) -> Self {
        self.pinned(&self.history_pin())
    }

    /// Makes the client's pin end if the cluster reverts to a state before this call, at the cost of one write in
    /// placement. Timestamps alone do not reveal a restart from a copy of live disks that is less than three seconds
    /// old.
    ///
    /// # Errors
    /// As [`Client::lineage`].
    pub async fn anchor_pin(&self) -> Result<()> {
        if let Some(pin) = &self.pin {
            let (lineage, _) = self.lineage_and_horizon(true).await?;
            pin.0.receipts.fetch_max(lineage.receipts, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes the pin end if the cluster loses the commit at `version`, which was just read. Only a recent version costs
    /// a write.
    ///
    /// # Errors
    /// As [`Client::anchor_pin`].
    pub async fn anchor_pin_at(&self, version: Timestamp) -> Result<()> {
        let state = self.pin.as_ref().map(|pin| *pin.0.state.lock());
        if matches!(state, Some(State::In(_, latest)) if latest > version.later(BOUND_LEAD_MS)) {
            return Ok(());
        }
        self.anchor_pin().await
    }

    /// Like [`Client::get`], for a value whose loss must end the pin.
    ///
    /// # Errors
    /// As [`Client::get`] and [`Client::anchor_pin`].
    pub async fn get_anchored(&self, key: Bytes) -> Result<Option<Bytes>> {
        if self.pin.is_none() {
            return self.get(key).await;
        }
        let Some(found) = self.get_with_version(key).await? else { return Ok(None) };
        self.anchor_pin_at(found.version).await?;
        Ok(Some(found.value))
    }

    /// False if `pin` has ended, or this client's latest timestamp is from another history.
    pub fn is_in_history(&self, pin: &HistoryPin) -> bool {
        match *pin.0.state.lock() {
            State::Unused => true,
            State::In(origin, _) => origin == self.origin(),
            State::Ended => false,
        }
    }
}

impl Client {
    /// True if `pin` is known to belong to this client's cluster. That cannot be known without history ids.
    pub(crate) fn is_in_cluster_of(&self, pin: &HistoryPin) -> bool {
        matches!(*pin.0.state.lock(), State::In(origin, _) if origin.history != 0 && origin == self.origin())
    }

    pub(crate) fn origin(&self) -> Origin {
        let history = self.inner.oracle.history();
        Origin { history, is_earlier_standby: history == 0 && self.is_standby() }
    }

    /// Returns the history id that a request must carry. Zero matches any history.
    pub(crate) async fn pinned_history(&self, budget: &mut Budget) -> Result<u64> {
        let Some(pin) = &self.pin else { return Ok(0) };
        loop {
            let state = *pin.0.state.lock();
            match state {
                State::In(origin, _) if origin == self.origin() => return Ok(origin.history),
                State::Ended => return Err(ended()),
                // The future is boxed so that it does not enlarge other requests.
                _ => Box::pin(self.allocate_ts(budget)).await?,
            };
        }
    }

    /// Returns false if `timestamp` must be discarded and another allocated. `before` is the previous timestamp's
    /// origin.
    pub(crate) async fn accepts(&self, before: Origin, timestamp: Timestamp, budget: &mut Budget) -> Result<bool> {
        let Some(pin) = &self.pin else { return Ok(true) };
        if before != self.origin() {
            // The history changed during the request, so the timestamp may belong to either history.
            return Ok(false);
        }
        let Some((known, latest)) = pin.advance(before, timestamp)? else { return Ok(true) };
        Box::pin(self.move_pin(pin, (known, latest), before, budget)).await?;
        Ok(false)
    }

    async fn move_pin(
        &self,
        pin: &HistoryPin,
        (from, latest): (Origin, Timestamp),
        to: Origin,
        budget: &mut Budget,
    ) -> Result<()> {
        let lineage = self.with_deadline(budget.remaining()).lineage().await?;
        // An application's own oracle may never report a history, so wait only for an oracle that does.
        if to.history != 0 && lineage.current() != to.history {
            return budget.back_off(Wait::Oracle, Duration::ZERO).await;
        }
        let (position, receipts) =
            (Position { history: from.history, timestamp: latest.0 }, pin.0.receipts.load(Ordering::Relaxed));
        let goes_on = to.history != 0 && !from.is_earlier_standby && continues(&lineage, position, receipts);
        let mut state = pin.0.state.lock();
        if matches!(*state, State::In(known, _) if known == from) {
            *state = if goes_on { State::In(to, latest) } else { State::Ended };
        }
        Ok(())
    }
}

/// True if the cluster has all data up to `position`, and every later change of history was an election.
fn continues(lineage: &Lineage, position: Position, receipts: u64) -> bool {
    let mut later = lineage.histories.iter().rev().take_while(|it| it.id != position.history);
    lineage.check_receipt(position, receipts).is_ok()
        && later.all(|it| matches!(it.cause(), Cause::Created | Cause::Election))
}

fn ended() -> Error {
    let text = "the cluster was restored, recovered or given another replication role during the operation; retry it";
    Error::Refused { address: THIS_CLIENT.to_owned(), reason: tag(ErrorCode::HistoryEnded, text) }
}
