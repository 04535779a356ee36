//! Why a command has no answer. What the state of the keys does not allow *is* an answer, and stands in the reply.
//! So each of these ends a request without a word about the keys, and says what the client does next.

use nokv_percolator::Error as MvccError;
use nokv_raftstore::RegionError;
use nokv_transport::RegionId;

use crate::response_memory::TooLarge;

/// Why a command was not answered.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExecuteError {
    /// The region does not serve it; the client does what the error says.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// The answer would be larger than an answer may be. The client asks for less at once.
    #[error("the response would exceed the limit of {bytes_max} bytes; request less data at a time")]
    AnswerTooLarge {
        /// The bound, in bytes.
        bytes_max: usize,
    },
    /// The transaction was to choose its own commit timestamp, and nothing else; but how far the region was read before
    /// cannot be learned, because nobody gives out timestamps now. Nothing was written. The client tries again, or
    /// commits in two phases.
    #[error(
        "no timestamps are to be had for region {region}, so a transaction cannot choose when it commits; try again"
    )]
    ClockUnknown {
        /// The region.
        region: RegionId,
    },
    /// This machine failed, and the node knows. The client finds another leader once this one is gone.
    /// Or a record lacks its value: then the node goes on, and the client gives up.
    #[error(transparent)]
    Machine(MvccError),
}

impl From<TooLarge> for ExecuteError {
    fn from(TooLarge(bytes_max): TooLarge) -> Self {
        Self::AnswerTooLarge { bytes_max }
    }
}
