//! Status of a transaction, from its primary; rolls it back if its lock has expired, or pushes its commit timestamp
//! past the caller's.

use nokv_engine::failpoint::{self, ANSWER_UNWRITTEN_PUSH, OVERLOOK_PRIMARYS_COMMIT, TRUST_STALE_PRIMARY};
use nokv_engine::{ReadView, WriteBatch};

use crate::effects::{put_rollback_mark, roll_back_lock, user_key};
use crate::holders::OwnLock;
use crate::versions::{TxnRecord, find_txn_record};
use crate::{Key, KeyError, LockInfo, LockKind, Outcome, Reply, Result, Timestamp};

/// Asks for the status of a transaction.
///
/// TinyKV's call is this one with `caller_start_ts` zero, `rollback_if_not_exist` set and `verify_is_primary` not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatus {
    /// The transaction's primary key.
    pub primary: Key,
    /// The transaction.
    pub lock_ts: Timestamp,
    /// Start timestamp of the reader, so that the transaction can be pushed past it; zero: do not push. Nothing
    /// can be pushed past [`Timestamp::MAX`].
    pub caller_start_ts: Timestamp,
    /// Current timestamp, for the lock's time to live; [`Timestamp::MAX`] ends any lock.
    pub current_ts: Timestamp,
    /// Roll the transaction back if nothing is known of it.
    pub rollback_if_not_exist: bool,
    /// Set if the caller handles [`KeyError::PrimaryMismatch`] for a lock that names another key as the primary. A
    /// prewritten secondary is never rolled back, with or without this flag.
    pub verify_is_primary: bool,
    /// Treat an async-commit transaction as one of two phases, whose primary decides alone. To be set once a lock of it
    /// was found without async commit.
    pub force_sync_commit: bool,
    /// Set if the caller has met a pessimistic lock, which may outlive its transaction's primary or come before it. So
    /// a pessimistic lock here is only released, and where there is nothing, nothing is written: the transaction may go
    /// on.
    pub resolving_pessimistic_lock: bool,
}

/// Result of a status check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatusReply {
    /// Its status, after this command.
    pub status: TxnStatus,
    /// Action of this command.
    pub action: StatusAction,
}

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// In progress. `ttl_ms` is never zero here: on the wire that would read as rolled back.
    Alive(LockInfo),
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// Rolled back for ever.
    RolledBack,
}

/// Action of a status check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StatusAction {
    /// Nothing.
    None,
    /// Rolled the transaction back: its lock had expired.
    TtlExpireRollback,
    /// Left a rollback mark: there was no lock.
    LockNotExistRollback,
    /// Released the transaction's pessimistic lock, whose time was over, without ending it.
    TtlExpirePessimisticRollback,
    /// Found nothing, and wrote nothing: who asks may release the pessimistic lock that it has met.
    LockNotExistDoNothing,
    /// The transaction commits after the caller's version, by this push or an earlier one: the caller may pass its
    /// locks.
    MinCommitTsPushed,
}

