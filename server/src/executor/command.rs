//! The interface between the write sequence and Percolator's commands: the keys of each command, and its decision.
//! A new command implements [`WriteCommand`], and gets admission, latches and replication from `write.rs`.

use bytes::Bytes;
use nokv_engine::ReadView;
use nokv_percolator::{
    BatchRollback, CheckSecondaryLocks, CheckTxnStatus, CheckTxnStatusReply, Cleanup, CloseSharedLocks, Commit, Key,
    KeyError, KnownRecords, LockInfo, Outcome, PessimisticLock, PessimisticRollback, Reply, ResolveLock,
    SecondaryLocks, Timestamp, TxnHeartBeat, TxnStatus,
};

use super::TxnProgress;
use super::admission::RestoredKeys;
use super::safe_point::check_at_least;

/// A command that reads keys and may write them.
pub trait WriteCommand: Send + Sync {
    /// The reply to the client.
    type Reply: Send;

    /// The keys that the command reads and writes, all in one region.
    fn keys(&self) -> impl Iterator<Item = &Key> + Send;

    /// The approximate size of the command in memory, in bytes.
    fn bytes(&self) -> usize {
        self.keys().map(|key| key.as_encoded().len()).sum()
    }

    /// True if the command writes new values, and so needs free disk space.
    fn adds_data(&self) -> bool {
        false
    }

    /// True if the reply can describe the data even if nothing is written. A fenced cluster rejects such a command.
    fn reads(&self) -> bool {
        false
    }

    /// The transaction's start timestamp, if the command takes new locks. A switchover begins by rejecting new locks.
    fn locks_for(&self) -> Option<Timestamp> {
        None
    }

    /// The keys that the command sets or deletes. They count for hot keys and for the limit on writes per key.
    fn changed_keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::empty()
    }

    /// The command's effect on its transaction, for statistics. `reply` was decided on `view`.
    fn progress<V: ReadView>(&self, _view: &V, _reply: &Self::Reply) -> TxnProgress {
        TxnProgress::default()
    }

    /// The commit timestamp, if `reply` tells a transaction that it has committed.
    #[doc(hidden)]
    fn reported_commit(&self, _reply: &Self::Reply) -> Option<Timestamp> {
        None
    }

    /// The reply that reports `lock` as a conflict, if the lock belongs to the command's own transaction.
    fn refuse_own(&self, _lock: LockInfo) -> Option<Self::Reply> {
        None
    }

    /// The reply that reports a conflict with a restore, if the command has such a conflict.
    #[doc(hidden)]
    fn refuse_restored(&self, _restored: &RestoredKeys) -> nokv_percolator::Result<Option<Self::Reply>> {
        Ok(None)
    }

    /// Decides the command. `view` may lack records below `safe_point`, which was read after the view was taken.
    /// `known` names the records that need no lookup.
    ///
    /// # Errors
    /// See [`nokv_percolator::Error`].
    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>>;
}

impl WriteCommand for CheckTxnStatus {
    type Reply = Reply<CheckTxnStatusReply>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::once(&self.primary)
    }

    /// A client that checks the status of its own transaction has lost the response to its commit.
    fn reported_commit(&self, reply: &Self::Reply) -> Option<Timestamp> {
        match reply.as_ref().ok()?.status {
            TxnStatus::Committed(commit_ts) if self.caller_start_ts == self.lock_ts => Some(commit_ts),
            _ => None,
        }
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        (lock.start_ts == self.lock_ts).then(|| locked(lock))
    }

    /// A commit record is not garbage-collected while its transaction has a lock. So a caller that has encountered a
    /// lock may treat a missing record as a rollback. The transaction's own client may not, if the start timestamp is
    /// below the safe point.
    fn decide<V: ReadView>(
        &self,
        view: &V,
        _: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        if self.caller_start_ts != self.lock_ts || check_at_least(self.lock_ts, safe_point).is_ok() {
            return self.execute(view);
        }
        self.execute_below(view)
    }
}

impl WriteCommand for Commit {
    type Reply = Reply<()>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        self.keys.iter()
    }

    fn progress<V: ReadView>(&self, view: &V, _: &Reply<()>) -> TxnProgress {
        TxnProgress::of_commit(self, view)
    }

    fn reported_commit(&self, reply: &Reply<()>) -> Option<Timestamp> {
        reply.is_ok().then_some(self.commit_ts)
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Reply<()>> {
        (lock.start_ts == self.start_ts).then(|| locked(lock))
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        _: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Reply<()>>> {
        self.execute_knowing(view, known)
    }
}

impl WriteCommand for CloseSharedLocks {
    type Reply = ();

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::once(&self.key)
    }

    fn decide<V: ReadView>(&self, view: &V, _: KnownRecords<'_>, _: Timestamp) -> nokv_percolator::Result<Outcome<()>> {
        self.execute(view)
    }
}

fn locked<T>(lock: LockInfo) -> Reply<T> {
    Err(KeyError::Locked(lock))
}

macro_rules! write_command {
    ($command:ty, $reply:ty, $self:ident => $keys:expr, |$view:ident, $known:pat_param| $decision:expr) => {
        write_command!($command, $reply, $self => $keys, |$view, $known| $decision, locked);
    };
    ($command:ty, $reply:ty, $self:ident => $keys:expr, |$view:ident, $known:pat_param| $decision:expr, $held:expr) => {
        impl WriteCommand for $command {
            type Reply = $reply;

            fn keys(&$self) -> impl Iterator<Item = &Key> + Send {
                $keys
            }

            fn refuse_own(&$self, lock: LockInfo) -> Option<$reply> {
                (lock.start_ts == $self.start_ts).then(|| $held(lock))
            }

            fn decide<V: ReadView>(
                &$self,
                $view: &V,
                $known: KnownRecords<'_>,
                _: Timestamp,
            ) -> nokv_percolator::Result<Outcome<$reply>> {
                $decision
            }
        }
    };
}

write_command!(ResolveLock, Reply<()>, self => self.keys.iter(), |view, known| self.execute_knowing(view, known));
write_command!(PessimisticLock, Reply<Vec<Option<Bytes>>>, self => self.keys.iter().map(|(key, _)| key),
    |view, _| self.execute(view));
write_command!(PessimisticRollback, Reply<()>, self => self.keys.iter(), |view, _| self.execute(view));
write_command!(BatchRollback, Reply<()>, self => self.keys.iter(), |view, _| self.execute(view));
write_command!(CheckSecondaryLocks, SecondaryLocks, self => self.keys.iter(), |view, _| self.execute(view),
    |lock| SecondaryLocks::AllLocked(vec![lock]));
write_command!(TxnHeartBeat, Reply<u64>, self => std::iter::once(&self.primary), |view, _| self.execute(view));
write_command!(Cleanup, Reply<()>, self => std::iter::once(&self.key), |view, _| self.execute(view));
