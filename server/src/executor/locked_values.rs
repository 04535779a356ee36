//! Pessimistic locks that return values: the values are limited like those of any response, while they are read.
//! A request that exceeds the limit locks nothing.

use bytes::Bytes;
use nokv_engine::{ReadView, WriteBatch};
use nokv_percolator::{
    ConflictReason, Holders, Key, KeyError, KnownRecords, LockInfo, LockMode, Outcome, PessimisticLock, Timestamp,
    newest_commit,
};

use super::WriteCommand;
use super::admission::RestoredKeys;

/// Keys whose values are read before they are counted.
const KEYS_AT_ONCE: usize = 4;

/// A lock command, and the limit of its values.
pub(super) struct LimitedLock<'a> {
    pub(super) command: &'a PessimisticLock,
    /// `None`: only their existence matters, and they are returned as empty.
    pub(super) bytes_max: Option<usize>,
    pub(super) mode: LockMode,
    /// Replies as if it locked the keys, and writes nothing.
    pub(super) only_checks: bool,
    /// A commit after `for_update_ts` is no conflict: the keys are locked as of that commit.
    pub(super) takes_newest: bool,
}

impl LimitedLock<'_> {
    /// The timestamp as of which the keys are locked.
    fn for_update_ts<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> nokv_percolator::Result<Timestamp> {
        let mut newest = self.command.for_update_ts;
        for (key, _) in self.command.keys.iter().filter(|_| self.takes_newest) {
            if known.may_reach(key, newest) {
                newest = newest.max(newest_commit(view, key)?.unwrap_or_default());
            }
        }
        Ok(newest)
    }
}

/// Why keys were not locked.
#[derive(Debug)]
pub(crate) struct LockRefusal {
    pub(crate) error: KeyError,
    /// If shared locks are in the way, their oldest holders. `error` names the first.
    pub(crate) shared: Vec<LockInfo>,
}

impl LockRefusal {
    /// The locks that are in the way, all on one key.
    pub(crate) fn locks(&self) -> &[LockInfo] {
        match &self.error {
            KeyError::Locked(lock) if self.shared.is_empty() => std::slice::from_ref(lock),
            _ => &self.shared,
        }
    }

    /// The refusal of the transaction `start_ts` with `error`, which was decided on `view`.
    fn of<V: ReadView>(view: &V, error: KeyError, start_ts: Timestamp) -> nokv_percolator::Result<Self> {
        let KeyError::Locked(lock) = &error else { return Ok(error.into()) };
        let key = Key::encode(&lock.key);
        let holders = Holders::load(view, &key)?;
        let shared = if holders.are_shared() { holders.in_the_way(&key, start_ts)? } else { Vec::new() };
        Ok(Self { error, shared })
    }
}

impl From<KeyError> for LockRefusal {
    fn from(error: KeyError) -> Self {
        Self { error, shared: Vec::new() }
    }
}

/// The values of the keys that were locked.
pub(crate) type LockReply = Result<Vec<Option<Bytes>>, LockRefusal>;

impl WriteCommand for LimitedLock<'_> {
    /// With the `for_update_ts` of the locks. `None` if the values exceed the limit.
    type Reply = Option<(LockReply, Timestamp)>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        WriteCommand::keys(self.command)
    }

    fn reads(&self) -> bool {
        true
    }

    fn locks_for(&self) -> Option<Timestamp> {
        Some(self.command.start_ts)
    }

    fn refuse_restored(&self, restored: &RestoredKeys) -> nokv_percolator::Result<Option<Self::Reply>> {
        let for_update_ts = self.command.for_update_ts;
        let keys = self.keys().map(|key| (key, for_update_ts));
        let conflict = restored.conflict(keys, &self.command.primary, ConflictReason::PessimisticRetry)?;
        Ok(conflict.map(|error| Some((Err(error.into()), for_update_ts))))
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        self.command.refuse_own(lock).map(|reply| Some((reply.map_err(LockRefusal::from), self.command.for_update_ts)))
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        _: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        let (mut batch, mut values, mut bytes) = (WriteBatch::new(), Vec::new(), 0);
        let for_update_ts = self.for_update_ts(view, known)?;
        // The decision about a key depends on no other key.
        for keys in self.command.keys.chunks(KEYS_AT_ONCE) {
            let (keys, primary) = (keys.to_vec(), self.command.primary.clone());
            let part = PessimisticLock { keys, primary, for_update_ts, ..*self.command };
            let outcome = part.execute_in(view, self.mode)?;
            let mut found = match outcome.reply {
                Ok(found) => found,
                Err(error) => {
                    let refusal = LockRefusal::of(view, error, part.start_ts)?;
                    return Ok(Outcome::unchanged(Some((Err(refusal), for_update_ts))));
                }
            };
            match self.bytes_max {
                None => found.iter_mut().flatten().for_each(|value| *value = Bytes::new()),
                Some(bytes_max) => {
                    bytes += found.iter().flatten().map(Bytes::len).sum::<usize>();
                    if bytes > bytes_max {
                        return Ok(Outcome::unchanged(None));
                    }
                }
            }
            values.append(&mut found);
            if !self.only_checks {
                batch.append(&outcome.batch);
            }
        }
        Ok(Outcome { batch, reply: Some((Ok(values), for_update_ts)) })
    }
}
