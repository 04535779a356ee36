//! Indexes of a space: for each indexed value an entry, in the order of the values, that leads to the key. What an
//! index is about stands in the space's record in the directory, which whoever writes to the space has to know.
//!
//! ```text
//! record   01 · space id u32be · 01 · { index }
//! index    id u64be · state · unique · since ms u64be · length u8 · name · length u8 · path
//! entry    space (kind 04, the space's id) · id u64be · value · key   →  01
//!          of a unique index:               · id u64be · value         →  key
//! value    01 null   02 false/true (00, 01)   03 number   04 text, 00 as 00 FF · 00 01
//! ```

use bytes::Bytes;

use crate::space::{Kind, Space};
use crate::{Damage, Result};

const RECORD: &str = "index record";
const FOREIGN: Damage = Damage::Foreign { what: RECORD };

/// Sign bit of a float, and an offset that makes a small difference positive.
const SIGN: u64 = 1 << 63;
const MIDDLE: i128 = 1 << 15;
/// What ends a text: less than what any other byte becomes.
const END_OF_TEXT: [u8; 2] = [0, 1];

/// An index of a space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// Its number: the timestamp of the transaction that made it, or one shortly behind, so that none comes twice.
    /// From cluster version 0.5 on, the highest bit is set too.
    pub id: u64,
    /// Its name, up to 255 bytes.
    pub name: String,
    /// Which part of a value it has, up to 255 bytes.
    pub path: String,
    /// No two keys have the same value.
    pub is_unique: bool,
    /// What is to be done for it.
    pub state: IndexState,
    /// When the record was written that began this state, in milliseconds; 0: the record that says so is the one.
    pub since_ms: u64,
}

/// The life of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum IndexState {
    /// Writers maintain it, and what was there before is being added.
    Filling = 0,
    /// It is whole.
    Ready = 1,
    /// Two keys have one value, which it does not allow: it is not maintained any more.
    Refused = 2,
    /// It is not wanted any more; its entries are to be removed.
    Dropped = 3,
}

/// A value in the order of an index: null, false, true, numbers, texts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexedValue(Vec<u8>);

impl IndexedValue {
    /// Nothing.
    pub fn null() -> Self {
        Self(vec![1])
    }

    /// A truth value.
    pub fn boolean(value: bool) -> Self {
        Self(vec![2, u8::from(value)])
    }

    /// A whole number, of up to 64 bits and a sign.
    pub fn integer(value: i128) -> Self {
        // Beyond 2^53 several have the same float; they are less than 2^15 apart.
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            reason = "the difference must be stored"
        )]
        let (float, difference) = (value as f64, value - value as f64 as i128);
        let [.., high, low] = (difference + MIDDLE).to_be_bytes();
        Self([&[3][..], &ordered(float), &[high, low]].concat())
    }

    /// A number. One without a fraction is the same as the whole number.
    pub fn float(value: f64) -> Self {
        // Both zeros are one number.
        let value = if value == 0.0 { 0.0 } else { value };
        Self([&[3][..], &ordered(value), &[0x80, 0]].concat())
    }

    /// A text, in the order of its bytes.
    pub fn text(value: &str) -> Self {
        let mut bytes = vec![4];
        for byte in value.bytes() {
            bytes.push(byte);
            if byte == 0 {
                bytes.push(0xff);
            }
        }
        bytes.extend(END_OF_TEXT);
        Self(bytes)
    }

    /// What lies before all values of its kind, or is the first of them.
    pub fn first_of_its_kind(&self) -> Self {
        Self(self.0.iter().take(1).copied().collect())
    }

    /// What lies behind all values of its kind: numbers, or texts.
    pub fn behind_its_kind(&self) -> Self {
        Self(self.0.iter().take(1).map(|kind| kind + 1).collect())
    }
}

