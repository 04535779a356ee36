//! What the entry of a collection holds, and the parts of which the keys of elements are made. See the crate's
//! documentation for all of them.

use bytes::Bytes;

use crate::{Damage, Result};

const HEAD: &str = "collection header";

/// The place of a list's first element when it is created: there is as much room before it as behind.
pub const LIST_BEGIN: u64 = 1 << 63;

/// The head of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection {
    /// A timestamp that no other collection under this key ever had.
    pub generation: u64,
    /// The number of its elements.
    pub count: u64,
    /// The place of a list's first element; 0 for all others.
    pub first: u64,
}

impl Collection {
    /// Its payload.
    pub fn encode(self) -> Bytes {
        let Self { generation, count, first } = self;
        let numbers = [generation, count, first];
        let written = if first == 0 { 2 } else { 3 };
        numbers.into_iter().take(written).flat_map(u64::to_be_bytes).collect::<Vec<_>>().into()
    }

    /// The head with this payload.
    ///
    /// # Errors
    /// [`Damage`] if it is none.
    pub fn decode(payload: &[u8]) -> Result<Self> {
        let (numbers, rest) = payload.as_chunks();
        let numbers: Vec<_> = numbers.iter().map(|bytes| u64::from_be_bytes(*bytes)).collect();
        match (&numbers[..], rest) {
            (&[generation, count], []) => Ok(Self { generation, count, first: 0 }),
            (&[generation, count, first], []) if first > 0 => Ok(Self { generation, count, first }),
            _ => Err(Damage::Foreign { what: HEAD }),
        }
    }
}

/// A score as eight bytes that sort as numbers do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score(pub [u8; 8]);

impl Score {
    /// The bytes of a number. Both zeros are the same.
    pub fn new(number: f64) -> Self {
        let bits = (number + 0.0).to_bits();
        Self(if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }.to_be_bytes())
    }

    /// The number.
    pub fn number(self) -> f64 {
        let bits = u64::from_be_bytes(self.0);
        f64::from_bits(if bits >> 63 == 0 { !bits } else { bits & !(1 << 63) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_are_read_as_written_and_nothing_else_is() {
        for first in [0, LIST_BEGIN] {
            let head = Collection { generation: 7, count: 2, first };
            let bytes = head.encode();
            assert_eq!(Collection::decode(&bytes), Ok(head));
            assert!(Collection::decode(&bytes[1..]).is_err());
        }
        assert_eq!(
            Collection { generation: 1, count: 258, first: 0 }.encode(),
            b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x01\x02"[..]
        );
        // A first place of 0 is not written.
        assert!(Collection::decode(&[0; 24]).is_err() && Collection::decode(&[]).is_err());
    }

    #[test]
    fn scores_sort_as_numbers() {
        let numbers =
            [f64::NEG_INFINITY, f64::MIN, -1.5, -1.0, -5e-324, 0.0, 5e-324, 1.0, 1.5, f64::MAX, f64::INFINITY];
        for pair in numbers.windows(2) {
            assert!(Score::new(pair[0]) < Score::new(pair[1]), "{pair:?}");
        }
        numbers.iter().for_each(|number| assert_eq!(Score::new(*number).number(), *number));
        assert_eq!(Score::new(-0.0), Score::new(0.0));
    }
}
