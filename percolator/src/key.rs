//! The key encoding used in the engine. It preserves the order of user keys, and no encoded key is a prefix of another.
//! A timestamp can therefore be appended, and regions can be byte ranges.
//!
//! ```text
//! user key   "nokv-rust"                      zero-padded groups of 8 bytes, each followed by a marker:
//! encoded    n o k v - r u s FF  t 0 0 0 0 0 0 0 F8        FF for a full group, FF − n for n bytes of padding
//! versioned  … encoded … | ! timestamp, big-endian          so newer versions sort first
//! ```

use std::fmt;

use bytes::{BufMut, Bytes};
use nokv_engine::ShownKey;

use crate::{Error, Result, Timestamp};

const GROUP_BYTES: usize = 8;
const MARKER_FULL: u8 = 0xff;

/// A user key in memcomparable encoding, without a timestamp. Region boundaries use the same key space.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// Bytes that a timestamp adds to a key.
    pub const TIMESTAMP_BYTES: usize = 8;

    /// The maximum length of a user key in a write. Keys are repeated in locks, records and errors, and many keys must
    /// fit in one Raft log entry.
    pub const USER_KEY_BYTES_MAX: usize = 64 << 10;

    /// Encodes a user key, which may contain any bytes and may be empty.
    pub fn encode(user_key: &[u8]) -> Self {
        let mut encoded = Vec::with_capacity((user_key.len() / GROUP_BYTES + 1) * (GROUP_BYTES + 1));
        let (groups, tail) = user_key.as_chunks::<GROUP_BYTES>();
        for group in groups {
            encoded.extend_from_slice(group);
            encoded.push(MARKER_FULL);
        }
        encoded.extend_from_slice(tail);
        let padding = GROUP_BYTES - tail.len();
        encoded.resize(encoded.len() + padding, 0);
        encoded.push(MARKER_FULL - padding as u8);
        Self(encoded.into())
    }

    /// Wraps bytes that are already encoded, such as a region boundary or a key from the engine. The bytes are not
    /// validated until [`Self::decode`].
    pub fn from_encoded(encoded: impl Into<Bytes>) -> Self {
        Self(encoded.into())
    }

    /// The encoded bytes: the key in `Cf::Lock`, the prefix in `Cf::Write` and `Cf::Default`.
    pub fn as_encoded(&self) -> &[u8] {
        &self.0
    }

    /// The encoded bytes, without a copy.
    pub fn into_encoded(self) -> Bytes {
        self.0
    }

    /// Decodes the user key.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the bytes are not the encoding of any key.
    pub fn decode(&self) -> Result<Vec<u8>> {
        Self::decode_encoded(&self.0)
    }

    /// Like [`Self::decode`], but for borrowed bytes.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the bytes are not the encoding of any key.
    pub fn decode_encoded(encoded: &[u8]) -> Result<Vec<u8>> {
        let padding = encoded.last().map_or(0, |marker| usize::from(MARKER_FULL - marker));
        // With the exact capacity, the vector converts to `Bytes` without another allocation.
        let bytes = (encoded.len() / (GROUP_BYTES + 1) * GROUP_BYTES).saturating_sub(padding);
        let mut user_key = Vec::with_capacity(bytes);
        Self::decode_to(encoded, &mut user_key)?;
        Ok(user_key)
    }

    /// Like [`Self::decode_encoded`], but appends to `out`. After an error, `out` may contain part of the key.
    pub(crate) fn decode_to(encoded: &[u8], out: &mut impl BufMut) -> Result<()> {
        const CORRUPT: Error = Error::Corrupt { what: "key encoding" };
        let (chunks, rest) = encoded.as_chunks::<{ GROUP_BYTES + 1 }>();
        let Some((last, full)) = chunks.split_last() else { return Err(CORRUPT) };
        let &[ref group @ .., marker] = last;
        let padding = usize::from(MARKER_FULL - marker);
        if !rest.is_empty() || !(1..=GROUP_BYTES).contains(&padding) {
            return Err(CORRUPT);
        }
        for &[ref group @ .., marker] in full {
            if marker != MARKER_FULL {
                return Err(CORRUPT);
            }
            out.put_slice(group);
        }
        let (tail, zeroes) = group.split_at(GROUP_BYTES - padding);
        if zeroes.iter().any(|byte| *byte != 0) {
            return Err(CORRUPT);
        }
        out.put_slice(tail);
        Ok(())
    }

    /// Returns the smallest user key whose encoding is at or after `bound`. `bound` need not be a valid encoding: a
    /// region that was split between raw keys can have any bytes as its boundary.
    pub fn first_from(bound: &[u8]) -> Vec<u8> {
        let mut user_key = Vec::with_capacity(bound.len());
        let mut rest = bound;
        while let Some((&[ref group @ .., marker], behind)) = rest.split_first_chunk::<{ GROUP_BYTES + 1 }>() {
            if marker != MARKER_FULL {
                // The key ends in this group, and a longer key has a larger marker. The key's marker must be at least
                // the marker in `bound`, and larger if `bound` has more bytes.
                let least = usize::from(marker) + usize::from(!behind.is_empty());
                let ours = least.saturating_sub(usize::from(MARKER_FULL) - GROUP_BYTES);
                user_key.extend(group.iter().take(ours.max(unpadded_len(group))));
                return user_key;
            }
            user_key.extend_from_slice(group);
            rest = behind;
        }
        user_key.extend(rest.iter().take(unpadded_len(rest)));
        user_key
    }

    /// Returns the engine key of this key's version at `ts`. Newer versions sort first.
    pub fn append_ts(&self, ts: Timestamp) -> Vec<u8> {
        let mut versioned = Vec::with_capacity(self.0.len() + Self::TIMESTAMP_BYTES + 1);
        versioned.extend_from_slice(&self.0);
        versioned.extend_from_slice(&(!ts.0).to_be_bytes());
        versioned
    }

    /// Returns the first engine key after all versions of this key.
    pub fn behind_versions(&self) -> Vec<u8> {
        let mut behind = self.append_ts(Timestamp::ZERO);
        behind.push(0);
        behind
    }

    /// Splits an engine key into the encoded user key and the version's timestamp.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it is too short to carry a timestamp.
    pub fn split_ts(versioned: &[u8]) -> Result<(&[u8], Timestamp)> {
        let Some((encoded, ts)) = versioned.split_last_chunk() else {
            return Err(Error::Corrupt { what: "key without a timestamp" });
        };
        Ok((encoded, Timestamp(!u64::from_be_bytes(*ts))))
    }

    /// Hashes an encoded key, for tables whose length is a power of two. The hash is FNV-1a with the standard seed, so
    /// it is the same in every process and runs are reproducible.
    #[doc(hidden)]
    pub fn hash(encoded: &[u8]) -> u64 {
        let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
        for byte in encoded {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
        // The low bits of FNV depend only on the low bits of the input bytes, so mix in the high bits.
        hash ^ (hash >> 32)
    }
}

