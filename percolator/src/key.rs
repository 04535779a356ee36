//! Keys in the engine's form: user keys in an encoding whose byte order is theirs and in which no key is another's
//! prefix, so that a timestamp can be appended and regions can be byte ranges.
//!
//! ```text
//! user key   "nokv-rust"                      groups of eight, zero-filled; after each a marker:
//! encoded    n o k v - r u s FF  t 0 0 0 0 0 0 0 F8        FF a full group, FF − n with n bytes of filling
//! versioned  … encoded … | ! timestamp, big-endian          so newer versions sort first
//! ```

use std::fmt;

use bytes::{BufMut, Bytes};
use nokv_engine::ShownKey;

use crate::{Error, Result, Timestamp};

const GROUP_BYTES: usize = 8;
const MARKER_FULL: u8 = 0xff;

/// A user key in its memcomparable encoding, without a timestamp. Region bounds live in the same space.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// Bytes that a timestamp adds to a key.
    pub const TIMESTAMP_BYTES: usize = 8;

    /// The longest user key that may be written. A key is repeated in locks, records and errors, and stays small enough
    /// for many to share a log entry.
    pub const USER_KEY_BYTES_MAX: usize = 64 << 10;

    /// Encodes a user key (any bytes, also none).
    pub fn encode(user_key: &[u8]) -> Self {
        let mut encoded = Vec::with_capacity((user_key.len() / GROUP_BYTES + 1) * (GROUP_BYTES + 1));
        let (groups, tail) = user_key.as_chunks::<GROUP_BYTES>();
        for group in groups {
            encoded.extend_from_slice(group);
            encoded.push(MARKER_FULL);
        }
        encoded.extend_from_slice(tail);
        let filling = GROUP_BYTES - tail.len();
        encoded.resize(encoded.len() + filling, 0);
        encoded.push(MARKER_FULL - filling as u8);
        Self(encoded.into())
    }

    /// Takes over bytes that are encoded already (a region bound, a key found in the engine). Not checked here:
    /// [`Self::decode`] does that.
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

    /// The user key.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the bytes are not the encoding of any key.
    pub fn decode(&self) -> Result<Vec<u8>> {
        Self::decode_encoded(&self.0)
    }

    /// The user key behind encoded bytes; as [`Self::decode`] for bytes that are only borrowed.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the bytes are not the encoding of any key.
    pub fn decode_encoded(encoded: &[u8]) -> Result<Vec<u8>> {
        let filling = encoded.last().map_or(0, |marker| usize::from(MARKER_FULL - marker));
        // Of just this size: so it becomes `Bytes` without another allocation.
        let bytes = (encoded.len() / (GROUP_BYTES + 1) * GROUP_BYTES).saturating_sub(filling);
        let mut user_key = Vec::with_capacity(bytes);
        Self::decode_to(encoded, &mut user_key)?;
        Ok(user_key)
    }

    /// As [`Self::decode_encoded`], behind what `out` holds. After an error a part of it is there.
    pub(crate) fn decode_to(encoded: &[u8], out: &mut impl BufMut) -> Result<()> {
        const CORRUPT: Error = Error::Corrupt { what: "key encoding" };
        let (chunks, rest) = encoded.as_chunks::<{ GROUP_BYTES + 1 }>();
        let Some((last, full)) = chunks.split_last() else { return Err(CORRUPT) };
        let &[ref group @ .., marker] = last;
        let filling = usize::from(MARKER_FULL - marker);
        if !rest.is_empty() || !(1..=GROUP_BYTES).contains(&filling) {
            return Err(CORRUPT);
        }
        for &[ref group @ .., marker] in full {
            if marker != MARKER_FULL {
                return Err(CORRUPT);
            }
            out.put_slice(group);
        }
        let (tail, zeroes) = group.split_at(GROUP_BYTES - filling);
        if zeroes.iter().any(|byte| *byte != 0) {
            return Err(CORRUPT);
        }
        out.put_slice(tail);
        Ok(())
    }

    /// The first user key whose encoding is `bound`, or lies behind it. Regions end at bytes that encode no key where
    /// they were split among raw keys.
    pub fn first_from(bound: &[u8]) -> Vec<u8> {
        let mut user_key = Vec::with_capacity(bound.len());
        let mut rest = bound;
        while let Some((&[ref group @ .., marker], behind)) = rest.split_first_chunk::<{ GROUP_BYTES + 1 }>() {
            if marker != MARKER_FULL {
                // It ends in this group. The more bytes of it are the key's, the larger is the marker, which has to be
                // as large as this one, and larger if something follows.
                let least = usize::from(marker) + usize::from(!behind.is_empty());
                let ours = least.saturating_sub(usize::from(MARKER_FULL) - GROUP_BYTES);
                user_key.extend(group.iter().take(ours.max(without_filling(group))));
                return user_key;
            }
            user_key.extend_from_slice(group);
            rest = behind;
        }
        user_key.extend(rest.iter().take(without_filling(rest)));
        user_key
    }

    /// The engine key of this key's version at `ts`. Of two versions the newer sorts first.
    pub fn append_ts(&self, ts: Timestamp) -> Vec<u8> {
        let mut versioned = Vec::with_capacity(self.0.len() + Self::TIMESTAMP_BYTES + 1);
        versioned.extend_from_slice(&self.0);
        versioned.extend_from_slice(&(!ts.0).to_be_bytes());
        versioned
    }

    /// The first engine key behind every version of this key.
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

    /// The hash of an encoded key, for tables whose length is a power of two. FNV-1a with its standard seed: the same
    /// in every process, so that runs can be repeated.
    #[doc(hidden)]
    pub fn hash(encoded: &[u8]) -> u64 {
        let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
        for byte in encoded {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
        // The low bits of FNV depend on the low bits of the bytes only; fold the high ones in.
        hash ^ (hash >> 32)
    }
}

/// Length of `group` without the zeroes at its end.
fn without_filling(group: &[u8]) -> usize {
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
    fn what_no_key_encodes_to_is_refused() {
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
    fn the_first_key_from_any_bytes() {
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

    /// Bytes that groups, filling and markers are made of.
    fn special_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(b'k'), 0xf6..=0xff_u8], 0..30)
    }

    proptest! {
        #[test]
        fn no_key_is_between_a_bound_and_the_first_from_it(bound in special_bytes(), other in special_bytes()) {
            let first = Key::first_from(&bound);
            prop_assert!(*Key::encode(&first).as_encoded() >= *bound);
            prop_assert_eq!(*Key::encode(&other).as_encoded() >= *bound, other >= first);
            // The nearest keys before it are a byte shorter, or end with a smaller one.
            if let Some((last, beginning)) = first.split_last() {
                let before = [beginning, last.checked_sub(1).as_slice(), &[0xff; 9]].concat();
                let before = if *last == 0 { beginning } else { &before };
                prop_assert!(*Key::encode(before).as_encoded() < *bound);
            }
        }

        #[test]
        fn order_and_content_survive(a in any::<Vec<u8>>(), b in any::<Vec<u8>>()) {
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
