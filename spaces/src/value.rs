//! Values of spaces: a head that says what follows and when it ends, and what the user wrote.
//! The payload shares the memory of the bytes that it was decoded from.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::{Damage, Result};

/// Version of the head, in its upper half.
const VERSION: u8 = 0x10;
const ENDS: u8 = 1;
const HAS_MEDIA_TYPE: u8 = 2;
/// The entry is in a two-way space. Sweeps of every release cannot decode it, and so leave it to the replicator.
const KEPT: u8 = 4;
/// The longest head without a media type: what a value may be shorter by than one of a plain key.
pub const HEAD_BYTES_MAX: usize = 10;

const VALUE: &str = "entry value";

/// What an entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Type {
    /// Bytes, as the user wrote them.
    Bytes = 0,
    /// A hash of the Redis protocol; its elements have keys of their own, as those of all that follow.
    Hash = 1,
    /// A set.
    Set = 2,
    /// A sorted set.
    SortedSet = 3,
    /// A list.
    List = 4,
}

/// An entry's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// What it is.
    pub type_: Type,
    /// The moment in milliseconds from which on it is no longer there; `None`: it stays.
    pub ends_at_ms: Option<u64>,
    /// Media type that the gateway was given with it, 1 to 255 bytes long.
    pub media_type: Option<String>,
    /// What the user wrote.
    pub payload: Bytes,
}

impl Value {
    /// Bytes that end at a moment in milliseconds, or never.
    pub fn bytes(payload: Bytes, ends_at_ms: Option<u64>) -> Self {
        Self { type_: Type::Bytes, ends_at_ms, media_type: None, payload }
    }

    /// Its bytes in the key space. A media type is cut off behind 255 bytes, at the end of a character, and an empty
    /// one is none.
    pub fn encode(&self) -> Bytes {
        self.encode_with(0)
    }

    /// Its bytes in a two-way space, which only [`Value::decode_entry`] accepts.
    pub fn encode_kept(&self) -> Bytes {
        self.encode_with(KEPT)
    }

    fn encode_with(&self, more_flags: u8) -> Bytes {
        let text = self.media_type.as_ref().map(|text| &text[..text.floor_char_boundary(usize::from(u8::MAX))]);
        let text = text.filter(|text| !text.is_empty());
        let flags = if self.ends_at_ms.is_some() { ENDS } else { 0 } | if text.is_some() { HAS_MEDIA_TYPE } else { 0 };
        let mut bytes = Vec::with_capacity(HEAD_BYTES_MAX + text.map_or(0, |text| text.len() + 1) + self.payload.len());
        bytes.extend([VERSION | self.type_ as u8, flags | more_flags]);
        bytes.extend(self.ends_at_ms.into_iter().flat_map(u64::to_be_bytes));
        if let Some(text) = text {
            // It was cut off above.
            bytes.push(text.len() as u8);
            bytes.extend(text.as_bytes());
        }
        bytes.extend_from_slice(&self.payload);
        bytes.into()
    }

    /// The value of which these are the bytes.
    ///
    /// # Errors
    /// [`Damage`] if they are no value's, or not one that this version understands.
    pub fn decode(bytes: &Bytes) -> Result<Self> {
        Self::decode_with(bytes, 0)
    }

    /// Like [`Value::decode`], for a reader of spaces that may be two-way.
    ///
    /// # Errors
    /// As [`Value::decode`].
    pub fn decode_entry(bytes: &Bytes) -> Result<Self> {
        Self::decode_with(bytes, KEPT)
    }

    fn decode_with(bytes: &Bytes, more_flags: u8) -> Result<Self> {
        const FOREIGN: Damage = Damage::Foreign { what: VALUE };
        let &[first, flags, ref rest @ ..] = &bytes[..] else { return Err(FOREIGN) };
        let type_ = match first {
            0x10 => Type::Bytes,
            0x11 => Type::Hash,
            0x12 => Type::Set,
            0x13 => Type::SortedSet,
            0x14 => Type::List,
            // Other types, and other versions of the head.
            0x15..=0x2f => return Err(Damage::Newer { what: VALUE, byte: first }),
            _ => return Err(FOREIGN),
        };
        if flags & !(ENDS | HAS_MEDIA_TYPE | more_flags) != 0 {
            return Err(Damage::Newer { what: VALUE, byte: flags });
        }
        let (ends_at_ms, rest) = if flags & ENDS == 0 {
            (None, rest)
        } else {
            let (ms, rest) = rest.split_first_chunk().ok_or(FOREIGN)?;
            (Some(u64::from_be_bytes(*ms)), rest)
        };
        let (media_type, rest) = if flags & HAS_MEDIA_TYPE == 0 {
            (None, rest)
        } else {
            let (length, rest) = rest.split_first().filter(|(length, _)| **length > 0).ok_or(FOREIGN)?;
            let (text, rest) = rest.split_at_checked(usize::from(*length)).ok_or(FOREIGN)?;
            (Some(std::str::from_utf8(text).map_err(|_| FOREIGN)?.to_owned()), rest)
        };
        Ok(Self { type_, ends_at_ms, media_type, payload: bytes.slice(bytes.len() - rest.len()..) })
    }

