//! Two kinds of failure: a [`RegionError`] answers one request and says what the client must do; a [`StoreError`] stops
//! this node loudly, because going on could lose what was promised.

use bytes::Bytes;
use nokv_engine::Error as EngineError;
use nokv_proto::errors::{ErrorCode, code_of, plain, tag};
use nokv_proto::{errorpb, metapb};
use nokv_transport::{RegionId, StoreId};

/// Reason for which a region did not serve a request. In the order in which they are checked.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RegionError {
    /// Sent to the wrong store. Refresh the store's address.
    #[error("store id mismatch: the request is for store {request_store}, but this is store {actual_store}")]
    StoreNotMatch {
        /// The store that the request names.
        request_store: StoreId,
        /// This store.
        actual_store: StoreId,
    },
    /// This store has no such region. Refresh the region.
    #[error("region {region} not found on this store")]
    RegionNotFound {
        /// The region asked for.
        region: RegionId,
    },
    /// Another peer leads, or none does. Ask the leader if it is named, else wait a moment and ask any peer.
    #[error("peer is not the leader of region {region}")]
    NotLeader {
        /// The region.
        region: RegionId,
        /// Its leader as far as this peer knows.
        leader: Option<metapb::Peer>,
    },
    /// The region was split, merged or got other members. Refresh it from `current` and ask again.
    #[error("region epoch does not match")]
    EpochNotMatch {
        /// The regions that now cover the range, as this store knows them.
        current: Vec<metapb::Region>,
    },
    /// A key lies outside of the region. Look up the key's region.
    #[error("key is not in region {region}")]
    KeyNotInRegion {
        /// The key, encoded as region bounds are.
        key: Bytes,
        /// The region asked.
        region: RegionId,
        /// Its first key.
        start_key: Bytes,
        /// Its end.
        end_key: Bytes,
    },
    /// The term is no longer the one for which the request was made. It did not take effect; ask again.
    #[error("the leader changed before the request was accepted; it did not take effect")]
    TermMoved,
    /// The leader changed while the request was under way: it may or may not have taken effect. Ask again; a command
    /// that is not idempotent must first find out.
    #[error("the leader changed while the request was in progress; its result is undetermined")]
    StaleCommand,
    /// The members cannot be changed as asked. Do what the reason says; the same request again helps only if it says
    /// so.
    #[error("failed to change the members of region {region}: {}", plain(.reason))]
    MembersRefused {
        /// The region.
        region: RegionId,
        /// The reason, with a tag if a retry may succeed: see [`RegionError::is_refused_for_now`].
        reason: String,
    },
    /// The region is frozen, to be merged into `into`. Wait a moment and ask again: it is then another region's, or
    /// serves again.
    #[error("region {region} is being merged into region {into}")]
    Merging {
        /// The region.
        region: RegionId,
        /// The region that is to take it over.
        into: RegionId,
    },
    /// The regions were not merged. Do what the reason says; the same request again helps only if it says so.
    #[error("failed to merge region {region}: {}", plain(.reason))]
    MergeRefused {
        /// The region that was to end.
        region: RegionId,
        /// The reason, with a tag if a retry may succeed: see [`RegionError::is_refused_for_now`].
        reason: String,
    },
    /// A bound was reached. Wait `backoff_ms` and try again.
    #[error("server is busy: {reason}; try again in {backoff_ms} ms")]
    ServerIsBusy {
        /// The bound that was reached.
        reason: String,
        /// Time to wait.
        backoff_ms: u64,
    },
    /// The disks of these stores are nearly full, and the write would add data. Delete something, or give them room;
    /// asking again helps only then.
    #[error(
        "the disks of stores {stores:?} are nearly full, so region {region} rejects writes that add data; add disk \
         space, or delete keys that are not needed",
        stores = .stores.iter().map(|store| store.0).collect::<Vec<_>>()
    )]
    DiskFull {
        /// The region.
        region: RegionId,
        /// Those of its stores whose disks are nearly full.
        stores: Vec<StoreId>,
    },
    /// The write is larger than a log entry may be. Split it.
    #[error(
        "a write of {entry_bytes} bytes is larger than the limit of {entry_bytes_max} for region {region}; split it \
         into smaller writes"
    )]
    RaftEntryTooLarge {
        /// The region.
        region: RegionId,
        /// Size of the write.
        entry_bytes: u64,
        /// The bound.
        entry_bytes_max: u64,
    },
}

