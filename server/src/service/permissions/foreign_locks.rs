//! What an answer shows of keys that its reader may not know. A lock names its transaction's primary key, and some name
//! all of them; to get past it, one has to write there. So a lock is shown to those alone who may. For all others this
//! node finishes the transaction, as a client would, and serves the request again.

use std::time::Duration;

use nokv_access::{Action, KeySpace, Rights};
use nokv_proto::kvrpcpb::{self, KeyError, LockInfo};
use nokv_proto::{coprocessor, errorpb, tinykvpb};

use crate::service::handlers::answer::Answer;

/// How long a request is served again and again before its client has to do that.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);

/// An answer that says where others' keys may stand in it.
pub(in crate::service) trait Revealing: Answer {
    /// Its errors about keys.
    fn key_errors(&mut self) -> Vec<&mut KeyError> {
        Vec::new()
    }

    /// Its locks beside those of errors.
    fn locks(&mut self) -> Vec<&mut LockInfo> {
        Vec::new()
    }
}

/// The locks that its reader may not see.
pub(super) fn foreign_locks(answer: &mut impl Revealing, rights: &Rights) -> Vec<LockInfo> {
    let beside: Vec<LockInfo> = answer.locks().into_iter().map(|lock| lock.clone()).collect();
    let in_errors = answer.key_errors().into_iter().filter_map(|error| error.locked.clone());
    beside.into_iter().chain(in_errors).filter(|lock| !may_see(lock, rights)).collect()
}

fn may_see(lock: &LockInfo, rights: &Rights) -> bool {
    let mut keys = lock.secondaries.iter().chain([&lock.primary_lock, &lock.key]);
    keys.all(|key| rights.covers_key(Action::Write, KeySpace::Txn, key))
}

/// Removes other keys that errors name for people to read.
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

/// The answer after which every client tries again, once it has waited.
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
    // The last two are for who operates the cluster, and may see every key.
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
