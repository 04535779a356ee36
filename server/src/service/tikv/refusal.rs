//! The answer to a request of a batch when it is refused. Alone it would get a gRPC status; in a batch its answer has
//! to say it in the fields that TiKV's clients look at: a key error that ends the transaction, or a text. Of some
//! answers they look at none: what they do not find there is "nothing there", or "rolled back". Those get a region
//! error, the one kind that client-go and client-rust hand to their caller at once, with its text.

use nokv_proto::{coprocessor, errorpb, kvrpcpb};

use crate::service::handlers::key_error;

/// An answer that can say why it is none.
pub(crate) trait Refusable: Default {
    /// The answer that says nothing but this.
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
    // This one has no place for it: what remains is the refusal beside it.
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
