//! What a store counts for `nokv stats`, `/debug/vars` and the dashboard, and the limit on writes per key. All of it is
//! pure: time is an argument.
//!
//! | file | what |
//! | --- | --- |
//! | `hot_keys.rs` | the most frequently read and written keys, from a sample |
//! | `write_limit.rs` | the limit on writes per key and second |
//! | `calls.rs` | the counters of the calls, as `nokvpb.Statistics` returns them |
//! | `rates.rs` | rates and latencies between two such responses |

mod calls;
mod hot_keys;
mod rates;
mod write_limit;

pub use self::calls::add_calls;
pub(crate) use self::hot_keys::HotKeys;
pub(crate) use self::rates::percentile_ms;
pub use self::rates::{CallRates, Rates, RegionRates};
pub(crate) use self::write_limit::WriteLimit;

/// The API of a key. The same bytes are different keys in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum KeyKind {
    /// Stored encoded.
    Transactional,
    /// API V1, stored as it is.
    Raw,
    /// API V2, stored encoded.
    RawV2,
}

impl KeyKind {
    /// The key that the client sent.
    pub(crate) fn user_key(self, stored: &[u8]) -> Vec<u8> {
        let decoded = (self != KeyKind::Raw).then(|| nokv_percolator::Key::decode_encoded(stored).ok());
        decoded.flatten().unwrap_or_else(|| stored.to_vec())
    }
}
