//! The three changes of a lock, as effects on a batch: it is written, it becomes a commit record, or it gives way to a
//! rollback mark. Every command that writes is made of these.

use bytes::Bytes;
use nokv_engine::fail_point;
use nokv_engine::failpoint::{self, COMMIT_BELOW_ANOTHER, LOSE_INLINE_VALUE, LOSE_OVERLAPPED_ROLLBACK};
use nokv_engine::{Cf, ReadView, WriteBatch};

use crate::holders::OwnLock;
use crate::versions::Versions;
use crate::{Key, KeyError, KnownRecords, Lock, LockKind, Reply, Result, Timestamp, WriteKind, WriteRecord};

/// The lock on `key`, if any; of shared locks, the oldest.
pub(crate) fn load_lock<V: ReadView>(view: &V, key: &Key) -> Result<Option<Lock>> {
    view.get(Cf::Lock, key.as_encoded())?.as_ref().map(Lock::decode).transpose()
}

/// Writes an exclusive lock in place of all others.
pub(crate) fn put_lock(batch: &mut WriteBatch, key: &Key, lock: &Lock) {
    batch.put(Cf::Lock, key.as_encoded(), &lock.encode());
}

/// Refuses a commit timestamp that no transaction `start_ts` can have.
pub(crate) fn check_commit_ts(start_ts: Timestamp, commit_ts: Timestamp) -> Reply<()> {
    if commit_ts <= start_ts { Err(KeyError::CommitTsNotAfterStart { start_ts, commit_ts }) } else { Ok(()) }
}

/// Refuses a commit timestamp below the lock's bound: a reader may have been promised that it commits later. A primary
/// also commits above its `for_update_ts`, up to which its transaction has passed the commits of others. A pessimistic
/// lock is no part of the commit, so its bound does not count.
pub(crate) fn check_min_commit_ts(key: &Key, lock: &Lock, commit_ts: Timestamp) -> Result<Reply<()>> {
    let is_too_low = commit_ts < lock.min_commit_ts || commit_ts <= lock.for_update_ts && lock.is_on_primary(key);
    if !is_too_low || lock.kind == LockKind::Pessimistic {
        return Ok(Ok(()));
    }
    Ok(Err(expired(key, lock, commit_ts, lock.min_commit_ts)?))
}

/// The refusal of `commit_ts` for a lock that commits at `bound` or later.
fn expired(key: &Key, lock: &Lock, commit_ts: Timestamp, bound: Timestamp) -> Result<KeyError> {
    Ok(KeyError::CommitTsExpired {
        start_ts: lock.start_ts,
        attempted_commit_ts: commit_ts,
        key: user_key(key)?,
        min_commit_ts: bound.max(lock.for_update_ts.next()),
    })
}

/// Turns a lock into the record of its commit at `commit_ts`. Writes nothing if another commit has that place, or would
/// hide its change. A pessimistic transaction passes commits above its start, so its program can choose such a place.
pub(crate) fn commit_lock<V: ReadView>(
    batch: &mut WriteBatch,
    view: &V,
    key: &Key,
    own: &OwnLock,
    commit_ts: Timestamp,
    known: KnownRecords<'_>,
) -> Result<Reply<()>> {
    let lock = &own.lock;
    let kind = match lock.kind {
        LockKind::Put => WriteKind::Put,
        LockKind::Delete => WriteKind::Delete,
        LockKind::Lock => WriteKind::Lock,
        // It was never prewritten, and may have been granted after another transaction committed this key at the same
        // timestamp. It leaves no record.
        LockKind::Pessimistic => {
            own.remove(batch, key);
            return Ok(Ok(()));
        }
    };
    assert!(
        commit_ts > lock.start_ts,
        "a transaction that begins at {} commits later, not at {commit_ts}",
        lock.start_ts
    );
    let may_be_taken = known.may_reach(key, commit_ts);
    if may_be_taken
        && !lock.for_update_ts.is_zero()
        && lock.kind.changes_value()
        && !failpoint::is_on(COMMIT_BELOW_ANOTHER)
        && let Some(newest) = Versions::down_to(view, key, commit_ts)?.first_commit()?
    {
        return Ok(Err(expired(key, lock, commit_ts, newest.next())?));
    }
    let mut record = WriteRecord::commit(kind, lock.start_ts, lock.short_value.as_deref());
    if failpoint::is_on(LOSE_INLINE_VALUE) {
        record.short_value.take_if(|value| value.len() > crate::SHORT_VALUE_BYTES_MAX);
    }
    let versioned = key.append_ts(commit_ts);
    if may_be_taken && let Some(there) = view.get(Cf::Write, &versioned)? {
        if WriteRecord::decode(&there)?.kind != WriteKind::Rollback {
            if own.others.are_shared() {
                // Another holder has chosen the same timestamp. Its record keeps older writers out as well.
                own.remove(batch, key);
                return Ok(Ok(()));
            }
            return Ok(Err(expired(key, lock, commit_ts, commit_ts.next())?));
        }
        record.has_overlapped_rollback = !failpoint::is_on(LOSE_OVERLAPPED_ROLLBACK);
    }
    batch.put(Cf::Write, &versioned, &record.encode());
    own.remove(batch, key);
    Ok(Ok(()))
}

/// Removes a lock with its value and leaves its transaction's rollback mark.
pub(crate) fn roll_back_lock<V: ReadView>(batch: &mut WriteBatch, view: &V, key: &Key, own: &OwnLock) -> Result<()> {
    let lock = &own.lock;
    if lock.has_large_value() {
        batch.delete(Cf::Default, &key.append_ts(lock.start_ts));
    }
    own.remove(batch, key);
    put_rollback_mark(batch, view, key, lock.start_ts)
}

/// Leaves the rollback mark of the transaction `start_ts`, which forbids its prewrite for ever.
///
/// If another transaction's commit occupies the place (its commit timestamp is this start timestamp), that record stays
/// and carries the mark. All marks are kept: none is ever collapsed into a newer one, as systems that protect only some
/// of their marks do, so none needs protection.
pub(crate) fn put_rollback_mark<V: ReadView>(
    batch: &mut WriteBatch,
    view: &V,
    key: &Key,
    start_ts: Timestamp,
) -> Result<()> {
    fail_point!(FORGET_ROLLBACK_MARK, return Ok(()));
    let versioned = key.append_ts(start_ts);
    let there = view.get(Cf::Write, &versioned)?;
    let mark = match &there {
        None => WriteRecord::rollback_mark(start_ts),
        Some(there) => {
            let record = WriteRecord::decode(there)?;
            if record.rolls_back(start_ts, start_ts) {
                return Ok(());
            }
            WriteRecord { has_overlapped_rollback: true, ..record }
        }
    };
    batch.put(Cf::Write, &versioned, &mark.encode());
    Ok(())
}

/// The user key, for a reply.
pub(crate) fn user_key(key: &Key) -> Result<Bytes> {
    Ok(key.decode()?.into())
}

/// The keys in order, each once: a command that names a key twice means it once.
pub(crate) fn each_once(keys: &[Key]) -> Vec<&Key> {
    let mut keys: Vec<&Key> = keys.iter().collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
