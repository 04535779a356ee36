//! The second phase for a caller that chose its commit timestamp before it locked its keys. The transaction may have to
//! commit later, so the requested timestamp is only a lower bound. The actual commit timestamp is decided at the
//! primary, and all other keys must use the same timestamp.

use bytes::Bytes;
use nokv_engine::ReadView;

use crate::effects::{check_commit_ts, sorted_distinct};
use crate::holders::OwnLock;
use crate::versions::{TxnRecord, find_txn_record};
use crate::{Commit, KnownRecords, Outcome, Reply, ResolveLock, Result, Timestamp};

/// Commits keys at their transaction's commit timestamp, if that timestamp can be determined from these keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitAtLeast {
    /// The keys and the requested commit timestamp.
    pub commit: Commit,
    /// If true, keys without a lock are skipped, as in [`ResolveLock`].
    pub resolves: bool,
    /// The limit up to which the commit timestamp is raised to the primary lock's `min_commit_ts`. If `min_commit_ts`
    /// exceeds both this limit and the requested timestamp, the commit is rejected.
    pub raise_max: Timestamp,
    /// True if the primary is known to be committed at `commit.commit_ts`.
    pub is_decided: bool,
}

/// The result of a [`CommitAtLeast`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committing {
    /// The keys are committed at this timestamp.
    Done(Timestamp),
    /// Nothing was written. The caller must get the commit timestamp from this primary (a user key).
    AskPrimary(Bytes),
}

impl CommitAtLeast {
    /// Commits all keys or none. Replies with the same key errors as [`Commit`].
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
        for key in sorted_distinct(keys) {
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
