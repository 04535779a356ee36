//! The summary of a request for the slow-request log. The handler consumes the request, so every request is summarized
//! before it is served. The summary only copies fields, and is formatted only if the request turns out to be slow.

use nokv_proto::kvrpcpb::{self, Context};
use nokv_proto::nokvpb::SlowRequest;
use nokv_proto::{coprocessor, tinykvpb};

/// The number of bytes of the first key that a summary keeps.
const KEY_BYTES_MAX: usize = 64;

/// A request without its data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    region_id: u64,
    start_ts: u64,
    keys: u64,
    bytes: u64,
    key: [u8; KEY_BYTES_MAX],
    /// Length of the whole first key.
    key_bytes: usize,
}

/// A request that can be summarized.
pub(crate) trait Summarize {
    fn summary(&self) -> Summary;
}

impl Summary {
    /// The summary of a request without keys.
    pub(crate) const EMPTY: Self =
        Self { region_id: 0, start_ts: 0, keys: 0, bytes: 0, key: [0; KEY_BYTES_MAX], key_bytes: 0 };

    /// `entries` are keys, or starts of ranges, each with the size of its value.
    pub(crate) fn new<K: AsRef<[u8]>>(
        context: Option<&Context>,
        start_ts: u64,
        entries: impl IntoIterator<Item = (K, usize)>,
    ) -> Self {
        let mut summary = Self { region_id: context.map_or(0, |it| it.region_id), start_ts, ..Self::EMPTY };
        for (key, value_bytes) in entries {
            let key = key.as_ref();
            if summary.keys == 0 {
                summary.key.iter_mut().zip(key).for_each(|(kept, byte)| *kept = *byte);
                summary.key_bytes = key.len();
            }
            summary.keys += 1;
            summary.bytes += (key.len() + value_bytes) as u64;
        }
        summary
    }

    /// The first key, followed by `...` if it was truncated.
    pub(super) fn first_key(&self) -> Vec<u8> {
        self.key.get(..self.key_bytes).map_or_else(|| [&self.key[..], b"..."].concat(), <[u8]>::to_vec)
    }

    /// A log record with the fields of this summary, except the key.
    pub(crate) fn describe(&self) -> SlowRequest {
        let Self { region_id, start_ts, keys, bytes, .. } = *self;
        SlowRequest { region_id, start_ts, keys, bytes, ..SlowRequest::default() }
    }
}

fn keys<K>(keys: impl IntoIterator<Item = K>) -> impl Iterator<Item = (K, usize)> {
    keys.into_iter().map(|key| (key, 0))
}

macro_rules! summarize {
    ($($request:ty: |$it:ident| $start_ts:expr, $entries:expr;)*) => {
        $(impl Summarize for $request {
            fn summary(&self) -> Summary {
                let $it = self;
                Summary::new($it.context.as_ref(), $start_ts, $entries)
            }
        })*
    };
}

summarize! {
    kvrpcpb::GetRequest: |it| it.version, keys([&it.key]);
    kvrpcpb::BatchGetRequest: |it| it.version, keys(&it.keys);
    kvrpcpb::ScanRequest: |it| it.version, keys([&it.start_key]);
    coprocessor::Request: |it| it.start_ts, keys(it.ranges.iter().map(|it| &it.start));
    kvrpcpb::ScanLockRequest: |it| it.max_version, keys([&it.start_key]);
    kvrpcpb::PrewriteRequest: |it| it.start_version, it.mutations.iter().map(|it| (&it.key, it.value.len()));
    tinykvpb::PrewriteRequest: |it| it.start_version, it.mutations.iter().map(|it| (&it.key, it.value.len()));
    kvrpcpb::CommitRequest: |it| it.start_version, keys(&it.keys);
    kvrpcpb::CleanupRequest: |it| it.start_version, keys([&it.key]);
    kvrpcpb::BatchRollbackRequest: |it| it.start_version, keys(&it.keys);
    kvrpcpb::ResolveLockRequest: |it| it.start_version, keys(&it.keys);
    kvrpcpb::CheckTxnStatusRequest: |it| it.lock_ts, keys([&it.primary_key]);
    tinykvpb::CheckTxnStatusRequest: |it| it.lock_ts, keys([&it.primary_key]);
    kvrpcpb::CheckSecondaryLocksRequest: |it| it.start_version, keys(&it.keys);
    kvrpcpb::TxnHeartBeatRequest: |it| it.start_version, keys([&it.primary_lock]);
    kvrpcpb::PessimisticLockRequest: |it| it.start_version, keys(it.mutations.iter().map(|it| &it.key));
    kvrpcpb::PessimisticRollbackRequest: |it| it.start_version, keys(&it.keys);
    kvrpcpb::GcRequest: |it| 0, keys(None::<&[u8]>);
    kvrpcpb::DeleteRangeRequest: |it| 0, keys([&it.start_key]);
    kvrpcpb::UnsafeDestroyRangeRequest: |it| 0, keys([&it.start_key]);
    kvrpcpb::RawGetRequest: |it| 0, keys([&it.key]);
    kvrpcpb::RawGetKeyTtlRequest: |it| 0, keys([&it.key]);
    kvrpcpb::RawBatchGetRequest: |it| 0, keys(&it.keys);
    kvrpcpb::RawPutRequest: |it| 0, [(&it.key, it.value.len())];
    kvrpcpb::RawCasRequest: |it| 0, [(&it.key, it.value.len())];
    kvrpcpb::RawBatchPutRequest: |it| 0, it.pairs.iter().map(|it| (&it.key, it.value.len()));
    kvrpcpb::RawDeleteRequest: |it| 0, keys([&it.key]);
    kvrpcpb::RawBatchDeleteRequest: |it| 0, keys(&it.keys);
    kvrpcpb::RawDeleteRangeRequest: |it| 0, keys([&it.start_key]);
    kvrpcpb::RawScanRequest: |it| 0, keys([&it.start_key]);
    tinykvpb::RawScanRequest: |it| 0, keys([&it.start_key]);
    kvrpcpb::RawBatchScanRequest: |it| 0, keys(it.ranges.iter().map(|it| &it.start_key));
    kvrpcpb::RawChecksumRequest: |it| 0, keys(it.ranges.iter().map(|it| &it.start_key));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_key_is_cut_to_its_limit_and_all_are_counted() {
        let summary = |key: &[u8]| Summary::new(None, 0, [(key, 10), (&b"zz"[..], 5)]);
        let (short, described) = (summary(b"a"), summary(b"a").describe());
        assert_eq!((short.first_key(), described.keys, described.bytes), (b"a".to_vec(), 2, 18));
        assert_eq!(summary(&[b'k'; 64]).first_key(), [b'k'; 64]);
        assert_eq!(summary(&[b'k'; 65]).first_key(), ("k".repeat(64) + "...").into_bytes());
    }
}
