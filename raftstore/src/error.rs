//! The errors of this crate. A [`RegionError`] fails one request and tells the client what to do next. A [`StoreError`]
//! stops the node, because continuing could lose acknowledged writes.

use bytes::Bytes;
use nokv_engine::Error as EngineError;
use nokv_proto::errors::{ErrorCode, code_of, plain, tag};
use nokv_proto::{errorpb, metapb};
use nokv_transport::{RegionId, StoreId};

/// The reason why a region did not serve a request. The variants are listed in the order in which they are checked.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RegionError {
    /// The request was sent to the wrong store. The client should refresh the store's address.
    #[error("store id mismatch: the request is for store {request_store}, but this is store {actual_store}")]
    StoreNotMatch {
        /// The store that the request names.
        request_store: StoreId,
        /// This store.
        actual_store: StoreId,
    },
    /// This store has no replica of the region. The client should refresh its region cache.
    #[error("region {region} not found on this store")]
    RegionNotFound {
        /// The requested region.
        region: RegionId,
    },
    /// This peer is not the leader. The client should retry on `leader` if it is set, or else back off and retry on any
    /// peer.
    #[error("peer is not the leader of region {region}")]
    NotLeader {
        /// The region.
        region: RegionId,
        /// The region's leader, if this peer knows it.
        leader: Option<metapb::Peer>,
    },
    /// The region was split or merged, or its membership changed. The client should update its region cache from
    /// `current` and retry.
    #[error("region epoch does not match")]
    EpochNotMatch {
        /// The regions that now cover the range, as this store knows them.
        current: Vec<metapb::Region>,
    },
    /// A key is outside the region's range. The client should look up the key's region again.
    #[error("key is not in region {region}")]
    KeyNotInRegion {
        /// The key, in the same encoding as region boundaries.
        key: Bytes,
        /// The requested region.
        region: RegionId,
        /// The region's start key.
        start_key: Bytes,
        /// The region's end key.
        end_key: Bytes,
    },
    /// The term has changed since the request was built. The request did not take effect and can be retried.
    #[error("the leader changed before the request was accepted; it did not take effect")]
    TermMoved,
    /// The leader changed while the request was in flight, so the result is undetermined. An idempotent request can be
    /// retried. For any other request, the client must first check whether it took effect.
    #[error("the leader changed while the request was in progress; its result is undetermined")]
    StaleCommand,
    /// The membership change was rejected. `reason` explains what to do, and whether a retry can succeed.
    #[error("failed to change the members of region {region}: {}", plain(.reason))]
    MembersRefused {
        /// The region.
        region: RegionId,
        /// The reason, with a tag if a retry may succeed: see [`RegionError::is_refused_for_now`].
        reason: String,
    },
    /// The region is frozen while it is merged into `into`. The client should back off and retry: by then, the merge
    /// has either finished or been rolled back.
    #[error("region {region} is being merged into region {into}")]
    Merging {
        /// The region.
        region: RegionId,
        /// The target region of the merge.
        into: RegionId,
    },
    /// The merge was rejected or rolled back. `reason` explains what to do, and whether a retry can succeed.
    #[error("failed to merge region {region}: {}", plain(.reason))]
    MergeRefused {
        /// The source region of the merge.
        region: RegionId,
        /// The reason, with a tag if a retry may succeed: see [`RegionError::is_refused_for_now`].
        reason: String,
    },
    /// The store cannot serve the request now, usually because a limit was reached. The client should retry after
    /// `backoff_ms`.
    #[error("server is busy: {reason}; try again in {backoff_ms} ms")]
    ServerIsBusy {
        /// The reason, such as the limit that was reached.
        reason: String,
        /// The suggested backoff, in milliseconds.
        backoff_ms: u64,
    },
    /// The write would add data, and the disks of `stores` are nearly full. A retry can succeed only after data is
    /// deleted or disk space is added.
    #[error(
        "the disks of stores {stores:?} are nearly full, so region {region} rejects writes that add data; add disk \
         space, or delete keys that are not needed",
        stores = .stores.iter().map(|store| store.0).collect::<Vec<_>>()
    )]
    DiskFull {
        /// The region.
        region: RegionId,
        /// The region's stores whose disks are nearly full.
        stores: Vec<StoreId>,
    },
    /// The write exceeds the maximum size of a log entry. The client must split it into smaller writes.
    #[error(
        "a write of {entry_bytes} bytes is larger than the limit of {entry_bytes_max} for region {region}; split it \
         into smaller writes"
    )]
    RaftEntryTooLarge {
        /// The region.
        region: RegionId,
        /// Size of the write.
        entry_bytes: u64,
        /// The maximum size of a log entry.
        entry_bytes_max: u64,
    },
}

impl RegionError {
    /// Returns true for a rejected membership change or merge that may succeed if it is retried shortly.
    #[must_use]
    pub fn is_refused_for_now(&self) -> bool {
        matches!(self, Self::MembersRefused { reason, .. } | Self::MergeRefused { reason, .. }
            if code_of(reason) == Some(ErrorCode::TryAgain))
    }

