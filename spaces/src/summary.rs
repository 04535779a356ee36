//! What sweeps have learned of a space, so that the next one reads only what has changed or expired.
//! A section is a range of keys with two records: a head, and its slices. Each section is true by itself, so any of
//! them may be lost, or overlap another. Bounds are stored without the space's prefix, and cannot lead out of it.

use bytes::{Buf, Bytes};
use nokv_percolator::Timestamp;

use crate::directory::beside;
use crate::{AccountId, Counts, Database, Kind, Lifetime, Space, SpaceId, Type, Value};

/// Beginning of their keys, which no name has.
const SUMMARY: u8 = 0xfc;
const HEAD: u8 = 0;
const SLICES: u8 = 1;
const VERSION: u8 = 1;
/// In place of a length: the end of the space.
const END: u32 = u32::MAX;

/// What a sweep has found in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// When it must be read again although nothing has changed, in milliseconds since 1970.
    pub due_ms: u64,
    /// The cost of reading it: one for each row, and for each KiB of a value.
    pub weight: u64,
    /// Its entries that have not expired.
    pub counts: Counts,
}

impl Default for Tally {
    fn default() -> Self {
        Self { due_ms: u64::MAX, weight: 0, counts: Counts::default() }
    }
}

impl Tally {
    /// Of a row that is no live entry.
    pub fn of_row(value: &[u8]) -> Self {
        Self { weight: 1 + (value.len() >> 10) as u64, ..Self::default() }
    }

    /// Of an entry; `None` if it has expired.
    pub fn of_entry(value: &Bytes, now: Timestamp) -> Option<Self> {
        let (due_ms, ending) = match Lifetime::of(value, now) {
            Lifetime::Expired => return None,
            Lifetime::Until(ms) => (ms, 1),
            Lifetime::Unlimited => (u64::MAX, 0),
        };
        Some(Self { due_ms, counts: Counts { entries: 1, ending }, ..Self::of_row(value) })
    }

    /// Of a row that a sweep need not see: an entry that has not expired, and has no elements.
    pub fn of_omitted(key: &Bytes, value: &Bytes, now: Timestamp) -> Option<Self> {
        let space = Space::containing(key)?;
        if space.kind == Kind::Database {
            Database::of(space.account, space.id).key_of(key)?;
            Value::decode(value).ok().filter(|value| value.type_ == Type::Bytes)?;
        }
        Self::of_entry(value, now)
    }

    /// Adds another range.
    pub fn add(&mut self, other: Self) {
        self.due_ms = self.due_ms.min(other.due_ms);
        self.weight = self.weight.saturating_add(other.weight);
        self.counts.add(other.counts);
    }
}

/// The keys from the end of the previous slice. It is read whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The first key behind it.
    pub end: Bytes,
    /// What it has.
    pub tally: Tally,
}

/// The head of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The cluster's generation. In any other the section is void.
    pub generation: u64,
    /// Its slices account for every commit up to this timestamp.
    pub since: Timestamp,
    /// Its first key.
    pub start: Bytes,
    /// All its slices as one.
    pub whole: Slice,
}

impl Section {
    /// The range of the records of all spaces in a part.
    pub fn all(part: AccountId) -> (Bytes, Bytes) {
        Space::directory(part).prefix_range(&[SUMMARY])
    }

    /// The space to which a key in [`Self::all`] belongs.
    pub fn space_of(key: &Bytes) -> Option<Space> {
        let account = AccountId::of_key(key);
        let key = Space::directory(account).strip(key)?;
        let [kind, id @ ..] = *key.strip_prefix(&[SUMMARY])?.first_chunk::<5>()?;
        Some(Space { account, kind: Kind::from_byte(kind)?, id: SpaceId(u32::from_be_bytes(id)) })
    }

    /// The range of the records of a space.
    pub fn records(space: Space) -> (Bytes, Bytes) {
        Space::directory(space.account).prefix_range(&prefix(space))
    }

    /// The keys of the head and of the slices. With an empty id they enclose all heads.
    pub fn keys(space: Space, id: &[u8]) -> [Bytes; 2] {
        [HEAD, SLICES].map(|tag| beside(space.account, &[&prefix(space)[..], &[tag], id].concat()))
    }

    /// The record of the head.
    pub fn record(&self, space: Space) -> Bytes {
        let mut record = [&[VERSION][..], &self.generation.to_be_bytes(), &self.since.0.to_be_bytes()].concat();
        put_bound(&mut record, space, &self.start);
        put_slice(&mut record, space, &self.whole);
        record.into()
    }

