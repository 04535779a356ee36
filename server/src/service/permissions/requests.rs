//! The keys of each request type, and whether the request reads or writes them.
//! A request that reveals whether a key exists counts as a read of that key.

use std::ops::Range;

use nokv_access::{Action, KeySpace, Right};
use nokv_engine::ShownKey;
use nokv_proto::errors::released::SEE_AUTH_CHECK;
use nokv_proto::kvrpcpb::{self, Mutation, Op};
use nokv_proto::{coprocessor, tinykvpb};
use tonic::Status;

use super::admit::check_right;
use super::looked_at::LookedAt;

/// A request that declares the permissions that it needs.
pub(in crate::service) trait Guarded {
    /// # Errors
    /// `PERMISSION_DENIED` if `rights` do not allow the request.
    fn check(&self, rights: &LookedAt<'_>) -> Result<(), Status>;

    fn context(&self) -> Option<&kvrpcpb::Context>;

    /// The id of the request's region; 0 if the request has no context.
    fn region(&self) -> u64 {
        self.context().map_or(0, |context| context.region_id)
    }
}

/// Checks keys and ranges against a user's permissions, for one action in one key space.
struct May<'a>(&'a LookedAt<'a>, Action, KeySpace);

const READ: (Action, KeySpace) = (Action::Read, KeySpace::Txn);
const WRITE: (Action, KeySpace) = (Action::Write, KeySpace::Txn);
const READ_RAW: (Action, KeySpace) = (Action::Read, KeySpace::Raw);
const WRITE_RAW: (Action, KeySpace) = (Action::Write, KeySpace::Raw);

impl May<'_> {
    fn key(&self, key: &[u8]) -> Result<(), Status> {
        let Self(rights, action, space) = *self;
        rights.add(|| ShownKey::new(key).to_string());
        if rights.covers_key(action, space, key) { Ok(()) } else { Err(self.denied(&quoted(key))) }
    }

    fn keys<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<(), Status> {
        keys.into_iter().try_for_each(|key| self.key(key.as_ref()))
    }

    /// Checks the whole range. An empty `end` means that the range is unbounded.
    fn range(&self, start: &[u8], end: &[u8]) -> Result<(), Status> {
        let Self(rights, action, space) = *self;
        rights.add(|| format!("{} .. {}", bound(start), bound(end)));
        if rights.covers(action, space, start, end) {
            return Ok(());
        }
        let end = if end.is_empty() { "the end".to_owned() } else { quoted(end) };
        Err(self.denied(&format!("all keys from {} to {end}", quoted(start))))
    }

    fn denied(&self, what: &str) -> Status {
        let Self(rights, action, space) = self;
        let action = if *action == Action::Read { "read" } else { "write" };
        let raw = if *space == KeySpace::Raw { "raw " } else { "" };
        let user = rights.user();
        Status::permission_denied(format!("user {user:?} may not {action} {raw}{what}{SEE_AUTH_CHECK}"))
    }
}

/// A bound of a range, as `nokv role list` shows it.
fn bound(key: &[u8]) -> String {
    if key.is_empty() { "-".to_owned() } else { ShownKey::new(key).to_string() }
}

fn quoted(key: &[u8]) -> String {
    format!("{:?}", ShownKey::new(key))
}

/// Checks a range of user keys that is not part of a request message.
pub(super) fn check_range(
    rights: &LookedAt<'_>,
    action: Action,
    space: KeySpace,
    keys: Range<&[u8]>,
) -> Result<(), Status> {
    May(rights, action, space).range(keys.start, keys.end)
}

/// In a reverse scan, `start` is the upper bound.
fn check_scan(may: &May<'_>, start: &[u8], end: &[u8], reverse: bool) -> Result<(), Status> {
    if reverse { may.range(end, start) } else { may.range(start, end) }
}

/// Every mutation needs write permission. A mutation that reveals whether its key exists also needs read permission.
fn check_mutations(rights: &LookedAt<'_>, mutations: &[Mutation]) -> Result<(), Status> {
    let (write, read) = (May(rights, WRITE.0, WRITE.1), May(rights, READ.0, READ.1));
    mutations.iter().try_for_each(|mutation| {
        write.key(&mutation.key)?;
        let shows = matches!(mutation.op(), Op::Insert | Op::CheckNotExists) || mutation.assertion != 0;
        if shows { read.key(&mutation.key) } else { Ok(()) }
    })
}

macro_rules! guarded {
    ($($request:ty: |$it:ident, $rights:ident| $check:expr;)*) => {
        $(impl Guarded for $request {
            fn check(&self, $rights: &LookedAt<'_>) -> Result<(), Status> {
                let $it = self;
                $check
            }

            fn context(&self) -> Option<&kvrpcpb::Context> {
                self.context.as_ref()
            }
        })*
    };
    ($(keys $kind:ident: $($request:ty: |$it:ident| $keys:expr),*;)*) => {
        $($(impl Guarded for $request {
            fn check(&self, rights: &LookedAt<'_>) -> Result<(), Status> {
                let $it = self;
                May(rights, $kind.0, $kind.1).keys($keys)
            }

            fn context(&self) -> Option<&kvrpcpb::Context> {
                self.context.as_ref()
            }
        })*)*
    };
}

