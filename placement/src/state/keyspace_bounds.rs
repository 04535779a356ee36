//! Where the regions of a keyspace begin and end. A key of API V2 is a mode (`r` raw, `x` transactional), the
//! keyspace's id in three bytes, and the user's key. A region holds keys of one keyspace and mode only, so that no
//! client meets the open end of the map, or a neighbour's keys.

use bytes::Bytes;

use super::State;

/// First bytes of raw and of transactional keys.
const MODES: [u8; 2] = *b"rx";
/// The largest id of a keyspace, in three bytes.
pub const KEYSPACE_ID_MAX: u32 = 0x00ff_ffff;
/// End of a group of an encoded key of which four bytes are padding.
const FOUR_PADDED: u8 = 0xff - 4;
/// The key `ff ff ff ff ff ff ff ff`, encoded. Who splits there wants no scan of a client to reach the last region:
/// those of TiKV's client in Rust do not end there (API V1).
const BEHIND_ALL_KEYS: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\0\xf7";

/// The region bounds of a keyspace, in order: its raw keys lie between the first two, its transactional ones between
/// the others. Encoded as all bounds are that transactional clients can read.
pub fn keyspace_bounds(id: u32) -> [Bytes; 4] {
    let [raw, txn] = MODES;
    [bound(raw, id), bound(raw, id + 1), bound(txn, id), bound(txn, id + 1)]
}

/// The first key of a keyspace; behind the last one, that of the next mode.
fn bound(mode: u8, id: u32) -> Bytes {
    let [beyond, high, middle, low] = id.to_be_bytes();
    Bytes::copy_from_slice(&[mode + beyond, high, middle, low, 0, 0, 0, 0, FOUR_PADDED])
}

impl State {
    /// True if the regions beside a bound are not merged: it parts a keyspace from its neighbours, or all keys from the
    /// end of the map.
    pub fn keeps_bound(&self, key: &[u8]) -> bool {
        if key == BEHIND_ALL_KEYS {
            return true;
        }
        let &[mode, high, middle, low, 0, 0, 0, 0, FOUR_PADDED] = key else { return false };
        let begins = u32::from_be_bytes([0, high, middle, low]);
        let stands = |id: u32| self.keyspaces.has_keys(id);
        let ends = if begins == 0 { (mode.wrapping_sub(1), KEYSPACE_ID_MAX) } else { (mode, begins - 1) };
        MODES.contains(&mode) && stands(begins) || MODES.contains(&ends.0) && stands(ends.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_those_of_pd() {
        let hex = |bound: &Bytes| bound.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let of = |id| keyspace_bounds(id).iter().map(hex).collect::<Vec<_>>();
        assert_eq!(of(0), ["7200000000000000fb", "7200000100000000fb", "7800000000000000fb", "7800000100000000fb"]);
        assert_eq!(of(0x01_02_ff)[1], "7201030000000000fb");
        assert_eq!(
            of(KEYSPACE_ID_MAX),
            ["72ffffff00000000fb", "7300000000000000fb", "78ffffff00000000fb", "7900000000000000fb"]
        );
    }

    #[test]
    fn only_bounds_of_keyspaces_that_are_there_part_them() {
        let state = State::default();
        assert!(keyspace_bounds(0).iter().all(|bound| state.keeps_bound(bound)), "the default one always is");
        let [_, _, begin, end] = keyspace_bounds(5);
        assert!(!state.keeps_bound(&begin) && !state.keeps_bound(&end));
        assert!(state.keeps_bound(BEHIND_ALL_KEYS));
        assert!(!state.keeps_bound(b"x\0\0\0") && !state.keeps_bound(b"") && !state.keeps_bound(b"\0"));
    }
}
