//! The second phase for a caller that chose its commit timestamp before it locked its keys. The transaction may have to
//! commit later than that, so the caller's timestamp counts only at the primary, and all other keys follow.

use bytes::Bytes;
use nokv_engine::ReadView;

use crate::effects::{check_commit_ts, each_once};
use crate::holders::OwnLock;
use crate::versions::{TxnRecord, find_txn_record};
use crate::{Commit, KnownRecords, Outcome, Reply, ResolveLock, Result, Timestamp};

/// Commits keys at the one timestamp of their transaction, if these keys show which it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitAtLeast {
    /// The keys, and the timestamp that the caller asks for.
    pub commit: Commit,
    /// A key without a lock is skipped, as by [`ResolveLock`].
    pub resolves: bool,
    /// The primary commits at its lock's `min_commit_ts` if that is higher, but not above this. Then it is refused.
    pub raise_max: Timestamp,
    /// The primary is known to be committed at the timestamp of `commit`.
    pub is_decided: bool,
}

/// How far a [`CommitAtLeast`] has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committing {
    /// The keys are committed at this timestamp.
    Done(Timestamp),
    /// Nothing is written: only this primary (a user key) knows the timestamp.
    AskPrimary(Bytes),
}

impl CommitAtLeast {
    /// Commits all keys or none, with the refusals of [`Commit`].
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> Result<Outcome<Reply<Committing>>> {
        let start_ts = self.commit.start_ts;
        if let Err(error) = check_commit_ts(start_ts, self.commit.commit_ts) {
            return Ok(Outcome::unchanged(Err(error)));
        }
        let commit_ts = match self.find_timestamp(view)? {
            Committing::Done(commit_ts) => commit_ts,
            unknown => return Ok(Outcome::unchanged(Ok(unknown))),
        };
        let keys = self.commit.keys.clone();
        let Outcome { batch, reply } = if self.resolves {
            ResolveLock { keys, start_ts, commit_ts }.execute_knowing(view, known)?
        } else {
            Commit { keys, start_ts, commit_ts }.execute_knowing(view, known)?
        };
        Ok(Outcome { batch, reply: reply.map(|()| Committing::Done(commit_ts)) })
    }

    fn find_timestamp<V: ReadView>(&self, view: &V) -> Result<Committing> {
        let Commit { ref keys, start_ts, commit_ts } = self.commit;
        let mut found = Committing::Done(commit_ts);
        if self.is_decided {
            return Ok(found);
        }
        for key in each_once(keys) {
            match OwnLock::load(view, key, start_ts)?.map(|own| own.lock) {
                Some(lock) if !lock.is_on_primary(key) => found = Committing::AskPrimary(lock.primary),
                Some(lock) if lock.min_commit_ts <= self.raise_max => {
                    return Ok(Committing::Done(commit_ts.max(lock.min_commit_ts)));
                }
                Some(_) => return Ok(Committing::Done(commit_ts)),
                None => {
                    if let TxnRecord::Committed(at) = find_txn_record(view, key, start_ts)? {
                        return Ok(Committing::Done(at));
                    }
                }
            }
        }
        Ok(found)
    }
}
