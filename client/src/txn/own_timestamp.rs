//! Transactions that choose their own commit timestamp: in one phase, where one request to one region has all of them,
//! or by async commit, where they are committed as soon as all their keys are locked. Both spare the second phase and
//! its log entry, and are the default; a store that cannot grant it says so, and the transaction commits in two phases.
//!
//! A prewrite that may commit makes its error harder to interpret: see [`Client::determine_outcome`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_proto::history::Position;
use parking_lot::Mutex;

use super::known_outcomes::TxnOutcome;
use super::mutation::LocatedMutation;
use super::read_set::ReadSet;
use super::two_phase::{CommitTs, TwoPhase};
use crate::client::Client;
use crate::error::{AbortReason, Error, Result};
use crate::options::Options;
use crate::routing::budget::Budget;
use crate::routing::spread::Located as _;

/// Maximum lead of a store's choice over the oracle. It chooses just above the newest snapshot that it has read, so a
/// larger one means that a client reads at timestamps that the oracle never returned.
const AHEAD_MAX_MS: u64 = 2_000;
/// Time during which transactions commit in two phases after a store could not let one choose.
pub(crate) const OWN_TIMESTAMP_PAUSE: Duration = Duration::from_secs(1);

/// Request of a transaction to choose its own commit timestamp.
#[derive(Clone, Debug)]
pub(crate) struct OwnTimestamp {
    /// Lower bound of the commit timestamp: drawn when its commit began, so that every earlier read or commit is before
    /// it.
    pub(crate) floor: Timestamp,
    /// Upper bound of the commit timestamp.
    pub(crate) ceiling: Timestamp,
    /// True for one phase, where a request has all its keys.
    pub(crate) one_phase: bool,
    /// All its keys but the primary, for async commit otherwise.
    pub(crate) secondaries: Option<Vec<Bytes>>,
}

impl OwnTimestamp {
    /// True if a deadline has lowered the ceiling. A store may refuse this request and still grant others.
    pub(crate) fn is_narrow(&self) -> bool {
        self.ceiling < self.floor.later(AHEAD_MAX_MS)
    }
}

/// The newest commit timestamp that a store chose for this client. Every later transaction begins above it.
#[derive(Debug, Default)]
pub(crate) struct NewestCommit(Mutex<Position>);

impl NewestCommit {
    /// A commit that a later history has kept is at most this far ahead of the oracle: a store that cannot reach it
    /// accepts reads up to 10 seconds ahead.
    const AHEAD_MS_MAX: u64 = 11_000;

    pub(crate) fn note(&self, history: u64, commit_ts: Timestamp) {
        let mut newest = self.0.lock();
        if commit_ts.0 > newest.timestamp {
            *newest = Position { history, timestamp: commit_ts.0 };
        }
    }

    pub(crate) fn get(&self) -> Timestamp {
        Timestamp(self.0.lock().timestamp)
    }

    /// Forgets a commit that was lost together with the oracle's clock, as after a start from old disks.
    pub(crate) fn forget_if_lost(&self, history: u64, now: Timestamp) {
        let mut newest = self.0.lock();
        if newest.history != history && newest.timestamp > now.later(Self::AHEAD_MS_MAX).0 {
            *newest = Position::default();
        }
    }
}

impl Client {
    /// True if a transaction begun now may choose its own commit timestamp.
    pub(crate) fn may_choose(&self) -> bool {
        let Options { one_phase_commit, async_commit, .. } = self.inner.options;
        (one_phase_commit || async_commit) && !self.inner.own_timestamp_pause.is_on()
    }