/// A float's bytes, in the order of the numbers.
fn ordered(value: f64) -> [u8; 8] {
    let bits = value.to_bits();
    (if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes()
}

impl Index {
    /// The bit of [`Self::id`] that is set if the entries hold the nearest double of each number. In other indexes the
    /// doubles are those of `serde_json`, which may miss the nearest one by a few steps.
    #[doc(hidden)]
    pub const EXACT: u64 = 1 << 63;

    fn space(space: Space) -> Space {
        Space { kind: Kind::Index, ..space }
    }

    /// The range of all entries of all indexes of `space`: the first key, and the first one behind.
    pub fn all_entries(space: Space) -> (Bytes, Bytes) {
        Self::space(space).prefix_range(&[])
    }

    /// The range of its entries.
    pub fn entries(&self, space: Space) -> (Bytes, Bytes) {
        Self::space(space).prefix_range(&self.id.to_be_bytes())
    }

    /// The range of the entries of one value.
    pub fn entries_of(&self, space: Space, value: &IndexedValue) -> (Bytes, Bytes) {
        Self::space(space).prefix_range(&[&self.id.to_be_bytes()[..], &value.0].concat())
    }

    /// The entry, key and value, that leads from `value` to `key`.
    pub fn entry(&self, space: Space, value: &IndexedValue, key: &[u8]) -> (Bytes, Bytes) {
        let of_value = [&self.id.to_be_bytes()[..], &value.0].concat();
        if self.is_unique {
            return (Self::space(space).key(&of_value), Bytes::copy_from_slice(key));
        }
        (Self::space(space).key(&[&of_value, key].concat()), Bytes::from_static(&[1]))
    }

    /// The value and the key of an entry in [`Self::entries`].
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(&self, space: Space, entry: &Bytes, value: &Bytes) -> Result<(IndexedValue, Bytes)> {
        let from = space.prefix_bytes() + size_of::<u64>();
        let rest = entry.get(from..).ok_or(FOREIGN)?;
        let length = match rest.first() {
            Some(1) => 1,
            Some(2) => 2,
            Some(3) => 11,
            Some(4) => rest.windows(2).position(|pair| pair == END_OF_TEXT).ok_or(FOREIGN)? + 2,
            _ => return Err(FOREIGN),
        };
        let indexed = IndexedValue(rest.get(..length).ok_or(FOREIGN)?.to_vec());
        Ok((indexed, if self.is_unique { value.clone() } else { entry.slice(from + length..) }))
    }

    /// Adds it to a record.
    pub(crate) fn encode(&self, record: &mut Vec<u8>) {
        record.extend(self.id.to_be_bytes());
        record.extend([self.state as u8, u8::from(self.is_unique)]);
        record.extend(self.since_ms.to_be_bytes());
        for text in [&self.name, &self.path] {
            let length = text.floor_char_boundary(usize::from(u8::MAX));
            record.push(u8::try_from(length).unwrap_or(u8::MAX));
            record.extend(text.bytes().take(length));
        }
    }

    /// Takes one off the beginning of what [`Self::encode`] has written.
    pub(crate) fn take(record: &mut &[u8]) -> Result<Self> {
        let id = u64::from_be_bytes(*record.split_off(..8).and_then(|id| id.first_chunk()).ok_or(FOREIGN)?);
        let &[state, unique] = record.split_off(..2).and_then(|two| two.first_chunk()).ok_or(FOREIGN)?;
        let state = match state {
            0 => IndexState::Filling,
            1 => IndexState::Ready,
            2 => IndexState::Refused,
            3 => IndexState::Dropped,
            byte => return Err(Damage::Newer { what: RECORD, byte }),
        };
        let is_unique = match unique {
            0 | 1 => unique == 1,
            byte => return Err(Damage::Newer { what: RECORD, byte }),
        };
        let since_ms = u64::from_be_bytes(*record.split_off(..8).and_then(|ms| ms.first_chunk()).ok_or(FOREIGN)?);
        let mut text = || {
            let length = usize::from(*record.split_off_first().ok_or(FOREIGN)?);
            let text = record.split_off(..length).and_then(|text| std::str::from_utf8(text).ok());
            text.map(str::to_owned).ok_or(FOREIGN)
        };
        Ok(Self { id, name: text()?, path: text()?, is_unique, state, since_ms })
    }
}

/// The spaces that hold the entries of a space, and those of its indexes.
pub fn parts_of(space: Space) -> [Space; 2] {
    [space, Index::space(space)]
}

#[cfg(test)]
mod tests {
    use nokv_percolator::{Key, ShownKey};

    use super::*;
    use crate::space::{AccountId, SpaceId};

    #[test]
    fn values_lie_in_their_order() {
        let integer = IndexedValue::integer;
        let values = [
            IndexedValue::null(),
            IndexedValue::boolean(false),
            IndexedValue::boolean(true),
            IndexedValue::float(f64::MIN),
            integer(i128::from(i64::MIN)),
            integer(i128::from(i64::MIN) + 1),
            integer(-2),
            IndexedValue::float(-1.5),
            integer(0),
            IndexedValue::float(0.1),
            integer(1),
            integer((1 << 53) + 1),
            integer((1 << 53) + 2),
            integer(i128::from(u64::MAX) - 1),
            integer(i128::from(u64::MAX)),
            IndexedValue::float(1e300),
            IndexedValue::text(""),
            IndexedValue::text("\0"),
            IndexedValue::text("\0a"),
            IndexedValue::text("a"),
            IndexedValue::text("a\0"),
            IndexedValue::text("a\u{1}"),
            IndexedValue::text("ab"),
            IndexedValue::text("ä"),
        ];
        assert!(values.is_sorted_by(|a, b| a < b), "{values:?}");
        assert_eq!(IndexedValue::float(7.0), integer(7));
        assert_eq!(IndexedValue::float(-0.0), integer(0));
        assert_eq!(IndexedValue::float(9_007_199_254_740_992.0), integer(1 << 53));
    }

    #[test]
    fn an_entry_leads_to_its_key_and_lies_in_its_range() {
        let own = Space { account: AccountId(9), ..Space::new(SpaceId(7)) };
        for (space, is_unique) in [(own, false), (own, true), (Space::new(SpaceId(7)), false)] {
            let (name, path) = ("mail".to_owned(), "/mail".to_owned());
            let index = Index { id: 3, name, path, is_unique, state: IndexState::Ready, since_ms: 0 };
            for value in [IndexedValue::null(), IndexedValue::integer(-7), IndexedValue::text("a\0b")] {
                for key in [&b"a"[..], b"\0\x01", b"\xff"] {
                    let (entry, to) = index.entry(space, &value, key);
                    assert_eq!(index.decode(space, &entry, &to).unwrap(), (value.clone(), Bytes::copy_from_slice(key)));
                    for (start, end) in
                        [Index::all_entries(space), index.entries(space), index.entries_of(space, &value)]
                    {
                        assert!(start <= entry && entry < end);
                    }
                    let other = IndexedValue::text("a");
                    let (start, end) = index.entries_of(space, &other);
                    assert!(!(start <= entry && entry < end));
                }
            }
            let mut record = Vec::new();
            index.encode(&mut record);
            for end in 0..record.len() {
                assert!(Index::take(&mut &record[..end]).is_err(), "{end}");
            }
            record.push(9);
            let mut rest = &record[..];
            assert_eq!((Index::take(&mut rest).unwrap(), rest), (index, &[9][..]));
        }
    }

    #[test]
    fn an_entry_is_shown_without_its_value() {
        for account in [AccountId::NONE, AccountId(9)] {
            let space = Space { account, ..Space::new(SpaceId(7)) };
            let (name, path) = (String::new(), String::new());
            let index = Index { id: 3, name, path, is_unique: false, state: IndexState::Ready, since_ms: 0 };
            let (entry, _) = index.entry(space, &IndexedValue::text("secret"), b"key");
            assert_eq!(ShownKey::new(&entry).visible(), &index.entries(space).0[..]);
            for key in [&entry[..], Key::encode(&entry).as_encoded()] {
                let shown = ShownKey::new(key).to_string();
                assert!(shown.ends_with("...") && !shown.contains("se"), "{shown}");
            }
            assert!(ShownKey::new(&space.key(b"a rather long key")).to_string().ends_with("a rather long key"));
        }
    }
}