    /// What that record says; `None` if nobody of this version has written it.
    pub fn decode(space: Space, record: &[u8]) -> Option<Self> {
        let mut rest = record.strip_prefix(&[VERSION])?;
        let (generation, since) = (rest.try_get_u64().ok()?, Timestamp(rest.try_get_u64().ok()?));
        let (start, whole) = (take_bound(&mut rest, space)?, take_slice(&mut rest, space)?);
        (rest.is_empty() && start < whole.end).then_some(Self { generation, since, start, whole })
    }

    /// The record of the slices.
    pub fn slices_record(space: Space, slices: &[Slice]) -> Bytes {
        let mut record = vec![VERSION];
        slices.iter().for_each(|slice| put_slice(&mut record, space, slice));
        record.into()
    }

    /// What that record says; `None` unless the slices cover exactly this section.
    pub fn decode_slices(&self, space: Space, record: &[u8]) -> Option<Vec<Slice>> {
        let (mut rest, mut slices) = (record.strip_prefix(&[VERSION])?, Vec::<Slice>::new());
        while !rest.is_empty() {
            let start = slices.last().map_or(&self.start, |last| &last.end);
            let slice = take_slice(&mut rest, space).filter(|slice| slice.end > *start)?;
            slices.push(slice);
        }
        (slices.last()?.end == self.whole.end).then_some(slices)
    }
}

fn prefix(space: Space) -> Vec<u8> {
    [&[SUMMARY, space.kind as u8][..], &space.id.0.to_be_bytes()].concat()
}

fn put_bound(record: &mut Vec<u8>, space: Space, bound: &Bytes) {
    let key = space.strip(bound);
    record.extend(key.as_ref().map_or(END, |key| key.len() as u32).to_be_bytes());
    record.extend_from_slice(&key.unwrap_or_default());
}

fn take_bound(rest: &mut &[u8], space: Space) -> Option<Bytes> {
    match rest.try_get_u32().ok()? {
        END => Some(space.end()),
        length => Some(space.key(rest.split_off(..length as usize)?)),
    }
}

fn put_slice(record: &mut Vec<u8>, space: Space, slice: &Slice) {
    let Tally { due_ms, weight, counts } = slice.tally;
    put_bound(record, space, &slice.end);
    record.extend([due_ms, weight, counts.entries, counts.ending].into_iter().flat_map(u64::to_be_bytes));
}

fn take_slice(rest: &mut &[u8], space: Space) -> Option<Slice> {
    let end = take_bound(rest, space)?;
    let mut number = || rest.try_get_u64().ok();
    let (due_ms, weight) = (number()?, number()?);
    Some(Slice { end, tally: Tally { due_ms, weight, counts: Counts { entries: number()?, ending: number()? } } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Directory, Sweeper};

    #[test]
    fn records_are_read_as_written_and_never_in_part() {
        let space = Database::of(AccountId(3), SpaceId(255)).space();
        let tally = Tally { due_ms: 1, weight: 2, counts: Counts { entries: 4, ending: 3 } };
        let slices = [space.key(b"m"), space.end()].map(|end| Slice { end, tally });
        let section = Section { generation: 5, since: Timestamp(6), start: space.key(b""), whole: slices[1].clone() };
        let (head, record) = (section.record(space), Section::slices_record(space, &slices));
        assert_eq!(Section::decode(space, &head).unwrap(), section);
        assert_eq!(section.decode_slices(space, &record).unwrap(), slices);
        assert!((0..head.len()).all(|end| Section::decode(space, &head[..end]).is_none()));
        assert!((0..record.len()).all(|end| section.decode_slices(space, &record[..end]).is_none()));
        assert_eq!(Section { start: space.key(b"m"), ..section }.decode_slices(space, &record), None);
        assert_eq!(Section::keys(space, b"id").map(|key| Section::space_of(&key)), [Some(space); 2]);
        let (first, behind) = Section::all(AccountId::NONE);
        assert!(Directory::ACCOUNTS.names().1 < first && behind < Sweeper::lease_key());
    }

    #[test]
    fn no_bound_separates_an_entry_from_its_elements() {
        let (database, name) = (Database::new(SpaceId(1)), b"a\0\x01b");
        let (entry, element) = (database.entry(name), database.elements(name, 7));
        for length in 0..=element.len() {
            let key = element.slice(..length);
            assert_eq!(database.bound_from(&key), if key < entry { key } else { database.behind(name) });
        }
        assert_eq!(database.bound_from(&database.behind(name)), database.behind(name));
    }
}
