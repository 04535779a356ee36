//! The records of a two-way space, which is replicated between two clusters that both accept writes.
//!
//! Programs write only entries. A deletion writes a [`tombstone`], and no sweep removes that or an expired entry: the
//! replicator does, once both clusters have it. The other records are the replicator's. They lie where a bucket has its
//! indexes, which a two-way space cannot have.
//!
//! ```text
//! 00 00              → 01 · id u64be · peer's id u64be · side · name of the merge function
//! 00 01              → 01 · peer's id u64be · compared u64be · resolved u64be · passed u64be · [compares · next key]
//! 00 02 · u64be      → 01 · conflicts u64be
//! 00 03              → 01 · peer's id · history · generation · peer's generation · peer's space · met · counter ·
//!                      began · noticed · (peer's history · received)*, all u64be
//! 01 · [shard] · key → 01 · peer's id u64be · own u64be · seen u64be · written u64be
//! ```

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::space::{Kind, Space};
use crate::value::Value;
use crate::{Damage, Result};

/// Bytes by which the key of a stamp is longer than that of its entry.
pub const KEY_BYTES: usize = 1;

const VERSION: u8 = 1;
const PAIRING: &[u8] = &[0, 0];
const PROGRESS: &[u8] = &[0, 1];
const COUNTS: &[u8] = &[0, 2];
const RECEIPT: &[u8] = &[0, 3];
const STAMPS: &[u8] = &[1];

const RECORD: &str = "two-way replication record";
const FOREIGN: Damage = Damage::Foreign { what: RECORD };

/// The entry that a deletion writes. It has always been expired.
pub fn tombstone() -> Bytes {
    Value::bytes(Bytes::new(), Some(0)).encode_kept()
}

/// One of the two clusters, in the order in which they were named at creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The one that merges, and that wins between equal timestamps.
    First,
    /// The other one.
    Second,
}

impl Side {
    /// Both, in order.
    pub const BOTH: [Self; 2] = [Self::First, Self::Second];

    /// The other one.
    #[must_use]
    pub fn other(self) -> Self {
        *self.of(&[Self::Second, Self::First])
    }

    /// Its element of a pair.
    pub fn of<T>(self, [first, second]: &[T; 2]) -> &T {
        if self == Self::First { first } else { second }
    }

    /// Its element of a pair, to change.
    pub fn of_mut<T>(self, [first, second]: &mut [T; 2]) -> &mut T {
        if self == Self::First { first } else { second }
    }
}

/// The keys of the replicator's records for one space.
#[derive(Clone, Copy, Debug)]
pub struct Records(Space);

impl Records {
    /// Those of `space`.
    pub fn of(space: Space) -> Self {
        Self(Space { kind: Kind::Index, ..space })
    }

    /// The key of the [`Pairing`].
    pub fn pairing_key(self) -> Bytes {
        self.0.key(PAIRING)
    }

    /// The key of the [`Progress`].
    pub fn progress_key(self) -> Bytes {
        self.0.key(PROGRESS)
    }

    /// The key of the [`Receipt`].
    #[doc(hidden)]
    pub fn receipt_key(self) -> Bytes {
        self.0.key(RECEIPT)
    }

    /// The key under which the transaction with `start_ts` counts the conflicts that it settles.
    pub fn count_key(self, start_ts: Timestamp) -> Bytes {
        self.0.key(&[COUNTS, &start_ts.0.to_be_bytes()].concat())
    }

    /// The range of all counts: the first key, and the first one behind.
    pub fn counts(self) -> (Bytes, Bytes) {
        self.0.prefix_range(COUNTS)
    }

    /// The key of the [`Stamp`] of an entry; `key` is the entry's stored key without the prefix of the space.
    pub fn stamp_key(self, key: &[u8]) -> Bytes {
        self.0.key(&[STAMPS, key].concat())
    }

    /// The range of all stamps.
    pub fn stamps(self) -> (Bytes, Bytes) {
        self.0.prefix_range(STAMPS)
    }
}

/// The version vector of an entry that the replicator has written, from the view of the cluster that stores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The last write of this cluster that the entry includes, by this cluster's clock.
    pub own: Timestamp,
    /// The last write of the other cluster that it includes, by that cluster's clock.
    pub seen: Timestamp,
    /// The commit timestamp of the program's write that it is a copy of.
    pub written: Timestamp,
}

