//! The response to a rejected request in a batch. A unary call would get a gRPC status. In a batch, the error must be
//! in a field that TiKV's clients check: a key error that aborts the transaction, or an error string.
//!
//! In some responses the clients check neither field, and would take the empty response for "not found" or "rolled
//! back". These responses get the region error `raft_entry_too_large`, the only region error that client-go and
//! client-rust return to their caller immediately, with its message.

use nokv_proto::{coprocessor, errorpb, kvrpcpb};

use crate::service::handlers::key_error;

/// A response that can report a rejection.
pub(crate) trait Refusable: Default {
    /// A response that contains only the error `text`.
    fn because(text: String) -> Self;
}

macro_rules! refusable {
    ($($make:ident: $($answer:ty),* ;)*) => {
        $($(impl Refusable for $answer {
            fn because(text: String) -> Self {
                refusable!($make, text)
            }
        })*)*
    };
    (key_error, $text:ident) => { Self { error: Some(Box::new(abort($text))), ..Default::default() } };
    (key_errors, $text:ident) => { Self { errors: vec![abort($text)], ..Default::default() } };
    (text, $text:ident) => { Self { error: $text, ..Default::default() } };
    (other_text, $text:ident) => { Self { other_error: $text, ..Default::default() } };
    (pairs, $text:ident) => {{
        let (error, pairs) = key_error::of_whole(abort($text));
        Self { error, pairs, ..Default::default() }
    }};
    (region, $text:ident) => { Self { region_error: Some(final_error($text)), ..Default::default() } };
    // This response has no error field, so only the frame's `refusals` report the error.
    (nothing, $text:ident) => {{ drop($text); Self::default() }};
}

refusable! {
    key_error: kvrpcpb::GetResponse, kvrpcpb::CommitResponse, kvrpcpb::CleanupResponse,
        kvrpcpb::BatchRollbackResponse, kvrpcpb::CheckTxnStatusResponse, kvrpcpb::ScanLockResponse,
        kvrpcpb::ResolveLockResponse, kvrpcpb::TxnHeartBeatResponse, kvrpcpb::GcResponse,
        kvrpcpb::BufferBatchGetResponse;
    pairs: kvrpcpb::BatchGetResponse, kvrpcpb::ScanResponse;
    key_errors: kvrpcpb::PrewriteResponse, kvrpcpb::PessimisticLockResponse, kvrpcpb::PessimisticRollbackResponse,
        kvrpcpb::FlushResponse;
    text: kvrpcpb::RawGetResponse, kvrpcpb::RawPutResponse, kvrpcpb::RawDeleteResponse, kvrpcpb::ImportResponse,
        kvrpcpb::DeleteRangeResponse, kvrpcpb::RawBatchPutResponse, kvrpcpb::RawBatchDeleteResponse,
        kvrpcpb::RawDeleteRangeResponse, kvrpcpb::RawCoprocessorResponse, kvrpcpb::FlashbackToVersionResponse,
        kvrpcpb::PrepareFlashbackToVersionResponse, kvrpcpb::RawGetKeyTtlResponse, kvrpcpb::RawCasResponse;
    other_text: coprocessor::Response;
    region: kvrpcpb::CheckSecondaryLocksResponse, kvrpcpb::RawBatchGetResponse, kvrpcpb::RawScanResponse,
        kvrpcpb::RawBatchScanResponse, kvrpcpb::RawChecksumResponse, kvrpcpb::GetHealthFeedbackResponse;
    nothing: kvrpcpb::BroadcastTxnStatusResponse;
}

fn abort(text: String) -> kvrpcpb::KeyError {
    kvrpcpb::KeyError { abort: text, ..Default::default() }
}

fn final_error(message: String) -> Box<errorpb::Error> {
    let raft_entry_too_large = Some(errorpb::RaftEntryTooLarge::default());
    Box::new(errorpb::Error { message, raft_entry_too_large, ..Default::default() })
}
