//! Addressees: the ids of stores, regions and peers, each its own type so that none is passed for another. All three
//! are never 0 in use: protobuf cannot distinguish 0 from absent.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A store: one data directory, served by one node. Never 0.
    StoreId
}
id! {
    /// A region: a range of the key space, replicated by one raft group. Never 0.
    RegionId
}
id! {
    /// A peer: one region's replica on one store. Never 0 and never used twice, not even after removal.
    PeerId
}

impl RegionId {
    /// Assigns the region to one of `shards` shards, so that the shards get about equally many regions.
    ///
    /// The id is hashed, because regions and their replicas draw ids from one sequence. With three replicas, the
    /// regions of a split have every fourth id, so their ids all have the same remainder modulo two or four.
    #[doc(hidden)]
    pub fn shard(self, shards: usize) -> usize {
        /// 2^64 divided by the golden ratio, the multiplier of Fibonacci hashing.
        const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
        let hash = u128::from(self.0.wrapping_mul(MULTIPLIER));
        ((hash * shards as u128) >> u64::BITS) as usize
    }
}

/// The region that holds the state of the placement service. Other regions get their ids from 1 upwards, and
/// `u64::MAX` means "no region" in the reports of stores.
pub const PLACEMENT_REGION: RegionId = RegionId(u64::MAX - 1);

/// A region as logs show it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Logged(pub RegionId);

impl slog::Value for Logged {
    fn serialize(&self, _: &slog::Record<'_>, key: slog::Key, serializer: &mut dyn slog::Serializer) -> slog::Result {
        match self.0 {
            PLACEMENT_REGION => serializer.emit_str(key, "placement"),
            RegionId(id) => serializer.emit_u64(key, id),
        }
    }
}
