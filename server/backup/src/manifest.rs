//! The manifest: all that a backup consists of. Its payload is protobuf.
//! Ranges are in the space of region bounds; an empty end is the end of the key space.

use nokv_proto::accesspb::AccessTable;
use nokv_proto::keyspacepb::KeyspaceMeta;
use prost::Message;

use crate::{Error, FileInfo, Result};

/// A complete backup.
#[derive(Clone, PartialEq, Message)]
pub struct Manifest {
    /// The timestamp of its content, and its id.
    #[prost(uint64, tag = "1")]
    pub timestamp: u64,
    /// The backup since which it has the changes; 0 in a full backup.
    #[prost(uint64, tag = "2")]
    pub parent: u64,
    /// The cluster that it was taken from.
    #[prost(uint64, tag = "3")]
    pub cluster_id: u64,
    /// True if the schedule made it, and may delete it.
    #[prost(bool, tag = "4")]
    pub scheduled: bool,
    /// Its ranges, in order.
    #[prost(message, repeated, tag = "5")]
    pub parts: Vec<Part>,
    /// What placement knew.
    #[prost(message, required, tag = "6")]
    pub cluster: ClusterMetadata,
    /// True if it was made after a range deletion, without a schedule, and may expire.
    #[prost(bool, tag = "7")]
    pub automatic: bool,
}

/// Further fields of a manifest, which release 0.3 ignores. A plan has the first of them.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Extension {
    /// Raw keys are compared by their digests. Otherwise only a full backup has any.
    #[prost(bool, tag = "15")]
    pub compares_raw: bool,
    /// The generation of the cluster's lineage.
    #[prost(uint64, tag = "16")]
    pub generation: u64,
    /// The cluster from whose backup this cluster was restored, or 0.
    #[prost(uint64, tag = "17")]
    pub restored_cluster: u64,
    /// The first timestamp after that restore.
    #[prost(uint64, tag = "18")]
    pub restored_at: u64,
}

impl Extension {
    /// The payload of a plan or a manifest.
    pub(crate) fn after(self, message: &impl Message) -> Vec<u8> {
        [message.encode_to_vec(), self.encode_to_vec()].concat()
    }
}

/// One key range of a backup, read from one view.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Part {
    /// Its start. A raw key may be a bound, so it need not be an encoded key.
    #[prost(bytes = "vec", tag = "1")]
    pub start: Vec<u8>,
    /// Its end, exclusive.
    #[prost(bytes = "vec", tag = "2")]
    pub end: Vec<u8>,
    /// The history number of its region.
    #[prost(uint64, tag = "3")]
    pub history: u64,
    /// True if it has all transactional keys of the range, so that those of earlier backups do not apply.
    #[prost(bool, tag = "4")]
    pub replaces: bool,
    /// Its records, if it has any.
    #[prost(message, optional, tag = "5")]
    pub file: Option<FileInfo>,
}

/// What a cluster holds besides keys.
#[derive(Clone, PartialEq, Message)]
pub struct ClusterMetadata {
    /// Keyspaces, with their ids.
    #[prost(message, repeated, tag = "1")]
    pub keyspaces: Vec<KeyspaceMeta>,
    /// Users, roles and tokens, unless they were left out.
    #[prost(message, optional, tag = "2")]
    pub access: Option<AccessTable>,
    /// True if access control was enabled.
    #[prost(bool, tag = "3")]
    pub access_enabled: bool,
    /// True if raw keys of API V2 have a column family of their own.
    #[prost(bool, tag = "4")]
    pub encodes_raw_v2: bool,
}

/// True if `key` lies before the end of a range.
pub fn is_before_end(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

/// The range that two ranges share.
pub fn overlap<'a>(one: (&'a [u8], &'a [u8]), other: (&'a [u8], &'a [u8])) -> Option<(&'a [u8], &'a [u8])> {
    let start = one.0.max(other.0);
    let end = if !one.1.is_empty() && is_before_end(one.1, other.1) { one.1 } else { other.1 };
    is_before_end(start, end).then_some((start, end))
}

/// The ranges that `parts` do not cover. They must be in order and must not overlap.
pub fn gaps<'a>(parts: impl IntoIterator<Item = &'a Part>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut gaps, mut next) = (Vec::new(), Some(&[][..]));
    for part in parts {
        gaps.extend(next.filter(|&next| next < &part.start[..]).map(|next| (next.to_vec(), part.start.clone())));
        next = Some(&part.end[..]).filter(|end| !end.is_empty());
    }
    gaps.extend(next.map(|next| (next.to_vec(), Vec::new())));
    gaps
}

impl Part {
    /// Its start and end.
    pub fn range(&self) -> (&[u8], &[u8]) {
        (&self.start, &self.end)
    }
}

impl Manifest {
    /// Stands for any backup at `timestamp` that has overlapped nothing.
    pub(crate) fn empty(cluster_id: u64, timestamp: u64) -> Self {
        Self { timestamp, cluster_id, parts: vec![Part::default()], ..Self::default() }
    }

    /// Decodes and checks the payload of the file `name`.
    pub fn from_payload(name: &str, payload: &[u8]) -> Result<Self> {
        let manifest = Self::decode(payload).map_err(|_| Error::damaged(name, "invalid manifest"))?;
        manifest.check(name).map(|()| manifest)
    }

    /// Checks that the parts cover the key space exactly once, and that the parent is older.
    pub(crate) fn check(&self, name: &str) -> Result<()> {
        let mut next = Some(&[][..]);
        let is_tiled = self.parts.iter().all(|part| {
            let fits = next == Some(&part.start[..]) && is_before_end(&part.start, &part.end);
            next = Some(&part.end[..]).filter(|end| !end.is_empty());
            fits
        });
        if !is_tiled || next.is_some() {
            return Err(Error::damaged(name, "its ranges do not cover the key space exactly once"));
        }
        if self.parent >= self.timestamp || (self.parent == 0 && self.parts.iter().any(|part| !part.replaces)) {
            return Err(Error::damaged(name, "invalid parent"));
        }
        Ok(())
    }

    /// Its timestamp, or that of the last range deletion or restore that it overlapped. Those remove old versions too,
    /// so it is no base for an earlier moment.
    #[doc(hidden)]
    pub fn consistent_from(&self) -> u64 {
        // History numbers are timestamps.
        self.parts.iter().fold(self.timestamp, |from, part| from.max(part.history))
    }

    /// Its data files.
    pub fn files(&self) -> impl Iterator<Item = &FileInfo> {
        self.parts.iter().filter_map(|part| part.file.as_ref())
    }

    /// The parts that overlap `range`.
    pub fn parts_in<'a>(&'a self, range: (&'a [u8], &'a [u8])) -> impl Iterator<Item = &'a Part> {
        let first = self.parts.partition_point(|part| !is_before_end(range.0, &part.end));
        self.parts.iter().skip(first).take_while(move |part| is_before_end(&part.start, range.1))
    }
}
