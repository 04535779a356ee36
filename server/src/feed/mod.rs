//! The change feed of a key range within one region, served by the region's leader.
//!
//! ```text
//!   resolved pair (T, I) ─► observe ─► view at A ≥ I ─► commit records above `from`, and the locks ─► R
//!                              └─► batches after A ─► changes; locks come and go ─► next pair reached? ─► R
//! ```
//!
//! A pair (T, I) means that everything that commits at or below T is in log entry I or earlier, as a commit record or
//! as a lock (`executor/resolved_ts.rs`). So once the entries up to I are sent, nothing can follow at or below
//! R = min(T, the bound of each lock).
//!
//! | file | what |
//! | --- | --- |
//! | `service.rs` | the gRPC services, and the checks of a request |
//! | `wire.rs` | their messages on the wire |
//! | `shared_stream.rs` | one stream for all subscriptions of a feed |
//! | `subscription.rs` | one subscription: registration, applied batches, resolved timestamps |
//! | `scan.rs` | the changes and locks that exist when a stream starts |
//! | `lock_table.rs` | the locks that hold R back |
//! | `outbox.rs` | responses, their memory, and the permission check before each |
//! | `log_writer.rs` | log backup: the feed of all keys, written to a backup location |
//!
//! Invariants: applying never waits for a feed; a stream ends with any change of leader or range; a range deletion or
//! restore that a subscriber has not seen has a history number above the subscriber's R; nothing is sent of
//! a range that a restore hides, and a stream ends before that range opens.

mod lock_table;
mod log_writer;
mod outbox;
mod scan;
mod service;
mod shared_stream;
mod subscription;
mod wire;

use nokv_proto::errorpb;
use nokv_raftstore::RegionError;
use tonic::Status;

pub use self::log_writer::{LogError, LogWriter};
pub use self::service::{FeedLimits, FeedService, Responses};
#[doc(hidden)]
pub use self::shared_stream::FollowResponses;

/// Why a subscription ends.
#[derive(Debug)]
enum End {
    /// The subscriber finds the region's leader and subscribes again.
    Region(Box<errorpb::Error>),
    /// The request is refused, or this node has failed.
    Status(Status),
    /// The subscriber is gone, or reads nothing.
    Abandoned,
}

impl End {
    /// The subscriber should subscribe again.
    fn retry(reason: &str) -> Self {
        End::from(RegionError::ServerIsBusy { reason: reason.to_owned(), backoff_ms: 10 })
    }
}

impl From<RegionError> for End {
    fn from(error: RegionError) -> Self {
        End::Region(Box::new(error.into()))
    }
}

impl From<Status> for End {
    fn from(status: Status) -> Self {
        End::Status(status)
    }
}

impl From<nokv_percolator::Error> for End {
    fn from(error: nokv_percolator::Error) -> Self {
        End::Status(Status::unavailable(format!("failed to read changes: {error}")))
    }
}

impl From<nokv_engine::Error> for End {
    fn from(error: nokv_engine::Error) -> Self {
        nokv_percolator::Error::from(error).into()
    }
}