impl CheckTxnStatus {
    /// Checks the transaction, and acts.
    ///
    /// Replies [`KeyError::TxnNotFound`] if nothing is known and `rollback_if_not_exist` is not set, and
    /// [`KeyError::PrimaryMismatch`] if the key is a secondary of the transaction.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<CheckTxnStatusReply>>> {
        match OwnLock::load(view, &self.primary, self.lock_ts)? {
            Some(own) if own.lock.is_on_primary(&self.primary) => self.check_lock(view, own),
            Some(own) => self.check_secondary(view, own),
            None => self.check_records(view),
        }
    }

    /// Checks the transaction once the safe point lies above its start: replies [`KeyError::TxnNotFound`] unless there
    /// is a lock or a commit, since everything else may have been removed as garbage. (A rollback mark may be from a
    /// client that met a lock long ago, and asked when nothing was left.)
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_below<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<CheckTxnStatusReply>>> {
        let mut outcome = Self { rollback_if_not_exist: false, ..self.clone() }.execute(view)?;
        if let Ok(CheckTxnStatusReply { status: TxnStatus::RolledBack, action: StatusAction::None }) = outcome.reply {
            outcome.reply = Err(KeyError::TxnNotFound { start_ts: self.lock_ts, primary: user_key(&self.primary)? });
        }
        Ok(outcome)
    }

    /// The lock names another primary. A pessimistic transaction changes its primary when its first lock request
    /// fails, so either this lock or the one that the caller has met is stale. Prewritten locks name the final one.
    fn check_secondary<V: ReadView>(&self, view: &V, own: OwnLock) -> Result<Outcome<Reply<CheckTxnStatusReply>>> {
        if !self.verify_is_primary && failpoint::is_on(TRUST_STALE_PRIMARY) {
            return self.check_lock(view, own);
        }
        if self.resolving_pessimistic_lock && !self.verify_is_primary {
            // The caller does not expect a mismatch. This reply makes it release its stale lock and nothing else.
            return Ok(answer(WriteBatch::new(), TxnStatus::RolledBack, StatusAction::LockNotExistDoNothing));
        }
        if self.resolving_pessimistic_lock || own.lock.kind != LockKind::Pessimistic {
            return Ok(Outcome::unchanged(Err(KeyError::PrimaryMismatch(own.lock.info(&self.primary)?))));
        }
        if !self.verify_is_primary {
            // The caller may have met a pessimistic lock without saying so: wait for this one to expire.
            return self.check_lock(view, own);
        }
        // A prewritten lock names this key, so it is the primary, and its lock is the stale one.
        let mut outcome = self.check_records(view)?;
        if outcome.reply.is_ok() {
            own.remove(&mut outcome.batch, &self.primary);
        }
        Ok(outcome)
    }

    fn check_lock<V: ReadView>(&self, view: &V, mut own: OwnLock) -> Result<Outcome<Reply<CheckTxnStatusReply>>> {
        let (mut batch, lock) = (WriteBatch::new(), &own.lock);
        let mut info = lock.info(&self.primary)?;
        let is_primary = lock.is_on_primary(&self.primary);
        if lock.async_commit.is_some() && !self.force_sync_commit {
            // It may be committed by its other locks, whatever its age. Nor is its bound pushed: it may have been
            // returned to its client as the commit timestamp.
            info.ttl_ms = info.ttl_ms.max(1);
            return Ok(answer(batch, TxnStatus::Alive(info), StatusAction::None));
        }
        if lock.start_ts.ttl_over(lock.ttl_ms, self.current_ts) {
            if self.resolving_pessimistic_lock && lock.kind == LockKind::Pessimistic {
                own.remove(&mut batch, &self.primary);
                return Ok(answer(batch, TxnStatus::RolledBack, StatusAction::TtlExpirePessimisticRollback));
            }
            roll_back_lock(&mut batch, view, &self.primary, &own)?;
            return Ok(answer(batch, TxnStatus::RolledBack, StatusAction::TtlExpireRollback));
        }
        let mut action = StatusAction::None;
        if !matches!(self.caller_start_ts, Timestamp::ZERO | Timestamp::MAX)
            && is_primary
            && !lock.min_commit_ts.is_zero()
            && lock.async_commit.is_none()
        {
            if lock.min_commit_ts <= self.caller_start_ts {
                // Not only past this reader but to the present, so that the next ones need not push again.
                info.min_commit_ts = self.caller_start_ts.next().max(self.current_ts);
                own.lock.min_commit_ts = info.min_commit_ts;
                if !failpoint::is_on(ANSWER_UNWRITTEN_PUSH) {
                    own.rewrite(&mut batch, &self.primary);
                }
            }
            action = StatusAction::MinCommitTsPushed;
        }
        info.ttl_ms = info.ttl_ms.max(1);
        Ok(answer(batch, TxnStatus::Alive(info), action))
    }

    fn check_records<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<CheckTxnStatusReply>>> {
        let mut batch = WriteBatch::new();
        Ok(match find_txn_record(view, &self.primary, self.lock_ts)? {
            TxnRecord::Committed(_) if failpoint::is_on(OVERLOOK_PRIMARYS_COMMIT) => {
                answer(batch, TxnStatus::RolledBack, StatusAction::None)
            }
            TxnRecord::Committed(at) => answer(batch, TxnStatus::Committed(at), StatusAction::None),
            // Clients that know no pessimistic locks leave rollback marks on former primaries. With no action,
            // client-go would remember the whole transaction as rolled back.
            TxnRecord::RolledBack if self.resolving_pessimistic_lock => {
                answer(batch, TxnStatus::RolledBack, StatusAction::LockNotExistDoNothing)
            }
            TxnRecord::RolledBack => answer(batch, TxnStatus::RolledBack, StatusAction::None),
            TxnRecord::None if self.rollback_if_not_exist && self.resolving_pessimistic_lock => {
                answer(batch, TxnStatus::RolledBack, StatusAction::LockNotExistDoNothing)
            }
            TxnRecord::None if self.rollback_if_not_exist => {
                put_rollback_mark(&mut batch, view, &self.primary, self.lock_ts)?;
                answer(batch, TxnStatus::RolledBack, StatusAction::LockNotExistRollback)
            }
            TxnRecord::None => {
                let primary = user_key(&self.primary)?;
                Outcome::unchanged(Err(KeyError::TxnNotFound { start_ts: self.lock_ts, primary }))
            }
        })
    }
}

fn answer(batch: WriteBatch, status: TxnStatus, action: StatusAction) -> Outcome<Reply<CheckTxnStatusReply>> {
    Outcome { batch, reply: Ok(CheckTxnStatusReply { status, action }) }
}