/// The length of `group` without trailing zeros.
fn unpadded_len(group: &[u8]) -> usize {
    group.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode() {
            Ok(user_key) => write!(f, "Key({:?})", ShownKey::new(&user_key)),
            Err(_) => write!(f, "Key(encoded {:?})", ShownKey::new(&self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_encodings() {
        let encoded = |user: &[u8]| Key::encode(user).as_encoded().to_vec();
        assert_eq!(encoded(b""), [0, 0, 0, 0, 0, 0, 0, 0, 0xf7]);
        assert_eq!(encoded(b"abc"), [b'a', b'b', b'c', 0, 0, 0, 0, 0, 0xfa]);
        assert_eq!(encoded(b"abcdefgh"), *b"abcdefgh\xff\0\0\0\0\0\0\0\0\xf7");
        assert_eq!(encoded(b"nokv-rust"), *b"nokv-rus\xfft\0\0\0\0\0\0\0\xf8");
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        let good = Key::encode(b"nokv-rust").into_encoded();
        for length in 0..good.len() {
            assert!(Key::from_encoded(good.slice(..length)).decode().is_err(), "cut off at {length}");
        }
        for (at, byte) in [(8, 0xfe), (17, 0xff), (17, 0xf6), (16, 1), (17, 0)] {
            let mut bad = good.to_vec();
            bad[at] = byte;
            assert!(Key::from_encoded(bad).decode().is_err(), "byte {at} = {byte:#x}");
        }
        assert!(Key::split_ts(b"1234567").is_err());
    }

    #[test]
    fn first_from_accepts_invalid_encodings() {
        let whole = Key::encode(b"nokv-rust");
        assert_eq!(Key::first_from(whole.as_encoded()), b"nokv-rust");
        for (bound, first) in [
            (&b""[..], &b""[..]),
            (b"raw", b"raw"),
            (b"a raw key", b"a raw ke"),
            (b"nokv-rus\xfft\0\0\0\0\0\0\0\xf8 and more", b"nokv-rust\0"),
            (b"abcdefgh\xfe and more", b"abcdefgh"),
        ] {
            assert_eq!(Key::first_from(bound), first, "{}", bound.escape_ascii());
        }
    }

    /// Generates byte strings from values that occur as data, padding and markers.
    fn special_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(b'k'), 0xf6..=0xff_u8], 0..30)
    }

    proptest! {
        #[test]
        fn first_from_is_the_smallest_key_not_below_the_bound(bound in special_bytes(), other in special_bytes()) {
            let first = Key::first_from(&bound);
            prop_assert!(*Key::encode(&first).as_encoded() >= *bound);
            prop_assert_eq!(*Key::encode(&other).as_encoded() >= *bound, other >= first);
            // The closest preceding keys are one byte shorter, or have a smaller byte in the last position.
            if let Some((last, beginning)) = first.split_last() {
                let before = [beginning, last.checked_sub(1).as_slice(), &[0xff; 9]].concat();
                let before = if *last == 0 { beginning } else { &before };
                prop_assert!(*Key::encode(before).as_encoded() < *bound);
            }
        }

        #[test]
        fn encoding_preserves_order_and_round_trips(a in any::<Vec<u8>>(), b in any::<Vec<u8>>()) {
            let (ka, kb) = (Key::encode(&a), Key::encode(&b));
            prop_assert_eq!(ka.cmp(&kb), a.cmp(&b));
            prop_assert_eq!(a == b, ka.as_encoded().starts_with(kb.as_encoded()));
            prop_assert_eq!(ka.decode().unwrap(), a);
        }

        #[test]
        fn newer_versions_sort_first_and_within_their_key(user in any::<Vec<u8>>(), x: u64, y: u64) {
            let key = Key::encode(&user);
            let (older, newer) = (Timestamp(x.min(y)), Timestamp(x.max(y)));
            let (vo, vn) = (key.append_ts(older), key.append_ts(newer));
            prop_assert_eq!(vn.cmp(&vo), older.cmp(&newer));
            prop_assert!(key.as_encoded() < vn.as_slice() && vo < key.behind_versions());
            prop_assert_eq!(Key::split_ts(&vn).unwrap(), (key.as_encoded(), newer));
        }
    }
}
