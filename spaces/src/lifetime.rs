//! The rule by which every sweep, of a cluster or of an embedded store, decides whether a stored entry may be deleted.
//! Reading pages and committing differ between them, and are theirs.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::value::Value;

/// The remaining life of a stored entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// It has expired. Delete it in a transaction that conflicts with any write after the timestamp it was read at.
    Expired,
    /// It expires at this time, in milliseconds since 1970.
    Until(u64),
    /// It has no time to live, or cannot be decoded: data of another program or a newer version is never deleted.
    Unlimited,
}

impl Lifetime {
    /// The lifetime of the entry whose stored bytes were read at `now`.
    pub fn of(stored: &Bytes, now: Timestamp) -> Self {
        match Value::decode(stored) {
            Ok(value) if value.has_expired(now) => Self::Expired,
            Ok(value) => value.ends_at_ms.map_or(Self::Unlimited, Self::Until),
            Err(_) => Self::Unlimited,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_expires_at_its_millisecond_and_foreign_data_never_does() {
        let of = |stored: Bytes| Lifetime::of(&stored, Timestamp::compose(1_000, 0));
        let entry = |ends_at_ms| Value::bytes("a".into(), ends_at_ms).encode();
        assert_eq!(of(entry(Some(1_000))), Lifetime::Expired);
        assert_eq!(of(entry(Some(1_001))), Lifetime::Until(1_001));
        assert_eq!(of(entry(None)), Lifetime::Unlimited);
        assert_eq!(of("foreign".into()), Lifetime::Unlimited);
    }
}
