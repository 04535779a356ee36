//! One-phase commit and async commit, in which the stores choose the commit timestamp. One-phase commit applies if all
//! mutations fit in one request to one region. With async commit, a transaction is committed as soon as all its keys
//! are locked. Both are enabled by default, and spare the caller the wait for the second phase. If a store declines,
//! the transaction falls back to two-phase commit.
//!
//! Such a prewrite may commit the transaction even though the client sees an error. See [`Client::determine_outcome`].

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

/// How far a commit timestamp chosen by a store may be ahead of the oracle. A store chooses a timestamp just above its
/// latest read, so a larger lead means that some client reads at timestamps that the oracle never allocated.
const AHEAD_MAX_MS: u64 = 2_000;
/// How long the client uses two-phase commit after a store has declined one-phase or async commit.
pub(crate) const OWN_TIMESTAMP_PAUSE: Duration = Duration::from_secs(1);

/// The parameters with which a transaction requests one-phase or async commit.
#[derive(Clone, Debug)]
pub(crate) struct OwnTimestamp {
    /// The lower bound of the commit timestamp. It is allocated when the commit begins, so it is above every earlier
    /// read and commit.
    pub(crate) floor: Timestamp,
    /// Upper bound of the commit timestamp.
    pub(crate) ceiling: Timestamp,
    /// True if one-phase commit is requested when one request holds all keys.
    pub(crate) one_phase: bool,
    /// The secondary keys, if async commit may be used.
    pub(crate) secondaries: Option<Vec<Bytes>>,
}

impl OwnTimestamp {
    /// True if the deadline has lowered the upper bound. A store that declines this request may still accept others.
    pub(crate) fn is_narrow(&self) -> bool {
        self.ceiling < self.floor.later(AHEAD_MAX_MS)
    }
}

/// The latest commit timestamp that a store has chosen for this client. Later transactions must not start below it.
#[derive(Debug, Default)]
pub(crate) struct NewestCommit(Mutex<Position>);

impl NewestCommit {
    /// How far a commit that survived a change of history can be ahead of the oracle. A store that cannot reach the
    /// oracle accepts reads up to 10 seconds ahead.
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

    /// Discards the timestamp if the cluster has lost that commit and its clock has gone back, as after a restart from
    /// old disks.
    pub(crate) fn forget_if_lost(&self, history: u64, now: Timestamp) {
        let mut newest = self.0.lock();
        if newest.history != history && newest.timestamp > now.later(Self::AHEAD_MS_MAX).0 {
            *newest = Position::default();
        }
    }
}

impl Client {
    /// True if a transaction may currently request one-phase or async commit.
    pub(crate) fn stores_may_choose_ts(&self) -> bool {
        let Options { one_phase_commit, async_commit, .. } = self.inner.options;
        (one_phase_commit || async_commit) && !self.inner.own_timestamp_pause.is_on()
    }

    /// Returns the parameters for one-phase or async commit, or `None` if the transaction must use two phases.
    /// Allocates the lower bound of the commit timestamp unless the transaction has one.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if there is no timestamp by the deadline.
    pub(crate) async fn own_timestamp(
        &self,
        transaction: &TwoPhase,
        budget: &mut Budget,
    ) -> Result<Option<OwnTimestamp>> {
        let CommitTs::Allocated { floor } = transaction.commit_ts else { return Ok(None) };
        let reads = transaction.reads.as_deref();
        // Reads are validated between the two phases.
        if !self.stores_may_choose_ts() || reads.is_some_and(ReadSet::has_reads) {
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
            None => self.allocate_ts(budget).await?,
        };
        // A delayed blind write can commit above any version below its upper bound. The clock must pass that bound
        // before the deadline, so that the delayed write cannot overwrite a write made after the deadline.
        let half_left_ms = u64::try_from(budget.remaining().as_millis() / 2).unwrap_or(u64::MAX);
        let ceiling = floor.later(if transaction.is_blind { half_left_ms.min(AHEAD_MAX_MS) } else { AHEAD_MAX_MS });
        let own = OwnTimestamp { floor, ceiling, one_phase: options.one_phase_commit, secondaries };
        let may_expire = reads.is_some_and(|reads| reads.expired_at(own.ceiling).is_some());
        Ok((!may_expire).then_some(own))
    }

    /// Determines the outcome after a one-phase or async-commit prewrite has failed with `error`, and forces an outcome
    /// if the transaction is undecided. `touched` holds the keys that may be locked.
    ///
    /// The transaction cannot have committed if some key was never sent or was rejected permanently, by a write
    /// conflict or a rollback record. Other rejections are temporary: a request still in flight may yet prewrite a key
    /// that another transaction has locked, or a blind write that had a write conflict.
    ///
    /// # Errors
    /// `error` if the transaction is rolled back; [`Error::Undetermined`] if the outcome is still unknown at the
    /// deadline.
    pub(crate) async fn determine_outcome(
        &self,
        transaction: &TwoPhase,
        touched: BTreeSet<Bytes>,
        error: Error,
        budget: &mut Budget,
    ) -> Result<Timestamp> {
        let is_rejected_permanently = match error {
            Error::Aborted { reason: AbortReason::Conflict { .. }, .. } => !transaction.is_blind,
            _ => matches!(error, Error::Aborted { reason: AbortReason::RolledBack(_), .. }),
        };
        let is_complete = |mutation: &LocatedMutation| touched.contains(&mutation.key.user);
        if is_rejected_permanently || !transaction.mutations.iter().all(is_complete) {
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
