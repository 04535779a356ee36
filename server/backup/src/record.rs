//! One record of a backup, and the checksum of many.
//!
//! ```text
//! 01 put     · key chunk · value chunk · commit_ts varint · start_ts varint
//! 02 delete  · key chunk · commit_ts varint · start_ts varint
//! 03 raw     · key chunk · value chunk
//! 04 raw V2  · key chunk · value chunk · expiry varint
//! ```

use bytes::{Buf, Bytes};
use nokv_percolator::Key;
use prost::encoding::{decode_varint, encode_varint};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// What a record is. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKind {
    /// A transaction wrote the key.
    Put = 1,
    /// A transaction deleted the key.
    Delete = 2,
    /// A pair of the column family `raw`.
    Raw = 3,
    /// A pair of the column family `raw_v2`.
    RawV2 = 4,
}

/// A version of a transactional key, or a raw pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// What it is.
    pub kind: RecordKind,
    /// The user key, not encoded.
    pub key: Bytes,
    /// The value; empty in a deletion.
    pub value: Bytes,
    /// The transaction's start timestamp; 0 in raw records.
    pub start_ts: u64,
    /// The transaction's commit timestamp; 0 in raw records.
    pub commit_ts: u64,
    /// When a raw V2 pair expires, in milliseconds since 1970; 0 for never.
    pub expires_at_ms: u64,
}

impl Record {
    /// A transactional put.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, start_ts: u64, commit_ts: u64) -> Self {
        Self { kind: RecordKind::Put, start_ts, commit_ts, ..Self::raw(key, value) }
    }

    /// A transactional deletion.
    pub fn delete(key: impl Into<Bytes>, start_ts: u64, commit_ts: u64) -> Self {
        Self { kind: RecordKind::Delete, start_ts, commit_ts, ..Self::raw(key, Bytes::new()) }
    }

    /// A raw pair of API V1.
    pub fn raw(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        let (key, value) = (key.into(), value.into());
        Self { kind: RecordKind::Raw, key, value, start_ts: 0, commit_ts: 0, expires_at_ms: 0 }
    }

    /// A raw pair of API V2.
    pub fn raw_v2(key: impl Into<Bytes>, value: impl Into<Bytes>, expires_at_ms: u64) -> Self {
        Self { kind: RecordKind::RawV2, expires_at_ms, ..Self::raw(key, value) }
    }

    /// True for a put or a deletion.
    pub fn is_transactional(&self) -> bool {
        matches!(self.kind, RecordKind::Put | RecordKind::Delete)
    }

    /// The key as it is compared with region bounds.
    pub fn position(&self) -> Bytes {
        if self.kind == RecordKind::Raw { self.key.clone() } else { Key::encode(&self.key).into_encoded() }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        let value = (self.kind != RecordKind::Delete).then_some(&self.value);
        for chunk in [&self.key].into_iter().chain(value) {
            encode_varint(chunk.len() as u64, out);
            out.extend_from_slice(chunk);
        }
        if self.is_transactional() {
            encode_varint(self.commit_ts, out);
            encode_varint(self.start_ts, out);
        } else if self.kind == RecordKind::RawV2 {
            encode_varint(self.expires_at_ms, out);
        }
    }

    /// Takes one record off the front of `input`.
    pub(crate) fn decode(input: &mut Bytes) -> Option<Self> {
        let number = |input: &mut Bytes| decode_varint(input).ok();
        let chunk = |input: &mut Bytes| {
            let bytes = usize::try_from(number(input)?).ok().filter(|&bytes| bytes <= input.len())?;
            Some(input.split_to(bytes))
        };
        let (tag, key) = (input.try_get_u8().ok()?, chunk(input)?);
        let value = if tag == RecordKind::Delete as u8 { Bytes::new() } else { chunk(input)? };
        match tag {
            1 | 2 => {
                let (commit_ts, start_ts) = (number(input)?, number(input)?);
                let kind = if tag == 1 { RecordKind::Put } else { RecordKind::Delete };
                Some(Self { kind, ..Self::put(key, value, start_ts, commit_ts) })
            }
            3 => Some(Self::raw(key, value)),
            4 => Some(Self::raw_v2(key, value, number(input)?)),
            _ => None,
        }
    }
}

/// A checksum of pairs that does not depend on their order, nor on how they are divided among files.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Checksum {
    /// The number of pairs.
    #[prost(uint64, tag = "1")]
    pub pairs: u64,
    /// The bytes of their keys and values.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// The wrapping sum of XXH3-64 of each value, seeded with XXH3-64 of its user key.
    #[prost(fixed64, tag = "3")]
    pub sum: u64,
}

impl Checksum {
    /// Adds a pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let sum = xxh3_64_with_seed(value, xxh3_64(key));
        self.merge(Self { pairs: 1, bytes: (key.len() + value.len()) as u64, sum });
    }

    /// Adds the pairs of `other`.
    pub fn merge(&mut self, other: Self) {
        self.pairs = self.pairs.wrapping_add(other.pairs);
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.sum = self.sum.wrapping_add(other.sum);
    }
}
