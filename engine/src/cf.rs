//! The column families. Each kind of record has its own key space within the store's single engine. The numeric value
//! of a column family is its tag in an encoded write batch, so it is part of the on-disk format.

/// A column family: an independent ordered key space. A write batch is atomic across column families.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Cf {
    /// Large transactional values at (user key, start timestamp).
    Default = 0,
    /// Locks of transactions in progress, at the user key.
    Lock = 1,
    /// Commit and rollback records at (user key, commit timestamp).
    Write = 2,
    /// Non-transactional keys, as the client gave them.
    Raw = 3,
    /// Replication metadata: region state, applied index, Raft log and store identity.
    Raft = 4,
    /// Non-transactional keys of API V2, at the encoded key. Directories of the first format lack this column family.
    RawV2 = 5,
}

impl Cf {
    /// Every column family, in tag order.
    pub const ALL: [Cf; 6] = [Cf::Default, Cf::Lock, Cf::Write, Cf::Raw, Cf::Raft, Cf::RawV2];

    /// The column families that hold a region's user data (all but [`Cf::Raft`]).
    pub const DATA: [Cf; 5] = [Cf::Default, Cf::Lock, Cf::Write, Cf::Raw, Cf::RawV2];

    /// Name of the column family in RocksDB.
    pub const fn name(self) -> &'static str {
        match self {
            Cf::Default => "default",
            Cf::Lock => "lock",
            Cf::Write => "write",
            Cf::Raw => "raw",
            Cf::Raft => "raft",
            Cf::RawV2 => "raw_v2",
        }
    }

    /// The column family with this tag, or `None` if no version of the format has such a tag.
    pub const fn from_tag(tag: u8) -> Option<Cf> {
        match tag {
            0 => Some(Cf::Default),
            1 => Some(Cf::Lock),
            2 => Some(Cf::Write),
            3 => Some(Cf::Raw),
            4 => Some(Cf::Raft),
            5 => Some(Cf::RawV2),
            _ => None,
        }
    }
}