impl RegionError {
    /// True for a refused membership change or merge that may succeed if it is retried shortly.
    #[must_use]
    pub fn is_refused_for_now(&self) -> bool {
        matches!(self, Self::MembersRefused { reason, .. } | Self::MergeRefused { reason, .. }
            if code_of(reason) == Some(ErrorCode::TryAgain))
    }

    /// The refusal of a standby, or of a cluster that is being switched over. The request has had no effect, and
    /// clients do not retry it.
    #[must_use]
    pub fn read_only(why: &str) -> Self {
        RegionError::ServerIsBusy { reason: tag(ErrorCode::ReadOnly, why), backoff_ms: 1_000 }
    }

    /// True for [`RegionError::read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::ServerIsBusy { reason, .. } if code_of(reason) == Some(ErrorCode::ReadOnly))
    }

    /// The answer when this node is going down, or has lost the thread that owned the region.
    pub(crate) fn stopping() -> Self {
        RegionError::ServerIsBusy { reason: "this node is shutting down".to_owned(), backoff_ms: 100 }
    }
}

impl From<RegionError> for errorpb::Error {
    fn from(error: RegionError) -> Self {
        let mut out = errorpb::Error { message: error.to_string(), ..Default::default() };
        let is_read_only = error.is_read_only();
        match error {
            // The one kind of region error that TiKV's clients return at once, with its message.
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
                // For the command line, which knows only this one; clients get only the other.
                out.stale_command = Some(errorpb::StaleCommand {});
                out.undetermined_result = Some(errorpb::UndeterminedResult { message: out.message.clone() });
            }
            RegionError::ServerIsBusy { reason, backoff_ms } => {
                // A leader transfer causes this one for a contended key. Rust's tikv-client retries only
                // `stale_command`, which it looks at first; TinyKV's clients know no `server_is_busy`.
                out.stale_command = (reason == crate::pipelined::EARLIER_WRITE_FAILED).then(Default::default);
                out.server_is_busy = Some(errorpb::ServerIsBusy { reason, backoff_ms, ..Default::default() });
            }
            // kvproto has no place for it but the text.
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

/// Reason for which this store cannot go on. The node prints it and stops; nothing acknowledged is lost.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk failed or holds corrupt bytes.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Bytes of ours do not decode: corrupt, or written by a newer version.
    #[error("region {region}: {what} cannot be read; it is corrupt or was written by a newer version")]
    Unreadable {
        /// The region.
        region: RegionId,
        /// The record.
        what: &'static str,
    },
    /// A leader believes that this store holds entries that it does not hold.
    #[error(
        "region {region}: the leader expects this store to have log entry {expected}, but its log ends at {actual}; \
         this store lost acknowledged data (was its directory replaced by an older one?): keep the directory; only if \
         other stores have replicas of all its regions, move it aside and start the store on an empty one while they \
         run; otherwise save the data with `nokv db export`"
    )]
    LogLost {
        /// The region.
        region: RegionId,
        /// The entry that the leader counts on.
        expected: u64,
        /// The last entry here.
        actual: u64,
    },
    /// raft refused to go on.
    #[error("region {region}: raft: {reason}")]
    Raft {
        /// The region.
        region: RegionId,
        /// raft's own words.
        reason: String,
    },
    /// A merge that is committed needs a source that this store cannot give.
    #[error("region {region}: its merge into region {into} is committed, but this store cannot apply it: {reason}")]
    SourceLost {
        /// The source.
        region: RegionId,
        /// The target.
        into: RegionId,
        /// The reason, as a clause.
        reason: &'static str,
    },
    /// The directory belongs to another store, cluster or topology.
    #[error("{0}")]
    Mismatch(String),
}