    /// What whoever reads an entry of bytes at `at` finds: the payload, and the time that it has left, `None` if it
    /// stays.
    ///
    /// # Errors
    /// As [`Value::decode`], and for other types.
    pub fn read(bytes: &Bytes, at: Timestamp) -> Result<Option<(Bytes, Option<Duration>)>> {
        let value = Self::decode_entry(bytes)?;
        if value.type_ != Type::Bytes {
            return Err(Damage::Foreign { what: VALUE });
        }
        let ttl = value.ttl(at);
        Ok((!value.has_expired(at)).then_some((value.payload, ttl)))
    }

    /// True if it is no longer there for whoever reads at `at`.
    pub fn has_expired(&self, at: Timestamp) -> bool {
        self.ends_at_ms.is_some_and(|ends_at_ms| ends_at_ms <= at.physical_ms())
    }

    /// Time that it has left at `at`: zero if it has expired, `None` if it stays.
    pub fn ttl(&self, at: Timestamp) -> Option<Duration> {
        self.ends_at_ms.map(|ends_at_ms| Duration::from_millis(ends_at_ms.saturating_sub(at.physical_ms())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random_value(random: &mut fastrand::Rng) -> Value {
        let types = [Type::Bytes, Type::Hash, Type::Set, Type::SortedSet, Type::List];
        let payload = vec![random.u8(..); random.usize(..40)];
        Value {
            type_: types[random.usize(..types.len())],
            ends_at_ms: random.bool().then(|| random.u64(..)),
            media_type: random.bool().then(|| "text/plain; charset=utf-8"[..random.usize(1..26)].to_owned()),
            payload: payload.into(),
        }
    }

    #[test]
    fn the_bytes_are_those_of_the_specification() {
        let plain = Value::bytes("1".into(), None);
        assert_eq!(plain.encode(), b"\x10\x001".as_slice());
        let ends = Value { media_type: Some("a/b".to_owned()), ..Value::bytes("1".into(), Some(258)) };
        assert_eq!(ends.encode(), b"\x10\x03\0\0\0\0\0\0\x01\x02\x03a/b1".as_slice());
        assert_eq!(Value::bytes(Bytes::new(), Some(u64::MAX)).encode().len(), HEAD_BYTES_MAX);
    }

    #[test]
    fn what_is_encoded_decodes_and_nothing_less_of_its_head() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..2_000 {
            let value = random_value(&mut random);
            let bytes = value.encode();
            assert_eq!(Value::decode(&bytes).as_ref(), Ok(&value));
            let head = bytes.len() - value.payload.len();
            (0..head).for_each(|end| assert!(Value::decode(&bytes.slice(..end)).is_err(), "{end} of {bytes:?}"));
        }
    }

    /// Whatever bytes somebody has put there: an error, or a value that has these bytes and no others.
    #[test]
    fn foreign_bytes_are_refused_or_are_one_value() {
        let mut random = fastrand::Rng::with_seed(8);
        let mut decoded = 0;
        for _ in 0..20_000 {
            let mut bytes = random_value(&mut random).encode().to_vec();
            for _ in 0..random.usize(1..4) {
                let at = random.usize(..bytes.len().min(14));
                bytes[at] = if random.bool() { random.u8(..32) } else { random.u8(..) };
            }
            let bytes = Bytes::from(bytes);
            if let Ok(value) = Value::decode(&bytes) {
                assert_eq!(value.encode(), bytes);
                decoded += 1;
            }
        }
        assert!((1_000..19_000).contains(&decoded), "{decoded} are both");
        for text in ["", "1", "{\"cart\": 3}", "\x7fELF"] {
            let error = Value::decode(&text.into()).unwrap_err();
            assert!(error.to_string().contains("overwrite or delete it"), "{error}");
        }
        let newer = Value::decode(&b"\x10\x04value".to_vec().into()).unwrap_err();
        assert!(newer.to_string().contains("use that version"), "{newer}");
    }

    #[test]
    fn an_entry_ends_at_its_time_and_not_before() {
        let value = Value::bytes("1".into(), Some(1_000));
        let before = Timestamp::compose(999, Timestamp::LOGICAL_MAX);
        assert!(!value.has_expired(before));
        assert_eq!(value.ttl(before), Some(Duration::from_millis(1)));
        for at in [Timestamp::compose(1_000, 0), before.next(), Timestamp::compose(5_000, 0)] {
            assert!(value.has_expired(at));
            assert_eq!(value.ttl(at), Some(Duration::ZERO));
        }
        let read = |at| Value::read(&value.encode(), at).unwrap();
        assert_eq!(read(before), Some(("1".into(), Some(Duration::from_millis(1)))));
        assert_eq!(read(before.next()), None);
        assert!(Value::read(&Value { type_: Type::Set, ..value.clone() }.encode(), before).is_err());
        let stays = Value::bytes("1".into(), None);
        assert!(!stays.has_expired(Timestamp::MAX) && stays.ttl(before).is_none());
    }
}