    /// The request of the transaction, if it may choose. `floor` is drawn unless the caller has one.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if there is no timestamp by the deadline.
    pub(crate) async fn own_timestamp(
        &self,
        transaction: &TwoPhase,
        budget: &mut Budget,
    ) -> Result<Option<OwnTimestamp>> {
        let CommitTs::Drawn { floor } = transaction.commit_ts else { return Ok(None) };
        let reads = transaction.reads.as_deref();
        // Reads are validated between the two phases.
        if !self.may_choose() || reads.is_some_and(ReadSet::has_reads) {
            return Ok(None);
        }
        let options = &self.inner.options;
        let key_bytes: usize = transaction.mutations.iter().map(|mutation| mutation.key.bytes()).sum();
        let is_small = transaction.mutations.len() <= options.async_commit_keys_max
            && key_bytes <= options.async_commit_key_bytes_max;
        let others = transaction.mutations.iter().filter(|mutation| mutation.key.user != transaction.primary.user);
        let secondaries =
            (options.async_commit && is_small).then(|| others.map(|mutation| mutation.key.user.clone()).collect());
        if secondaries.is_none() && !options.one_phase_commit {
            return Ok(None);
        }
        let floor = match floor {
            Some(floor) => floor,
            None => self.draw(budget).await?,
        };
        // A delayed blind write commits above every record below its ceiling. So the clock must have passed that by the
        // deadline, after which a later write has to be final.
        let half_left_ms = u64::try_from(budget.remaining().as_millis() / 2).unwrap_or(u64::MAX);
        let ceiling = floor.later(if transaction.is_blind { half_left_ms.min(AHEAD_MAX_MS) } else { AHEAD_MAX_MS });
        let own = OwnTimestamp { floor, ceiling, one_phase: options.one_phase_commit, secondaries };
        let may_expire = reads.is_some_and(|reads| reads.expired_at(own.ceiling).is_some());
        Ok((!may_expire).then_some(own))
    }

    /// Determines the outcome of a transaction that may have been committed by a prewrite, although `error` came back;
    /// decides it, if nothing else has. `touched` are the keys that may be locked.
    ///
    /// It is certainly not committed if a key of it was never sent, or was refused for ever: another transaction has
    /// committed it, or it bears the rollback mark. A key that another transaction holds locked may still be prewritten
    /// by a request that is on its way, and so may a blind write that has met a write conflict.
    ///
    /// # Errors
    /// `error` if it is rolled back; [`Error::Undetermined`] if that cannot be determined before the deadline.
    pub(crate) async fn determine_outcome(
        &self,
        transaction: &TwoPhase,
        touched: BTreeSet<Bytes>,
        error: Error,
        budget: &mut Budget,
    ) -> Result<Timestamp> {
        let refused_for_ever = match error {
            Error::Aborted { reason: AbortReason::Conflict { .. }, .. } => !transaction.is_blind,
            _ => matches!(error, Error::Aborted { reason: AbortReason::RolledBack(_), .. }),
        };
        let is_complete = |mutation: &LocatedMutation| touched.contains(&mutation.key.user);
        if refused_for_ever || !transaction.mutations.iter().all(is_complete) {
            self.clean_up(transaction, touched).await;
            return Err(error);
        }
        match self.decide_own(transaction.start_ts, &transaction.primary.user, budget).await {
            Ok(TxnOutcome::Committed(commit_ts)) => {
                self.inner.newest_commit.note(self.inner.oracle.history(), commit_ts);
                self.commit_secondaries(transaction, commit_ts, touched).await;
                Ok(commit_ts)
            }
            Ok(TxnOutcome::RolledBack) => {
                self.clean_up(transaction, touched).await;
                Err(error)
            }
            Err(last) => Err(Error::Undetermined {
                operation: "commit",
                start_ts: Some(transaction.start_ts),
                last: format!("{error}; {last}"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_commit_far_ahead_of_another_history_is_forgotten() {
        let (newest, at) = (NewestCommit::default(), |ms| Timestamp::compose(ms, 0));
        newest.note(1, at(20_000));
        for (history, now, kept) in [(1, 5_000, 20_000), (2, 10_000, 20_000), (2, 5_000, 0)] {
            newest.forget_if_lost(history, at(now));
            assert_eq!(newest.get(), at(kept));
        }
    }
}
