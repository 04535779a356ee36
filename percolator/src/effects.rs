//! The three operations on a lock: write it, replace it with a commit record, or replace it with a rollback record.
//! Each operation appends to a write batch. The write commands are built from these operations.

use bytes::Bytes;
use nokv_engine::fail_point;
use nokv_engine::failpoint::{self, COMMIT_BELOW_ANOTHER, LOSE_INLINE_VALUE, LOSE_OVERLAPPED_ROLLBACK};
use nokv_engine::{Cf, ReadView, WriteBatch};

use crate::holders::OwnLock;
use crate::versions::Versions;
use crate::{Key, KeyError, KnownRecords, Lock, LockKind, Reply, Result, Timestamp, WriteKind, WriteRecord};

/// Returns the lock on `key`, if any. If the lock is shared, returns the lock of the oldest holder.
pub(crate) fn load_lock<V: ReadView>(view: &V, key: &Key) -> Result<Option<Lock>> {
    view.get(Cf::Lock, key.as_encoded())?.as_ref().map(Lock::decode).transpose()
}

/// Writes an exclusive lock, replacing any existing locks on `key`.
pub(crate) fn put_lock(batch: &mut WriteBatch, key: &Key, lock: &Lock) {
    batch.put(Cf::Lock, key.as_encoded(), &lock.encode());
}

/// Rejects a commit timestamp that is not greater than `start_ts`.
pub(crate) fn check_commit_ts(start_ts: Timestamp, commit_ts: Timestamp) -> Reply<()> {
    if commit_ts <= start_ts { Err(KeyError::CommitTsNotAfterStart { start_ts, commit_ts }) } else { Ok(()) }
}

/// Rejects a commit timestamp below the lock's `min_commit_ts`, because a reader may rely on that bound. On the
/// primary, the commit timestamp must also exceed `for_update_ts`, because the transaction has seen other commits up to
/// that timestamp. Pessimistic locks are exempt, because they produce no commit record.
pub(crate) fn check_min_commit_ts(key: &Key, lock: &Lock, commit_ts: Timestamp) -> Result<Reply<()>> {
    let is_too_low = commit_ts < lock.min_commit_ts || commit_ts <= lock.for_update_ts && lock.is_on_primary(key);
    if !is_too_low || lock.kind == LockKind::Pessimistic {
        return Ok(Ok(()));
    }
    Ok(Err(expired(key, lock, commit_ts, lock.min_commit_ts)?))
}

/// Builds the error that rejects `commit_ts` for a lock that must commit at `bound` or later.
fn expired(key: &Key, lock: &Lock, commit_ts: Timestamp, bound: Timestamp) -> Result<KeyError> {
    Ok(KeyError::CommitTsExpired {
        start_ts: lock.start_ts,
        attempted_commit_ts: commit_ts,
        key: user_key(key)?,
        min_commit_ts: bound.max(lock.for_update_ts.next()),
    })
}

/// Replaces a lock with a commit record at `commit_ts`. Replies [`KeyError::CommitTsExpired`] and writes nothing if
/// another commit has the same timestamp, or if a newer commit would hide this change. A pessimistic transaction can
/// lock a key that was committed after its `start_ts`, so its client can request such a timestamp.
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
        // A pessimistic lock leaves no commit record. It was never prewritten, and it may have been acquired after
        // another transaction committed this key at the same timestamp.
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
                // Another holder committed at the same timestamp. Its record already makes older writers conflict.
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

/// Removes a lock and its value, and writes the transaction's rollback record.
pub(crate) fn roll_back_lock<V: ReadView>(batch: &mut WriteBatch, view: &V, key: &Key, own: &OwnLock) -> Result<()> {
    let lock = &own.lock;
    if lock.has_large_value() {
        batch.delete(Cf::Default, &key.append_ts(lock.start_ts));
    }
    own.remove(batch, key);
    put_rollback_mark(batch, view, key, lock.start_ts)
}

/// Writes the rollback record of the transaction `start_ts`, which rejects any later prewrite of that transaction.
///
/// If another transaction committed at exactly `start_ts`, its commit record is kept and gets the overlapped-rollback
/// flag. Unlike in TiKV, rollback records are never collapsed, so there are no protected rollbacks.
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

/// Decodes `key` to the user key, for use in a reply.
pub(crate) fn user_key(key: &Key) -> Result<Bytes> {
    Ok(key.decode()?.into())
}

/// Returns the keys sorted and without duplicates, so that a command processes each key once.
pub(crate) fn sorted_distinct(keys: &[Key]) -> Vec<&Key> {
    let mut keys: Vec<&Key> = keys.iter().collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