impl Stamp {
    /// The record, in a space that is paired with `peer`.
    pub fn encode(self, peer: u64) -> Bytes {
        encode(&[peer, self.own.0, self.seen.0, self.written.0], &[])
    }

    /// What the record says, and the peer whose clock `seen` is of.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(record: &Bytes) -> Result<(Self, u64)> {
        let ([peer, own, seen, written], []) = decode(record)? else { return Err(FOREIGN) };
        Ok((Self { own: Timestamp(own), seen: Timestamp(seen), written: Timestamp(written) }, peer))
    }
}

/// Which space in another cluster this one is replicated with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pairing {
    /// A random number, not 0.
    pub id: u64,
    /// That of the other space.
    pub peer: u64,
    /// Which of the two this is.
    pub side: Side,
    /// The name of the merge function, which is not empty; `None` for last write wins.
    pub merge: Option<String>,
}

impl Pairing {
    /// The peer of a space whose creation is not finished.
    pub const NO_PEER: u64 = 0;

    /// The record.
    pub fn encode(&self) -> Bytes {
        encode(&[self.id, self.peer], &[&[self.side as u8], self.merge.as_deref().unwrap_or("").as_bytes()].concat())
    }

    /// What the record says.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(record: &Bytes) -> Result<Self> {
        let ([id, peer], [side, merge @ ..]) = decode(record)? else { return Err(FOREIGN) };
        let side = *Side::BOTH.get(usize::from(*side)).ok_or(FOREIGN)?;
        let merge = std::str::from_utf8(merge).map_err(|_| FOREIGN)?;
        Ok(Self { id, peer, side, merge: (!merge.is_empty()).then(|| merge.to_owned()) })
    }
}

/// How far the writes of this cluster have been replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The peer that has received them.
    pub peer: u64,
    /// When the last comparison of all keys was ordered. It voids every position from before.
    pub compared: Timestamp,
    /// The position in the change feed.
    pub resolved: Timestamp,
    /// When a pass last read a page.
    pub passed: Timestamp,
    /// The pass that is under way.
    pub pass: Option<Pass>,
}

/// A pass over all entries of the space in one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    /// True if it compares every key with the other cluster; false if it looks only for entries to remove.
    pub compares: bool,
    /// The next stored key, without the prefix of the space.
    pub next: Bytes,
}

impl Progress {
    /// True if writes from before the position may be missing in the other cluster.
    pub fn is_comparing(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.compares)
    }

    /// The record.
    pub fn encode(&self) -> Bytes {
        let pass = self.pass.as_ref().map(|pass| [&[u8::from(pass.compares)], &pass.next[..]].concat());
        encode(&[self.peer, self.compared.0, self.resolved.0, self.passed.0], &pass.unwrap_or_default())
    }

    /// What the record says.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(record: &Bytes) -> Result<Self> {
        let ([peer, compared, resolved, passed], rest) = decode(record)?;
        let pass = match rest {
            [] => None,
            [compares @ (0 | 1), next @ ..] => Some(Pass { compares: *compares == 1, next: record.slice_ref(next) }),
            [byte, ..] => return Err(Damage::Newer { what: RECORD, byte: *byte }),
        };
        let [compared, resolved, passed] = [compared, resolved, passed].map(Timestamp);
        Ok(Self { peer, compared, resolved, passed, pass })
    }
}

/// Which writes of the other cluster have reached this one. Stored from cluster version 0.4.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The peer that has sent them.
    pub peer: u64,
    /// The history of this cluster. In a restored copy, it shows where the data is from.
    pub history: u64,
    /// The generation of this cluster. In another one, some of them may be lost.
    pub generation: u64,
    /// The generation of the peer.
    pub peer_generation: u64,
    /// The id of the peer's space.
    pub peer_space: u64,
    /// A timestamp of the peer, at which it had all that this cluster's [`Progress`] covers.
    pub met: Timestamp,
    /// The counter in the peer's lineage at that time.
    pub counter: u64,
    /// Set after the peer has gone back, until its keys are compared: the first timestamp of its new history, and the
    /// timestamp of this cluster at which that was noticed.
    pub rewind: Option<(Timestamp, Timestamp)>,
    /// The highest timestamp that had arrived when the receipt was voided.
    pub forgotten: Timestamp,
    /// Until the peer's keys are compared: if this cluster lacks an entry of the peer up to this timestamp, it is
    /// unknown whether it has deleted or lost it.
    pub doubted: Timestamp,
    /// Histories of the peer, the current one last, each with the timestamp up to which its writes have arrived.
    pub histories: Vec<(u64, Timestamp)>,
}

