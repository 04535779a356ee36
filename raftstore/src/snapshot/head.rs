//! The head of a snapshot, in the message that describes it: version byte, safe point as little-endian u64, then the
//! region as protobuf. It stands in the `data` of raft's `Snapshot`.
//!
//! Version 2 is for regions that keep raw keys of API V2 encoded. Programs from before that refuse it, so they never
//! get a replica whose raw keys they would look for in the wrong place.
//!
//! If the region has a history number, `03` and its [`MarksRecord`] with their length come first.

use bytes::{Buf, BufMut, Bytes};
use nokv_proto::metapb::Region;
use prost::Message as _;
use raft::eraftpb::Snapshot;

use crate::marks::{MarksRecord, get_part, put_part};

const VERSION: u8 = 1;
const VERSION_OF_ENCODED_RAW_KEYS: u8 = 2;
const MARKS_FIRST: u8 = 3;

/// Region and safe point of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotHead {
    /// The region as of the snapshot.
    pub region: Region,
    /// The sender's safe point: below it, the snapshot's data may be missing.
    pub safe_point: u64,
}

impl SnapshotHead {
    /// The head in `snapshot`; `None` if it is not one of ours.
    pub fn of(snapshot: &Snapshot) -> Option<Self> {
        let head = Self::decode(split_marks(&snapshot.data)?.1)?;
        (head.region.id != 0 && snapshot.get_metadata().index != 0).then_some(head)
    }

    /// Its bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(9 + self.region.encoded_len());
        out.put_u8(version_for(&self.region));
        out.put_u64_le(self.safe_point);
        self.region.encode(&mut out).expect("a Vec grows as needed");
        out.into()
    }

    /// The marks in the head of `snapshot`; `None` if they cannot be read.
    pub(crate) fn marks_of(snapshot: &Snapshot) -> Option<MarksRecord> {
        Some(split_marks(&snapshot.data)?.0)
    }

    /// Its bytes, for a region with these marks.
    pub(crate) fn encode_with(&self, marks: &MarksRecord) -> Bytes {
        if *marks == MarksRecord::default() {
            return self.encode();
        }
        let mut out = vec![MARKS_FIRST];
        put_part(&mut out, &marks.encode());
        out.put(self.encode());
        out.into()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let version = bytes.try_get_u8().ok()?;
        let safe_point = bytes.try_get_u64_le().ok()?;
        let region = Region::decode(bytes).ok()?;
        (version == version_for(&region)).then_some(Self { safe_point, region })
    }
}

fn split_marks(data: &[u8]) -> Option<(MarksRecord, &[u8])> {
    let Some(mut rest) = data.strip_prefix(&[MARKS_FIRST]) else { return Some((MarksRecord::default(), data)) };
    Some((MarksRecord::decode(get_part(&mut rest)?)?, rest))
}

fn version_for(region: &Region) -> u8 {
    if region.encodes_raw_v2 { VERSION_OF_ENCODED_RAW_KEYS } else { VERSION }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_comes_back_as_it_was_and_nothing_else_is_one() {
        let head = SnapshotHead { region: Region { id: 7, ..Region::default() }, safe_point: 99 };
        let mut snapshot = Snapshot { data: head.encode(), ..Snapshot::default() };
        assert_eq!(SnapshotHead::of(&snapshot), None, "raft's snapshots have an index");
        snapshot.mut_metadata().index = 5;
        assert_eq!(SnapshotHead::of(&snapshot), Some(head.clone()));
        snapshot.data = head.region.encode_to_vec().into();
        assert_eq!(SnapshotHead::of(&snapshot), None);
        assert_eq!(head.encode().first(), Some(&1), "as older programs know it");
        let encoding = SnapshotHead { region: Region { encodes_raw_v2: true, ..head.region }, ..head };
        snapshot.data = encoding.encode();
        assert_eq!((snapshot.data.first(), SnapshotHead::of(&snapshot)), (Some(&2), Some(encoding)));
    }
}
