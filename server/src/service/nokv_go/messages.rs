//! The messages of NoKV's client in Go, turned into TiKV's and back: contexts, mutations, regions and errors.
//! The client tries again after two of the region errors only, so what a new look at placement cures is one of them.

use bytes::Bytes;
use nokv_engine::{ShownKey, as_key};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::{errorpb, kvrpcpb, metapb, pb};
use tonic::Status;

pub(crate) fn context(context: pb::Context) -> kvrpcpb::Context {
    kvrpcpb::Context {
        region_id: context.region_id,
        region_epoch: context
            .region_epoch
            .map(|epoch| metapb::RegionEpoch { conf_ver: epoch.conf_ver, version: epoch.version }),
        peer: context.peer.map(|peer| metapb::Peer { id: peer.peer_id, store_id: peer.store_id, ..Default::default() }),
        ..Default::default()
    }
}

pub(crate) fn mutation((at, mutation): (usize, pb::Mutation)) -> Result<kvrpcpb::Mutation, Status> {
    use pb::mutation::Op;
    let refused = |why: &str| Err(Status::invalid_argument(format!("mutations[{at}].{why}")));
    if mutation.expires_at != 0 {
        return refused("expires_at is not supported; set it to 0");
    }
    let op = match Op::try_from(mutation.op) {
        Ok(Op::Put) if mutation.assertion_not_exist => kvrpcpb::Op::Insert,
        Ok(Op::Put) => kvrpcpb::Op::Put,
        Ok(Op::Delete) => kvrpcpb::Op::Del,
        Ok(Op::Lock) => kvrpcpb::Op::Lock,
        Ok(Op::Rollback) => return refused("invalid op Rollback: not a mutation; call KvBatchRollback"),
        Err(_) => return refused(&format!("invalid op {}: must be one of Put 0, Delete 1, Lock 2", mutation.op)),
    };
    let assertion = match op {
        kvrpcpb::Op::Del | kvrpcpb::Op::Lock if mutation.assertion_not_exist => kvrpcpb::Assertion::NotExist,
        _ => kvrpcpb::Assertion::None,
    };
    Ok(kvrpcpb::Mutation { op: op.into(), key: mutation.key, value: mutation.value, assertion: assertion.into() })
}

/// One answer for each key, in their order. TiKV's response leaves out what does not exist.
///
/// # Errors
/// The first error of a key. Only the lock of a counter stays in the response: no store can resolve it.
pub(crate) fn by_position(keys: &[Bytes], served: kvrpcpb::BatchGetResponse) -> Result<pb::BatchGetResponse, Status> {
    let is_of_counter =
        |error: &kvrpcpb::KeyError| error.locked.as_ref().is_some_and(|lock| Timestamp(lock.lock_version).is_counter());
    let mut errors = served.error.iter().chain(served.pairs.iter().flat_map(|pair| &pair.error));
    if let Some(error) = errors.find(|error| !is_of_counter(error)) {
        return Err(read_stopped(error));
    }
    let found: std::collections::HashMap<Bytes, kvrpcpb::KvPair> =
        served.pairs.into_iter().map(|pair| (pair.key.clone(), pair)).collect();
    let response = |key| match found.get(key) {
        Some(pair) => pb::GetResponse {
            value: pair.value.clone(),
            error: optional_key_error(pair.error.clone()),
            ..Default::default()
        },
        None => pb::GetResponse { not_found: true, ..Default::default() },
    };
    Ok(pb::BatchGetResponse { responses: keys.iter().map(response).collect() })
}

/// The page of a scan. The client takes a short one for the end of all keys that extend its last key, and reads no
/// error in the response.
///
/// # Errors
/// The first lock, or other error. A short page whose last key has only `ff` bytes: the client's next key overflows,
/// and it would scan from the first key again.
pub(crate) fn whole_page(pairs: Vec<kvrpcpb::KvPair>, limit: u32, version: u64) -> Result<pb::ScanResponse, Status> {
    let kv = |pair: kvrpcpb::KvPair| match pair.error {
        None => Ok(pb::Kv { key: pair.key, value: pair.value, version, ..Default::default() }),
        Some(error) => Err(read_stopped(&error)),
    };
    let kvs = pairs.into_iter().map(kv).collect::<Result<Vec<_>, _>>()?;
    if kvs.len() < limit as usize && kvs.last().is_some_and(|last| last.key.iter().all(|byte| *byte == 0xff)) {
        return Err(Status::failed_precondition(
            "the scan reaches a key that has only ff bytes, after which this client would restart at the first key; \
             rename or delete that key, or use a limit that ends the scan there",
        ));
    }
    Ok(pb::ScanResponse { kvs, error: None })
}

fn read_stopped(error: &kvrpcpb::KeyError) -> Status {
    match &error.locked {
        Some(lock) => Status::aborted(format!(
            "key {:?} is locked by transaction {} with primary key {:?}: get the key to obtain the lock, resolve it, \
             and retry the read",
            ShownKey::new(&lock.key),
            lock.lock_version,
            ShownKey::new(&lock.primary_lock)
        )),
        None => Status::aborted(format!("read failed: {}{}", error.abort, error.retryable)),
    }
}

/// Programs take `NoAction` without a commit timestamp for a transaction that is still running.
pub(crate) fn status_action(served: &kvrpcpb::CheckTxnStatusResponse) -> kvrpcpb::Action {
    let is_rolled_back = served.error.is_none() && served.lock_ttl == 0 && served.commit_version == 0;
    match served.action() {
        kvrpcpb::Action::NoAction if is_rolled_back => kvrpcpb::Action::LockNotExistRollback,
        action => action,
    }
}

