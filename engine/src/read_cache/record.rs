//! The parts of `percolator`'s write record format that the read cache depends on. A key ends with its inverted
//! timestamp, and the first byte of a record distinguishes puts and deletions from records that change nothing.

use crate::prefix;

/// First byte of a put.
const HEAD_OF_PUT: u8 = 0x11;
/// The first bytes of write records of kind `Lock` and `Rollback`.
const HEADS_OF_NO_CHANGE: [u8; 2] = [0x13, 0x14];
/// Appended to an encoded key, this suffix gives the first position after all versions of the key.
const BEHIND_VERSIONS: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\0";

/// False for a write record of kind `Lock` or `Rollback`. An unknown kind counts as a change, so that readers do not
/// skip the record.
pub fn is_change(record: &[u8]) -> bool {
    !record.first().is_some_and(|head| HEADS_OF_NO_CHANGE.contains(head))
}

/// True for a put.
pub(crate) fn is_put(record: &[u8]) -> bool {
    record.first() == Some(&HEAD_OF_PUT)
}

/// A record that is written or removed.
#[derive(Debug)]
pub(super) struct Written<'b> {
    pub(super) versioned: &'b [u8],
    pub(super) key: &'b [u8],
    pub(super) ts: u64,
    /// `None` if the record is deleted.
    pub(super) record: Option<&'b [u8]>,
}

impl<'b> Written<'b> {
    /// `None` if `versioned` is too short to be the key of a record.
    pub(super) fn new(versioned: &'b [u8], record: Option<&'b [u8]>) -> Option<Self> {
        let (key, ts) = versioned.split_last_chunk()?;
        Some(Self { versioned, key, ts: !u64::from_be_bytes(*ts), record })
    }
}

/// If `position` is among the versions of a key, returns the first position after them. Otherwise returns `position`.
pub(crate) fn between_keys(position: &[u8]) -> Vec<u8> {
    match prefix::split(position) {
        Some(key) if key != position => [key, BEHIND_VERSIONS].concat().max(position.to_vec()),
        _ => position.to_vec(),
    }
}
