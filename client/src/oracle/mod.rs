//! The interface to the timestamp oracle, which allocates strictly increasing timestamps. `NetworkOracle` is a client
//! of `nokv tso` or any other server of `pdpb.PD/Tso`. `HttpOracle` is a client of the HTTP interface of `nokv tso`.
//!
//! | file | what |
//! | --- | --- |
//! | `network.rs`, `tso_stream.rs` | timestamps over `pdpb.PD/Tso`; one open stream |
//! | `http.rs` | timestamps over HTTP |
//! | `queue.rs` | batches concurrent callers into one request |
//! | `confirmations.rs` | which commits a semi-synchronous standby has confirmed |

pub(crate) mod confirmations;
pub(crate) mod http;
pub(crate) mod network;
pub(crate) mod queue;
pub(crate) mod tso_stream;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;

use self::confirmations::ConfirmationSource;

/// Source of timestamps.
pub trait TimestampOracle: Send + Sync + 'static {
    /// Reserves `count` (at least 1) consecutive timestamps and returns the first.
    ///
    /// They are greater than every timestamp that any client received before this call. Makes one attempt: the client
    /// retries until the operation's deadline.
    ///
    /// A standby cluster is read-only and returns its resolved timestamp instead, which may repeat.
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>>;

    /// True if the latest timestamp came from a standby cluster.
    fn is_standby(&self) -> bool {
        false
    }

    /// The id of the cluster's history as of the latest timestamp; 0 if there is none.
    #[doc(hidden)]
    fn history(&self) -> u64 {
        0
    }

    /// The error of the latest attempt, if the oracle retries internally, or `None` after a success. The client reports
    /// this error when a call of [`Self::timestamps`] times out.
    fn last_failure(&self) -> Option<OracleError> {
        None
    }

    /// The source of standby confirmations. Without a source, a client lets the stores wait for a semi-synchronous
    /// standby, and a store does not wait at all.
    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        None
    }
}

/// Why a timestamp could not be allocated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OracleError {
    /// The oracle is unreachable or timed out. Retry.
    #[error("timestamp oracle: {0}")]
    Unavailable(String),
    /// The response violates the protocol (a timestamp that went backwards, a wrong count, invalid JSON). Do not retry.
    #[error("timestamp oracle: {0}")]
    Protocol(String),
}