pub(crate) fn optional_key_error(error: Option<Box<kvrpcpb::KeyError>>) -> Option<pb::KeyError> {
    error.map(|error| key_error(*error))
}

pub(crate) fn key_error(error: kvrpcpb::KeyError) -> pb::KeyError {
    let mut out = pb::KeyError::default();
    let already = error.already_exist.as_ref().map(|it| &it.key);
    let already = already.or(error.assertion_failed.as_ref().map(|it| &it.key)).cloned();
    if let Some(lock) = error.locked {
        out.locked = Some(pb::Locked {
            lock_type: lock_type(lock.lock_type()).into(),
            primary_lock: lock.primary_lock,
            key: lock.key,
            lock_version: lock.lock_version,
            lock_ttl: lock.lock_ttl,
            min_commit_ts: lock.min_commit_ts,
        });
    } else if let Some(conflict) = error.conflict {
        out.write_conflict = Some(pb::WriteConflict {
            key: conflict.key,
            primary: conflict.primary,
            conflict_ts: conflict.conflict_commit_ts,
            commit_ts: conflict.start_ts,
            start_ts: conflict.conflict_ts,
        });
    } else if let Some(key) = already {
        out.already_exists = Some(pb::KeyAlreadyExists { key });
    } else if let Some(expired) = error.commit_ts_expired {
        out.commit_ts_expired = Some(pb::CommitTsExpired {
            key: expired.key,
            commit_ts: expired.attempted_commit_ts,
            min_commit_ts: expired.min_commit_ts,
        });
    } else if !error.retryable.is_empty() {
        out.retryable = error.retryable;
    } else if !error.abort.is_empty() {
        out.abort = error.abort;
    } else {
        // It has no member for the others, such as a transaction that was not found.
        out.abort = as_key(format!("{error:?}"));
    }
    out
}

fn lock_type(op: kvrpcpb::Op) -> pb::mutation::Op {
    match op {
        kvrpcpb::Op::Put | kvrpcpb::Op::Insert => pb::mutation::Op::Put,
        kvrpcpb::Op::Del => pb::mutation::Op::Delete,
        kvrpcpb::Op::Rollback => pb::mutation::Op::Rollback,
        _ => pb::mutation::Op::Lock,
    }
}

/// The region error in the client's words.
///
/// # Errors
/// A status with its text for what the client has no member for: it would say nothing of it but "region error".
pub(crate) fn region_error(error: errorpb::Error) -> Result<pb::RegionError, Status> {
    let mut out = pb::RegionError::default();
    if error.undetermined_result.is_some() {
        return Err(Status::unknown(error.message));
    } else if let Some(errorpb::NotLeader { region_id, leader }) = error.not_leader {
        out.not_leader = Some(pb::NotLeader { region_id, leader: leader.map(peer) });
    } else if let Some(errorpb::EpochNotMatch { current_regions }) = error.epoch_not_match {
        let regions: Vec<_> = current_regions.into_iter().filter_map(|each| region(each, None)).collect();
        let epoch = |region: &pb::RegionMeta| pb::RegionEpoch {
            conf_ver: region.epoch_conf_version,
            version: region.epoch_version,
        };
        out.epoch_not_match = Some(pb::EpochNotMatch { current_epoch: regions.first().map(epoch), regions });
    } else if error.region_not_found.is_some()
        || error.key_not_in_region.is_some()
        || error.store_not_match.is_some()
        || error.mismatch_peer_id.is_some()
    {
        // Without regions, the client forgets this one. A read asks placement at once; `Mutate` fails first.
        out.epoch_not_match = Some(pb::EpochNotMatch::default());
    } else if let Some(errorpb::RaftEntryTooLarge { region_id, .. }) = error.raft_entry_too_large {
        // Without a region it stands for any final refusal, such as a standby's.
        if region_id == 0 {
            return Err(Status::failed_precondition(error.message));
        }
        out.entry_too_large = Some(pb::RaftEntryTooLarge { region_id });
    } else if error.stale_command.is_some() && error.server_is_busy.is_some() {
        // An earlier write has failed. Only this makes the client ask the same store again.
        out.not_leader = Some(pb::NotLeader::default());
    } else if error.stale_command.is_some() {
        out.stale_command = Some(pb::StaleCommand {});
    } else {
        return Err(Status::unavailable(error.message));
    }
    Ok(out)
}

fn peer(peer: metapb::Peer) -> pb::RegionPeer {
    pb::RegionPeer { store_id: peer.store_id, peer_id: peer.id }
}

/// A region with its leader first, which is where the client asks first. A bound among raw keys becomes the first
/// user key behind it. `None` if no user key lies in the region.
pub(crate) fn region(region: metapb::Region, leader: Option<metapb::Peer>) -> Option<pb::RegionMeta> {
    let start_key = Bytes::from(Key::first_from(&region.start_key));
    let end_key = Bytes::from(Key::first_from(&region.end_key));
    if !region.end_key.is_empty() && start_key >= end_key {
        return None;
    }
    let epoch = region.region_epoch.unwrap_or_default();
    let mut peers: Vec<_> = region.peers.into_iter().map(peer).collect();
    peers.sort_by_key(|peer| leader.is_none_or(|leader| leader.id != peer.peer_id));
    Some(pb::RegionMeta {
        id: region.id,
        start_key,
        end_key,
        epoch_version: epoch.version,
        epoch_conf_version: epoch.conf_ver,
        peers,
    })
}
