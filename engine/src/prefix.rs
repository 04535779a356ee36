//! The Bloom filter prefix of [`Cf::Write`](crate::Cf::Write): the memcomparable user key at the start of a record's
//! key.
//!
//! The encoding consists of groups of eight bytes, each followed by a marker. The marker is `ff` if another group
//! follows, and `f7` to `fe` in the last group (`ff` minus the number of padding bytes). No encoded key is a prefix of
//! another, so every byte string between two keys that start with the encoded key K also has the prefix K. It is
//! therefore correct to skip tables by filter when both ends of a range share a prefix, whatever follows the prefix.

/// The name under which RocksDB stores the filter. Change the name whenever the prefix function changes.
#[cfg(feature = "rocksdb")]
pub(crate) const NAME: &str = "nokv.memcomparable-key.1";

const GROUP_BYTES: usize = 9;
const MARKER_MORE: u8 = 0xff;
const MARKER_LAST_MIN: u8 = 0xf7;

/// The encoded user key at the start of `key`, or all of `key` if it does not start with an encoded key.
#[cfg(any(test, feature = "rocksdb"))]
pub(crate) fn of_encoded_key(key: &[u8]) -> &[u8] {
    split(key).unwrap_or(key)
}

/// True if `key` starts with an encoded user key. Other keys are not added to filters and are never filtered out.
#[cfg(any(test, feature = "rocksdb"))]
pub(crate) fn is_encoded_key(key: &[u8]) -> bool {
    split(key).is_some()
}

/// True if both ends of a range, and therefore all keys in it, start with the same encoded user key.
#[cfg(any(test, feature = "rocksdb"))]
pub(crate) fn is_shared(start: &[u8], end: &[u8]) -> bool {
    split(start).is_some_and(|prefix| split(end) == Some(prefix))
}

/// The encoded user key at the start of `key`, if any.
pub(crate) fn split(key: &[u8]) -> Option<&[u8]> {
    let mut prefix_bytes = 0;
    for group in key.as_chunks::<GROUP_BYTES>().0 {
        prefix_bytes += GROUP_BYTES;
        match group.last() {
            Some(&MARKER_MORE) => {}
            Some(MARKER_LAST_MIN..) => return key.get(..prefix_bytes),
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: &[u8] = b"abc\0\0\0\0\0\xfa";
    const LONG: &[u8] = b"abcdefgh\xff\0\0\0\0\0\0\0\0\xf7";

    #[test]
    fn the_prefix_is_the_encoded_key_whatever_follows() {
        for encoded in [SHORT, LONG] {
            for suffix in [b"".as_slice(), b"\0", b"12345678", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
                let key = [encoded, suffix].concat();
                assert!(is_encoded_key(&key));
                assert_eq!(of_encoded_key(&key), encoded);
            }
        }
    }

    #[test]
    fn an_unencoded_key_has_no_prefix() {
        for key in [b"".as_slice(), b"abc", b"abcdefgh\xff", b"abcdefgh\x07", b"abcdefgh\xffabc"] {
            assert!(!is_encoded_key(key));
        }
    }

    #[test]
    fn ends_share_a_prefix_only_if_both_begin_with_it() {
        let (low, high) = ([SHORT, b"1"].concat(), [SHORT, b"2"].concat());
        assert!(is_shared(&low, &high));
        assert!(!is_shared(&low, LONG));
        assert!(!is_shared(&low, b""));
        assert!(!is_shared(b"", b""));
    }
}
