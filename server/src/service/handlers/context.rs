//! What every request must carry before anything is done with it. What is missing or impossible is the client's
//! mistake:
//! `InvalidArgument`, with a text that names it.

use bytes::Bytes;
use nokv_percolator::{Isolation, Key, ReadPoint, Timestamp};
use nokv_proto::kvrpcpb;
use nokv_raftstore::RequestContext;
use nokv_transport::RegionId;
use tonic::Status;

/// Where a request wants to go.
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
        // Above the resolved timestamp, a stale read is served as any replica read.
        replica_read: context.replica_read || context.stale_read,
        stale_read: context.stale_read,
        allowed_on_full: context.disk_full_opt() != kvrpcpb::DiskFullOpt::NotAllowedOnFull,
    })
}

/// The history that a request names; 0 = any.
pub(crate) fn history_of(context: Option<&kvrpcpb::Context>) -> u64 {
    context.map_or(0, |context| context.nokv_history)
}

/// The point at which a read takes place. Of what is taken from a lock the commit timestamp is not known, so who wants
/// to know that has to wait for the commit record.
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

/// Refuses keys that can never be written; `what` says which field holds it.
pub(crate) fn check_write_key(key: &[u8], what: &str) -> Result<(), Status> {
    if key.is_empty() {
        return Err(Status::invalid_argument(format!("{what} is empty; a key to write must have at least one byte")));
    }
    check_key_size(key, what)
}

/// Refuses keys that are too long. Raw keys may be empty: TiKV's client for Java writes that one whenever it starts.
pub(crate) fn check_key_size(key: &[u8], what: &str) -> Result<(), Status> {
    if key.len() > Key::USER_KEY_BYTES_MAX {
        let text = format!("{what} is too long: {} bytes, the limit is {}", key.len(), Key::USER_KEY_BYTES_MAX);
        return Err(Status::invalid_argument(text));
    }
    Ok(())
}

/// Keys to write, encoded.
pub(crate) fn write_keys<K: AsRef<[u8]>>(keys: &[K], what: &str) -> Result<Vec<Key>, Status> {
    let encode = |(at, key): (usize, &K)| {
        check_write_key(key.as_ref(), &format!("{what}[{at}]"))?;
        Ok(Key::encode(key.as_ref()))
    };
    keys.iter().enumerate().map(encode).collect()
}

/// A bound of a range of user keys, encoded. An empty one is none: it stands for the end of a region, or of all.
pub(crate) fn encoded_bound(user_key: &[u8]) -> Bytes {
    if user_key.is_empty() { Bytes::new() } else { Key::encode(user_key).into_encoded() }
}