guarded! {
    keys READ: kvrpcpb::GetRequest: |it| [&it.key], kvrpcpb::BatchGetRequest: |it| &it.keys;
    keys WRITE:
        kvrpcpb::CommitRequest: |it| &it.keys,
        kvrpcpb::BatchRollbackRequest: |it| &it.keys,
        kvrpcpb::PessimisticRollbackRequest: |it| &it.keys,
        kvrpcpb::CheckSecondaryLocksRequest: |it| &it.keys,
        // A ResolveLock without keys passes this check, and covers all locks of a transaction in the region. The
        // executor then skips the locks that the caller may not change.
        kvrpcpb::ResolveLockRequest: |it| &it.keys,
        kvrpcpb::CleanupRequest: |it| [&it.key],
        kvrpcpb::TxnHeartBeatRequest: |it| [&it.primary_lock],
        kvrpcpb::CheckTxnStatusRequest: |it| [&it.primary_key],
        tinykvpb::CheckTxnStatusRequest: |it| [&it.primary_key];
    keys READ_RAW:
        kvrpcpb::RawGetRequest: |it| [&it.key],
        kvrpcpb::RawGetKeyTtlRequest: |it| [&it.key],
        kvrpcpb::RawBatchGetRequest: |it| &it.keys;
    keys WRITE_RAW:
        kvrpcpb::RawPutRequest: |it| [&it.key],
        kvrpcpb::RawDeleteRequest: |it| [&it.key],
        kvrpcpb::RawBatchDeleteRequest: |it| &it.keys,
        kvrpcpb::RawBatchPutRequest: |it| it.pairs.iter().map(|pair| &pair.key);
}

guarded! {
    kvrpcpb::ScanRequest: |it, rights| {
        check_scan(&May(rights, READ.0, READ.1), &it.start_key, &it.end_key, it.reverse)
    };
    coprocessor::Request: |it, rights| {
        it.ranges.iter().try_for_each(|range| May(rights, READ.0, READ.1).range(&range.start, &range.end))
    };
    kvrpcpb::PrewriteRequest: |it, rights| {
        check_mutations(rights, &it.mutations)?;
        May(rights, WRITE.0, WRITE.1).keys(it.secondaries.iter().chain([&it.primary_lock]))
    };
    tinykvpb::PrewriteRequest: |it, rights| {
        May(rights, WRITE.0, WRITE.1).keys(it.mutations.iter().map(|mutation| &mutation.key).chain([&it.primary_lock]))
    };
    // A lock request may return values, or reveal whether they exist.
    kvrpcpb::PessimisticLockRequest: |it, rights| {
        check_mutations(rights, &it.mutations)?;
        let shows = it.return_values || it.check_existence || it.lock_only_if_exists || it.wake_up_mode != 0;
        if shows {
            May(rights, READ.0, READ.1).keys(it.mutations.iter().map(|mutation| &mutation.key))?;
        }
        May(rights, WRITE.0, WRITE.1).key(&it.primary_lock)
    };
    kvrpcpb::ScanLockRequest: |_it, rights| check_right(rights, Right::Operate);
    kvrpcpb::GcRequest: |_it, rights| check_right(rights, Right::Operate);
    kvrpcpb::DeleteRangeRequest: |it, rights| May(rights, WRITE.0, WRITE.1).range(&it.start_key, &it.end_key);
    // The permission `operate` is checked at admission.
    kvrpcpb::UnsafeDestroyRangeRequest: |it, rights| May(rights, WRITE.0, WRITE.1).range(&it.start_key, &it.end_key);
    kvrpcpb::RawDeleteRangeRequest: |it, rights| {
        May(rights, WRITE_RAW.0, WRITE_RAW.1).range(&it.start_key, &it.end_key)
    };
    kvrpcpb::RawScanRequest: |it, rights| {
        check_scan(&May(rights, READ_RAW.0, READ_RAW.1), &it.start_key, &it.end_key, it.reverse)
    };
    tinykvpb::RawScanRequest: |it, rights| May(rights, READ_RAW.0, READ_RAW.1).range(&it.start_key, &[]);
    kvrpcpb::RawBatchScanRequest: |it, rights| {
        let may = May(rights, READ_RAW.0, READ_RAW.1);
        it.ranges.iter().try_for_each(|range| check_scan(&may, &range.start_key, &range.end_key, it.reverse))
    };
    kvrpcpb::RawChecksumRequest: |it, rights| {
        let may = May(rights, READ_RAW.0, READ_RAW.1);
        it.ranges.iter().try_for_each(|range| may.range(&range.start_key, &range.end_key))
    };
    // Compare-and-swap returns the previous value.
    kvrpcpb::RawCasRequest: |it, rights| {
        May(rights, READ_RAW.0, READ_RAW.1).key(&it.key)?;
        May(rights, WRITE_RAW.0, WRITE_RAW.1).key(&it.key)
    };
}