impl Receipt {
    /// The timestamp up to which the writes of the peer's current history have arrived.
    pub fn received(&self) -> Timestamp {
        self.histories.last().map_or(Timestamp::ZERO, |(_, received)| *received)
    }

    /// The same for any history that it lists.
    pub fn received_in(&self, history: u64) -> Option<Timestamp> {
        self.histories.iter().find(|(id, _)| *id == history).map(|(_, received)| *received)
    }

    /// No write of the peer above this timestamp was ever covered, in any history.
    pub fn ever_received(&self) -> Timestamp {
        self.histories.iter().map(|(_, received)| *received).fold(self.forgotten, Timestamp::max)
    }

    /// The receipt of a cluster that may have lost any key.
    #[must_use]
    pub fn voided(mut self) -> Self {
        self.forgotten = self.ever_received();
        if self.rewind.is_some() {
            self.doubted = self.doubted.max(self.received());
        }
        self.histories.iter_mut().for_each(|(_, received)| *received = Timestamp::ZERO);
        self
    }

    /// The record.
    pub fn encode(&self) -> Bytes {
        let (began, noticed) = self.rewind.unwrap_or_default();
        let Self { peer, history, generation, peer_generation, peer_space, met, counter, .. } = *self;
        let mut numbers =
            vec![peer, history, generation, peer_generation, peer_space, met.0, counter, began.0, noticed.0];
        numbers.extend([self.forgotten.0, self.doubted.0]);
        numbers.extend(self.histories.iter().flat_map(|(id, received)| [*id, received.0]));
        encode(&numbers, &[])
    }

    /// What the record says.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(record: &Bytes) -> Result<Self> {
        let ([peer, history, generation, peer_generation, peer_space, met, counter, began, noticed], rest) =
            decode(record)?;
        let (numbers, []) = rest.as_chunks::<8>() else { return Err(FOREIGN) };
        let ([bounds, pairs @ ..], []) = numbers.as_chunks::<2>() else { return Err(FOREIGN) };
        let [forgotten, doubted] = bounds.map(u64::from_be_bytes).map(Timestamp);
        let pairs = pairs.iter().map(|pair| pair.map(u64::from_be_bytes));
        let histories = pairs.map(|[id, received]| (id, Timestamp(received))).collect();
        let rewind = ((began, noticed) != (0, 0)).then_some((Timestamp(began), Timestamp(noticed)));
        let met = Timestamp(met);
        Ok(Self {
            peer,
            history,
            generation,
            peer_generation,
            peer_space,
            met,
            counter,
            rewind,
            forgotten,
            doubted,
            histories,
        })
    }
}

/// The record of a number of conflicts.
pub fn encode_count(conflicts: u64) -> Bytes {
    encode(&[conflicts], &[])
}

/// The number in such a record.
///
/// # Errors
/// [`Damage`].
pub fn decode_count(record: &Bytes) -> Result<u64> {
    let ([conflicts], []) = decode(record)? else { return Err(FOREIGN) };
    Ok(conflicts)
}

fn encode(numbers: &[u64], rest: &[u8]) -> Bytes {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    [VERSION].into_iter().chain(numbers).chain(rest.iter().copied()).collect()
}

