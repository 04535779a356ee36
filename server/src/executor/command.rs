//! [`WriteCommand`] adapts Percolator's commands to `write.rs`, which admits, latches and replicates them. A command
//! names its keys, and *decides*: it computes a write batch and a reply from a read view.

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

    /// True if the reply can reveal stored data even when nothing is written. The command is then also checked as a
    /// read, so a cluster that is fenced after a failover rejects it.
    fn reads(&self) -> bool {
        false
    }

    /// The transaction's start timestamp, if the command takes new locks. A cluster switchover rejects new locks.
    fn locks_for(&self) -> Option<Timestamp> {
        None
    }

    /// The keys that the command sets or deletes. The hot-key statistics and the per-key write limit count these keys.
    fn changed_keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::empty()
    }

    /// The keys whose commit records the command is likely to read. They are prefetched if the disk is slow.
    #[doc(hidden)]
    fn checked_keys(&self, _known: KnownRecords<'_>) -> impl Iterator<Item = &Key> {
        self.keys().filter(|_| self.reads())
    }

    /// The command's effect on its transaction, for statistics. `view` is the view from which `reply` was computed.
    fn progress<V: ReadView>(&self, _view: &V, _reply: &Self::Reply) -> TxnProgress {
        TxnProgress::default()
    }

    /// The commit timestamp, if `reply` tells a transaction that it has committed.
    #[doc(hidden)]
    fn reported_commit(&self, _reply: &Self::Reply) -> Option<Timestamp> {
        None
    }

    /// Called for a `lock` that the caller has no permission to change. If the lock belongs to the transaction that the
    /// command acts on, returns a reply that reports the lock as a conflict, and the command does not run.
    fn refuse_own(&self, _lock: LockInfo) -> Option<Self::Reply> {
        None
    }

    /// Returns a write conflict if the command's keys were restored from a backup, or lost, after they were read.
    #[doc(hidden)]
    fn refuse_restored(&self, _restored: &RestoredKeys) -> nokv_percolator::Result<Option<Self::Reply>> {
        Ok(None)
    }

    /// Computes the write batch and the reply. GC may have removed records below `safe_point` from `view`. `known`
    /// tells which write records cannot exist, so that the command can skip their lookups.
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

    /// A client checks its own transaction when it has lost the response to its commit. This reply then acknowledges
    /// the commit in place of the lost response.
    fn reported_commit(&self, reply: &Self::Reply) -> Option<Timestamp> {
        match reply.as_ref().ok()?.status {
            TxnStatus::Committed(commit_ts) if self.caller_start_ts == self.lock_ts => Some(commit_ts),
            _ => None,
        }
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        (lock.start_ts == self.lock_ts).then(|| locked(lock))
    }

    /// A missing commit record normally means a rollback: the caller has encountered a lock, and GC keeps the commit
    /// record while the transaction has locks. But a client that checks its own transaction may have seen no lock. If
    /// that transaction started below the safe point, GC may have removed the record, so the reply is `TxnNotFound`.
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
