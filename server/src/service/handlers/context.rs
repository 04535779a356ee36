//! Decodes the context of a request, and validates keys. A missing or invalid field gets `InvalidArgument`, with a
//! message that names the field.

use bytes::Bytes;
use nokv_client::MUTATE_SOURCE;
use nokv_percolator::{Isolation, Key, ReadPoint, Timestamp};
use nokv_proto::kvrpcpb;
use nokv_raftstore::RequestContext;
use nokv_transport::RegionId;
use tonic::Status;

use crate::executor::{ClientKind, ReadTag, RequestInfo, StandbyWait};

/// The region and the peer to which a request is addressed.
pub(crate) fn request_context(context: Option<&kvrpcpb::Context>) -> Result<RequestContext, Status> {
    let Some(context) = context else {
        return Err(Status::invalid_argument(
            "the request has no context; a context with region_id and peer is required",
        ));
    };
    if context.region_id == 0 {
        return Err(Status::invalid_argument("context.region_id is required"));
    }
    Ok(RequestContext {
        region_id: RegionId(context.region_id),
        epoch: context.region_epoch,
        peer: context.peer,
        term: context.term,
        // Also set for a stale read, which falls back to a replica read if it is above the resolved timestamp.
        replica_read: context.replica_read || context.stale_read,
        stale_read: context.stale_read,
        allowed_on_full: context.disk_full_opt() != kvrpcpb::DiskFullOpt::NotAllowedOnFull,
    })
}

/// Decodes the fields of the context that are not about routing. Since release 0.4, NoKV's Rust client reuses two
/// kvproto fields: `request_source` identifies `Client::mutate`, and `task_id` carries the [`ReadTag`].
pub(crate) fn request_info(client: ClientKind, context: Option<&kvrpcpb::Context>) -> RequestInfo {
    let Some(context) = context else { return RequestInfo { client, ..RequestInfo::default() } };
    RequestInfo {
        client,
        is_mutate: context.request_source == MUTATE_SOURCE,
        history: context.nokv_history,
        read_tag: ReadTag(context.task_id),
        export_ts: Timestamp(context.nokv_export_ts),
        standby_wait: (!context.nokv_awaits_standby).then(|| StandbyWait::new(context.max_execution_duration_ms)),
    }
}

/// Decodes the timestamp and the isolation level of a read. With `need_commit_ts`, `committed_locks` is ignored,
/// because a value that is read from a lock has no commit timestamp yet.
pub(crate) fn read_point(
    context: Option<&kvrpcpb::Context>,
    version: u64,
    need_commit_ts: bool,
) -> Result<ReadPoint, Status> {
    let level = context.map_or(0, |context| context.isolation_level);
    let isolation = match kvrpcpb::IsolationLevel::try_from(level) {
        Ok(kvrpcpb::IsolationLevel::Si) => Isolation::Snapshot,
        Ok(kvrpcpb::IsolationLevel::Rc) => Isolation::ReadCommitted,
        // RCCheckTS promises an error if a newer version exists, which a snapshot read would not report.
        Ok(kvrpcpb::IsolationLevel::RcCheckTs) | Err(_) => {
            let text = format!("isolation_level {level} is not supported; use SI (0) or RC (1), not RCCheckTS (2)");
            return Err(Status::invalid_argument(text));
        }
    };
    let known = |locks: fn(&kvrpcpb::Context) -> &[u64]| {
        context.map(locks).unwrap_or_default().iter().copied().map(Timestamp).collect()
    };
    Ok(ReadPoint {
        version: Timestamp(version),
        isolation,
        bypass_locks: known(|context| &context.resolved_locks),
        committed_locks: if need_commit_ts { Vec::new() } else { known(|context| &context.committed_locks) },
    })
}

/// Rejects a key that can never be written. `what` is the name of its field.
pub(crate) fn check_write_key(key: &[u8], what: &str) -> Result<(), Status> {
    if key.is_empty() {
        return Err(Status::invalid_argument(format!("{what} is empty; a key to write must have at least one byte")));
    }
    check_key_size(key, what)
}

/// Rejects a key that is too long. Allows an empty key, because TiKV's Java client writes an empty raw key at startup.
pub(crate) fn check_key_size(key: &[u8], what: &str) -> Result<(), Status> {
    if key.len() > Key::USER_KEY_BYTES_MAX {
        let text = format!("{what} is too long: {} bytes, the limit is {}", key.len(), Key::USER_KEY_BYTES_MAX);
        return Err(Status::invalid_argument(text));
    }
    Ok(())
}

/// Validates and encodes the keys of a write.
pub(crate) fn write_keys<K: AsRef<[u8]>>(keys: &[K], what: &str) -> Result<Vec<Key>, Status> {
    let encode = |(at, key): (usize, &K)| {
        check_write_key(key.as_ref(), &format!("{what}[{at}]"))?;
        Ok(Key::encode(key.as_ref()))
    };
    keys.iter().enumerate().map(encode).collect()
}

/// Encodes a bound of a range of user keys. An empty bound stays empty, and means that the range is unbounded.
pub(crate) fn encoded_bound(user_key: &[u8]) -> Bytes {
    if user_key.is_empty() { Bytes::new() } else { Key::encode(user_key).into_encoded() }
}
