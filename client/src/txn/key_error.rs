//! Converts a store's `KeyError` to the client's errors.
//! The result tells the caller why the transaction was aborted.

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp, as_key};
use nokv_proto::errors::{ErrorCode, code_of};
use nokv_proto::kvrpcpb::KeyError;
use nokv_proto::kvrpcpb::write_conflict::Reason;

use crate::error::AbortReason;

/// Returns the reason why `error` aborts a transaction.
pub(crate) fn reason(error: KeyError) -> AbortReason {
    if let Some(lock) = error.locked {
        return AbortReason::Locked { key: lock.key, owner: Timestamp(lock.lock_version) };
    }
    if let Some(conflict) = error.conflict {
        if conflict.reason() == Reason::SelfRolledBack {
            return AbortReason::RolledBack(format!(
                "key {} has a rollback mark for this transaction",
                show(&conflict.key)
            ));
        }
        return AbortReason::Conflict { key: conflict.key, by: Timestamp(conflict.conflict_ts) };
    }
    if let Some(missing) = error.txn_lock_not_found {
        return AbortReason::RolledBack(format!("its lock on key {} was not found", show(&missing.key)));
    }
    if let Some(expired) = error.commit_ts_expired {
        return AbortReason::Refused(format!(
            "commit timestamp {} of key {} is below {}",
            expired.attempted_commit_ts,
            show(&expired.key),
            expired.min_commit_ts
        ));
    }
    if !error.abort.is_empty() {
        return AbortReason::RolledBack(error.abort);
    }
    AbortReason::Refused(message(&error))
}

/// True if the transaction has lost a pessimistic lock.
pub(crate) fn is_lock_lost(error: &KeyError) -> bool {
    code_of(&error.abort) == Some(ErrorCode::LockLost)
}

/// Returns the store's error message, or the debug form of the error if it has no message.
pub(crate) fn message(error: &KeyError) -> String {
    match error {
        KeyError { abort, .. } if !abort.is_empty() => abort.clone(),
        KeyError { retryable, .. } if !retryable.is_empty() => retryable.clone(),
        _ => as_key(format!("{error:?}")),
    }
}

fn show(key: &Bytes) -> String {
    ShownKey::new(key).to_string()
}
