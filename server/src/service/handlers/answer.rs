//! What all responses have in common. A response has either a region error or a result, never both. [`answer`] builds
//! the response of every call, and [`Kind`] classifies the response for the metrics.

use nokv_proto::{coprocessor, errorpb, kvrpcpb, tinykvpb};
use tonic::Status;

use super::region_error::{self, KeySpace};
use crate::executor::Rejection;

/// The outcome of a request, for the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Ok,
    /// The state of a key does not allow the request.
    KeyError,
    /// This replica does not serve the request now.
    RegionError,
}

/// The response of a call.
pub(crate) trait Answer: Default {
    /// A response that contains only this region error.
    fn refused(error: Box<errorpb::Error>) -> Self;
    /// The outcome that the response reports.
    fn kind(&self) -> Kind;
    /// True if the response is the region error `server_is_busy`.
    fn is_busy(&self) -> bool;
    /// The region error `not_leader`, if the response has that error.
    fn not_leader(&mut self) -> Option<&mut errorpb::NotLeader>;
}

/// Builds the response to a command's result.
pub(crate) fn answer<T, A: Answer>(
    result: Result<T, impl Into<Rejection>>,
    keys: KeySpace,
    on_success: impl FnOnce(T) -> A,
) -> Result<A, Status> {
    match result {
        Ok(reply) => Ok(on_success(reply)),
        Err(error) => region_error::to_wire(error.into(), keys).map(A::refused),
    }
}

macro_rules! answer {
    ($response:ty, $self:ident => $has_error:expr) => {
        impl Answer for $response {
            fn refused(error: Box<errorpb::Error>) -> Self {
                Self { region_error: Some(error), ..Default::default() }
            }

            fn kind(&$self) -> Kind {
                if $self.region_error.is_some() {
                    Kind::RegionError
                } else if $has_error {
                    Kind::KeyError
                } else {
                    Kind::Ok
                }
            }

            fn is_busy(&self) -> bool {
                self.region_error.as_ref().is_some_and(|error| error.server_is_busy.is_some())
            }

            fn not_leader(&mut self) -> Option<&mut errorpb::NotLeader> {
                self.region_error.as_mut()?.not_leader.as_mut()
            }
        }
    };
}

answer!(kvrpcpb::GetResponse, self => self.error.is_some());
answer!(kvrpcpb::ScanResponse, self => self.error.is_some() || self.pairs.iter().any(|pair| pair.error.is_some()));
answer!(kvrpcpb::PrewriteResponse, self => !self.errors.is_empty());
answer!(kvrpcpb::CommitResponse, self => self.error.is_some());
answer!(kvrpcpb::BatchRollbackResponse, self => self.error.is_some());
answer!(kvrpcpb::ResolveLockResponse, self => self.error.is_some());
answer!(kvrpcpb::BatchGetResponse, self => self.error.is_some() || self.pairs.iter().any(|pair| pair.error.is_some()));
answer!(kvrpcpb::CheckTxnStatusResponse, self => self.error.is_some());
answer!(kvrpcpb::CheckSecondaryLocksResponse, self => self.error.is_some());
answer!(kvrpcpb::CleanupResponse, self => self.error.is_some());
answer!(kvrpcpb::ScanLockResponse, self => self.error.is_some());
answer!(kvrpcpb::TxnHeartBeatResponse, self => self.error.is_some());
answer!(kvrpcpb::PessimisticLockResponse, self => !self.errors.is_empty());
answer!(kvrpcpb::PessimisticRollbackResponse, self => !self.errors.is_empty());
answer!(kvrpcpb::DeleteRangeResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawDeleteRangeResponse, self => !self.error.is_empty());
answer!(kvrpcpb::UnsafeDestroyRangeResponse, self => !self.error.is_empty());
answer!(kvrpcpb::GcResponse, self => self.error.is_some());
answer!(tinykvpb::CheckTxnStatusResponse, self => false);
answer!(kvrpcpb::RawGetResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawPutResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawDeleteResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawCasResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawGetKeyTtlResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawChecksumResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawScanResponse, self => false);
answer!(kvrpcpb::RawBatchGetResponse, self => false);
answer!(kvrpcpb::RawBatchPutResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawBatchDeleteResponse, self => !self.error.is_empty());
answer!(kvrpcpb::RawBatchScanResponse, self => false);
answer!(coprocessor::Response, self => self.locked.is_some() || !self.other_error.is_empty());
answer!(tinykvpb::RawScanResponse, self => !self.error.is_empty());
