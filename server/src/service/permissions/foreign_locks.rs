//! Keeps a response from revealing keys that its caller may not access. A lock names its transaction's primary key, and
//! some locks also name the secondary keys. Resolving a lock requires writing those keys, so a lock is returned only to
//! a caller that may write all of them. For any other caller, this node resolves the lock as a client would, and runs
//! the request again.

use std::time::Duration;

use nokv_access::{Action, KeySpace, Rights};
use nokv_proto::kvrpcpb::{self, KeyError, LockInfo};
use nokv_proto::{coprocessor, errorpb, tinykvpb};

use crate::service::handlers::answer::Answer;

/// How long this node retries a request before it leaves the retries to the client.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);

/// A response that declares which of its fields may contain other users' keys.
pub(in crate::service) trait Revealing: Answer {
    /// The key errors in the response.
    fn key_errors(&mut self) -> Vec<&mut KeyError> {
        Vec::new()
    }

    /// The locks in the response that are not part of a key error.
    fn locks(&mut self) -> Vec<&mut LockInfo> {
        Vec::new()
    }
}

/// The locks in `answer` that the caller may not see.
pub(super) fn foreign_locks(answer: &mut impl Revealing, rights: &Rights) -> Vec<LockInfo> {
    let beside: Vec<LockInfo> = answer.locks().into_iter().map(|lock| lock.clone()).collect();
    let in_errors = answer.key_errors().into_iter().filter_map(|error| error.locked.clone());
    beside.into_iter().chain(in_errors).filter(|lock| !may_see(lock, rights)).collect()
}

fn may_see(lock: &LockInfo, rights: &Rights) -> bool {
    let mut keys = lock.secondaries.iter().chain([&lock.primary_lock, &lock.key]);
    keys.all(|key| rights.covers_key(Action::Write, KeySpace::Txn, key))
}

/// Removes diagnostic information from key errors if it may name keys that the caller must not see.
pub(super) fn hide(answer: &mut impl Revealing, rights: &Rights) {
    let may_read = |key: &[u8]| rights.covers_key(Action::Read, KeySpace::Txn, key);
    for error in answer.key_errors() {
        error.debug_info = None;
        if let Some(conflict) = error.conflict.as_mut().filter(|conflict| !may_read(&conflict.primary)) {
            conflict.primary.clear();
        }
        if let Some(mismatch) = &mut error.primary_mismatch {
            mismatch.lock_info = mismatch.lock_info.take().filter(|lock| may_see(lock, rights));
        }
        if let Some(deadlock) = &mut error.deadlock {
            deadlock.wait_chain.retain(|entry| may_read(&entry.key));
            for key in [&mut deadlock.lock_key, &mut deadlock.deadlock_key] {
                if !may_read(key) {
                    key.clear();
                }
            }
        }
    }
}

/// A `server_is_busy` response, which tells the client to retry after `wait`.
pub(super) fn busy<A: Answer>(reason: &str, wait: Duration) -> A {
    let (reason, message) = (reason.to_owned(), reason.to_owned());
    let backoff_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1);
    let server_is_busy = Some(errorpb::ServerIsBusy { reason, backoff_ms, ..Default::default() });
    A::refused(Box::new(errorpb::Error { message, server_is_busy, ..Default::default() }))
}

macro_rules! revealing {
    ($($shape:ident: $($answer:ty),*;)*) => { $($(revealing!(@ $shape $answer);)*)* };
    (@ nothing $answer:ty) => { impl Revealing for $answer {} };
    (@ error $answer:ty) => {
        impl Revealing for $answer {
            fn key_errors(&mut self) -> Vec<&mut KeyError> {
                self.error.as_deref_mut().into_iter().collect()
            }
        }
    };
    (@ errors $answer:ty) => {
        impl Revealing for $answer {
            fn key_errors(&mut self) -> Vec<&mut KeyError> {
                self.errors.iter_mut().collect()
            }
        }
    };
    (@ pairs $answer:ty) => {
        impl Revealing for $answer {
            fn key_errors(&mut self) -> Vec<&mut KeyError> {
                let pairs = self.pairs.iter_mut().filter_map(|pair| pair.error.as_deref_mut());
                pairs.chain(self.error.as_deref_mut()).collect()
            }
        }
    };
}

revealing! {
    error: kvrpcpb::GetResponse, kvrpcpb::CommitResponse, kvrpcpb::CleanupResponse, kvrpcpb::BatchRollbackResponse,
        kvrpcpb::ResolveLockResponse, kvrpcpb::TxnHeartBeatResponse;
    errors: kvrpcpb::PrewriteResponse, kvrpcpb::PessimisticLockResponse, kvrpcpb::PessimisticRollbackResponse;
    pairs: kvrpcpb::BatchGetResponse, kvrpcpb::ScanResponse;
    // The last two calls need the permission `operate`, and an operator may see every key.
    nothing: kvrpcpb::DeleteRangeResponse, kvrpcpb::RawDeleteRangeResponse, kvrpcpb::RawGetResponse,
        kvrpcpb::RawPutResponse, kvrpcpb::RawDeleteResponse, kvrpcpb::RawScanResponse, kvrpcpb::RawBatchGetResponse,
        kvrpcpb::RawBatchPutResponse, kvrpcpb::RawBatchDeleteResponse, kvrpcpb::RawBatchScanResponse,
        kvrpcpb::RawCasResponse, kvrpcpb::RawGetKeyTtlResponse, kvrpcpb::RawChecksumResponse,
        tinykvpb::CheckTxnStatusResponse, tinykvpb::RawScanResponse, kvrpcpb::GcResponse, kvrpcpb::ScanLockResponse;
}

impl Revealing for coprocessor::Response {
    fn locks(&mut self) -> Vec<&mut LockInfo> {
        self.locked.iter_mut().collect()
    }
}

impl Revealing for kvrpcpb::CheckTxnStatusResponse {
    fn key_errors(&mut self) -> Vec<&mut KeyError> {
        self.error.as_deref_mut().into_iter().collect()
    }

    fn locks(&mut self) -> Vec<&mut LockInfo> {
        self.lock_info.iter_mut().collect()
    }
}

impl Revealing for kvrpcpb::CheckSecondaryLocksResponse {
    fn key_errors(&mut self) -> Vec<&mut KeyError> {
        self.error.as_deref_mut().into_iter().collect()
    }

    fn locks(&mut self) -> Vec<&mut LockInfo> {
        self.locks.iter_mut().collect()
    }
}