    /// The error with which a standby cluster, or a cluster in a switchover, rejects a request. The request has had no
    /// effect, and clients do not retry it.
    #[must_use]
    pub fn read_only(why: &str) -> Self {
        RegionError::ServerIsBusy { reason: tag(ErrorCode::ReadOnly, why), backoff_ms: 1_000 }
    }

    /// True for [`RegionError::read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::ServerIsBusy { reason, .. } if code_of(reason) == Some(ErrorCode::ReadOnly))
    }

    /// The error returned when the node is shutting down, or when the raft loop that owned the region has exited.
    pub(crate) fn stopping() -> Self {
        RegionError::ServerIsBusy { reason: "this node is shutting down".to_owned(), backoff_ms: 100 }
    }
}

impl From<RegionError> for errorpb::Error {
    fn from(error: RegionError) -> Self {
        let mut out = errorpb::Error { message: error.to_string(), ..Default::default() };
        let is_read_only = error.is_read_only();
        match error {
            // `raft_entry_too_large` is the only region error that TiKV's clients return without a retry, together with
            // its message.
            RegionError::ServerIsBusy { reason, .. } if is_read_only => {
                (out.message, out.raft_entry_too_large) = (reason, Some(errorpb::RaftEntryTooLarge::default()));
            }
            RegionError::StoreNotMatch { request_store, actual_store } => {
                out.store_not_match =
                    Some(errorpb::StoreNotMatch { request_store_id: request_store.0, actual_store_id: actual_store.0 });
            }
            RegionError::RegionNotFound { region } => {
                out.region_not_found = Some(errorpb::RegionNotFound { region_id: region.0 });
            }
            RegionError::NotLeader { region, leader } => {
                out.not_leader = Some(errorpb::NotLeader { region_id: region.0, leader });
            }
            RegionError::EpochNotMatch { current } => {
                out.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions: current });
            }
            RegionError::KeyNotInRegion { key, region, start_key, end_key } => {
                out.key_not_in_region = Some(errorpb::KeyNotInRegion { key, region_id: region.0, start_key, end_key });
            }
            RegionError::TermMoved => out.stale_command = Some(errorpb::StaleCommand {}),
            RegionError::StaleCommand => {
                // The command-line tool understands only `stale_command`. Clients receive only `undetermined_result`.
                out.stale_command = Some(errorpb::StaleCommand {});
                out.undetermined_result = Some(errorpb::UndeterminedResult { message: out.message.clone() });
            }
            RegionError::ServerIsBusy { reason, backoff_ms } => {
                // A leader transfer causes `EARLIER_WRITE_FAILED` on a contended key, so clients must retry it. Rust's
                // tikv-client retries only `stale_command`, which it checks first, and TinyKV's clients do not know
                // `server_is_busy`.
                out.stale_command = (reason == crate::pipelined::EARLIER_WRITE_FAILED).then(Default::default);
                out.server_is_busy = Some(errorpb::ServerIsBusy { reason, backoff_ms, ..Default::default() });
            }
            // kvproto has no field for these errors, so only the message is set.
            RegionError::MembersRefused { .. } | RegionError::MergeRefused { .. } => {}
            RegionError::Merging { region, .. } => {
                out.proposal_in_merging_mode = Some(errorpb::ProposalInMergingMode { region_id: region.0 });
            }
            RegionError::DiskFull { stores, .. } => {
                let store_id = stores.iter().map(|store| store.0).collect();
                out.disk_full = Some(errorpb::DiskFull { store_id, reason: out.message.clone() });
            }
            RegionError::RaftEntryTooLarge { region, entry_bytes, .. } => {
                out.raft_entry_too_large =
                    Some(errorpb::RaftEntryTooLarge { region_id: region.0, entry_size: entry_bytes });
            }
        }
        out
    }
}

/// A fatal error of this store. The node prints the error and stops. No acknowledged write is lost.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk failed or contains corrupt data.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A stored record cannot be decoded. It is corrupt, or was written by a newer version.
    #[error("region {region}: {what} cannot be read; it is corrupt or was written by a newer version")]
    Unreadable {
        /// The region.
        region: RegionId,
        /// The record.
        what: &'static str,
    },
    /// This store's log is missing entries that the store has acknowledged.
    #[error(
        "region {region}: the leader expects this store to have log entry {expected}, but its log ends at {actual}; \
         this store lost acknowledged data (was its directory replaced by an older one?): keep the directory; only if \
         other stores have replicas of all its regions, move it aside and start the store on an empty one while they \
         run; otherwise save the data with `nokv db export`"
    )]
    LogLost {
        /// The region.
        region: RegionId,
        /// The index that the log is expected to reach.
        expected: u64,
        /// The last index in this store's log.
        actual: u64,
    },
    /// raft-rs returned a fatal error.
    #[error("region {region}: raft: {reason}")]
    Raft {
        /// The region.
        region: RegionId,
        /// The error message of raft-rs.
        reason: String,
    },
    /// A merge is committed, but this store has no usable replica of the source region.
    #[error("region {region}: its merge into region {into} is committed, but this store cannot apply it: {reason}")]
    SourceLost {
        /// The source region.
        region: RegionId,
        /// The target region.
        into: RegionId,
        /// The reason, as a clause.
        reason: &'static str,
    },
    /// The directory belongs to another store, cluster or topology.
    #[error("{0}")]
    Mismatch(String),
}