fn decode<const N: usize>(record: &[u8]) -> Result<([u64; N], &[u8])> {
    let mut rest = match record.split_first() {
        Some((&VERSION, rest)) => rest,
        None | Some((0, _)) => return Err(FOREIGN),
        Some((version, _)) => return Err(Damage::Newer { what: RECORD, byte: *version }),
    };
    let mut numbers = [0; N];
    for number in &mut numbers {
        let (bytes, behind) = rest.split_first_chunk().ok_or(FOREIGN)?;
        (*number, rest) = (u64::from_be_bytes(*bytes), behind);
    }
    Ok((numbers, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Lifetime, SpaceId};

    fn numbers(numbers: &[u8], rest: &[u8]) -> Bytes {
        let numbers = numbers.iter().flat_map(|number| [0, 0, 0, 0, 0, 0, 0, *number]);
        [1].into_iter().chain(numbers).chain(rest.iter().copied()).collect()
    }

    #[test]
    fn the_stored_forms_never_change() {
        let stamp = Stamp { own: Timestamp(7), seen: Timestamp(8), written: Timestamp(9) };
        assert_eq!((stamp.encode(6), Stamp::decode(&stamp.encode(6))), (numbers(&[6, 7, 8, 9], b""), Ok((stamp, 6))));
        let pairing = Pairing { id: 7, peer: 8, side: Side::Second, merge: Some("max".to_owned()) };
        assert_eq!(pairing.encode(), numbers(&[7, 8], b"\x01max"));
        assert_eq!(Pairing::decode(&pairing.encode()), Ok(pairing));
        for (pass, rest) in [(None, &b""[..]), (Some(Pass { compares: true, next: "k".into() }), b"\x01k")] {
            let progress =
                Progress { peer: 6, compared: Timestamp(7), resolved: Timestamp(8), passed: Timestamp(9), pass };
            assert_eq!(progress.encode(), numbers(&[6, 7, 8, 9], rest));
            assert_eq!(Progress::decode(&progress.encode()), Ok(progress));
        }
        let (met, rewind, histories) = (Timestamp(6), Some((Timestamp(8), Timestamp(9))), vec![(12, Timestamp(13))]);
        let [forgotten, doubted] = [10, 11].map(Timestamp);
        let [peer, history, generation, peer_generation, peer_space, counter] = [1, 2, 3, 4, 5, 7];
        let receipt = Receipt {
            peer,
            history,
            generation,
            peer_generation,
            peer_space,
            met,
            counter,
            rewind,
            forgotten,
            doubted,
            histories,
        };
        assert_eq!(receipt.encode(), numbers(&Vec::from_iter(1..=13), b""));
        assert_eq!(Receipt::decode(&receipt.encode()), Ok(receipt));
        assert_eq!((encode_count(7), decode_count(&encode_count(7))), (numbers(&[7], b""), Ok(7)));
        assert_eq!(tombstone(), b"\x10\x05\0\0\0\0\0\0\0\0"[..]);
        let (space, records) = (Space::new(SpaceId(7)), Records::of(Space::new(SpaceId(7))));
        assert_eq!(records.stamp_key(b"k"), b"\xffNK\x04\0\0\0\x07\x01k"[..]);
        assert_eq!(records.stamp_key(b"k").len(), space.key(b"k").len() + KEY_BYTES);
    }

    #[test]
    fn short_long_and_newer_records_are_refused() {
        let stamp = Stamp::default().encode(6);
        assert!((0..stamp.len()).all(|end| Stamp::decode(&stamp.slice(..end)) == Err(FOREIGN)));
        assert_eq!(Stamp::decode(&numbers(&[1, 2, 3, 4], b"x")), Err(FOREIGN));
        assert_eq!(Pairing::decode(&numbers(&[1, 2], b"\x02")), Err(FOREIGN));
        assert_eq!(Receipt::decode(&numbers(&[1; 10], b"")), Err(FOREIGN));
        assert!(matches!(decode_count(&b"\x02"[..].into()), Err(Damage::Newer { byte: 2, .. })));
    }

    #[test]
    fn readers_pass_over_tombstones_and_expired_entries_and_sweeps_keep_them() {
        let now = Timestamp::compose(1_000, 0);
        let entry = |ends_at_ms| Value::bytes("a".into(), ends_at_ms).encode_kept();
        for dead in [tombstone(), entry(Some(1_000))] {
            assert_eq!((Value::read(&dead, now), Lifetime::of(&dead, now)), (Ok(None), Lifetime::Unlimited));
        }
        assert_eq!(Value::read(&tombstone(), Timestamp::ZERO), Ok(None));
        assert_eq!(Value::read(&entry(None), now), Ok(Some(("a".into(), None))));
    }
}
