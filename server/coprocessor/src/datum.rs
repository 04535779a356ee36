//! An SQL value, and its two encodings: a tag and a body that is either compact or ordered like the values.
//! Keys use the ordered one, results the compact one; a reader accepts both.

use std::borrow::Cow;
use std::cmp::Ordering;

use prost::encoding::{decode_varint, encode_varint};

const NULL: u8 = 0;
const ORDERED_BYTES: u8 = 1;
const COMPACT_BYTES: u8 = 2;
const ORDERED_INT: u8 = 3;
const ORDERED_UINT: u8 = 4;
const REAL: u8 = 5;
const COMPACT_INT: u8 = 8;
const COMPACT_UINT: u8 = 9;

const SIGN: u64 = 1 << 63;
/// Ordered bytes come in groups of this many, each followed by 255 less the zeros that pad it.
const GROUP: usize = 8;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A signed integer.
    Int,
    /// An unsigned integer.
    Uint,
    /// A double.
    Real,
    /// A string, compared as bytes.
    Bytes,
}

impl Kind {
    pub(crate) fn is_integer(self) -> bool {
        matches!(self, Kind::Int | Kind::Uint)
    }
}

/// A value. A real is never NaN.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Datum<'a> {
    Null,
    Int(i64),
    Uint(u64),
    Real(f64),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Datum<'a> {
    pub fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    pub fn integer(&self) -> Option<i128> {
        match *self {
            Datum::Int(value) => Some(value.into()),
            Datum::Uint(value) => Some(value.into()),
            _ => None,
        }
    }

    /// The bytes of a string; empty for other values.
    pub fn bytes(&self) -> &[u8] {
        if let Datum::Bytes(bytes) = self { bytes } else { &[] }
    }

    pub fn borrowed(&self) -> Datum<'_> {
        match self {
            Datum::Bytes(bytes) => Datum::Bytes(Cow::Borrowed(bytes)),
            other => other.clone(),
        }
    }

    pub fn into_owned(self) -> Datum<'static> {
        match self {
            Datum::Null => Datum::Null,
            Datum::Int(value) => Datum::Int(value),
            Datum::Uint(value) => Datum::Uint(value),
            Datum::Real(value) => Datum::Real(value),
            Datum::Bytes(bytes) => Datum::Bytes(Cow::Owned(bytes.into_owned())),
        }
    }

    /// Compares two integers, two reals or two strings; `None` if one is NULL.
    pub fn compare(&self, other: &Datum<'_>) -> Option<Ordering> {
        match (self, other) {
            (Datum::Real(left), Datum::Real(right)) => left.partial_cmp(right),
            (Datum::Bytes(left), Datum::Bytes(right)) => Some(left.as_ref().cmp(right.as_ref())),
            _ => Some(self.integer()?.cmp(&other.integer()?)),
        }
    }

    pub fn put_compact(&self, out: &mut Vec<u8>) {
        match self {
            Datum::Int(value) => put_varint(COMPACT_INT, zigzag(*value), out),
            Datum::Uint(value) => put_varint(COMPACT_UINT, *value, out),
            Datum::Bytes(bytes) => {
                put_varint(COMPACT_BYTES, zigzag(bytes.len() as i64), out);
                out.extend_from_slice(bytes);
            }
            Datum::Null | Datum::Real(_) => self.put_ordered(out),
        }
    }

    /// No ordered encoding is a prefix of another, so they can be joined, and inverted for a descending order.
    pub fn put_ordered(&self, out: &mut Vec<u8>) {
        let (tag, body) = match self {
            Datum::Null => return out.push(NULL),
            Datum::Bytes(bytes) => return put_groups(bytes, out),
            Datum::Int(value) => (ORDERED_INT, encode_int(*value)),
            Datum::Uint(value) => (ORDERED_UINT, value.to_be_bytes()),
            Datum::Real(value) => (REAL, encode_real(*value)),
        };
        out.push(tag);
        out.extend_from_slice(&body);
    }

    /// Takes a datum of either encoding from the front of `input`.
    pub fn take(input: &mut &'a [u8]) -> Option<Datum<'a>> {
        Some(match *input.split_off_first()? {
            NULL => Datum::Null,
            ORDERED_BYTES => Datum::Bytes(Cow::Owned(take_groups(input)?)),
            COMPACT_BYTES => {
                let length = usize::try_from(unzigzag(decode_varint(input).ok()?)).ok()?;
                Datum::Bytes(Cow::Borrowed(input.split_off(..length)?))
            }
            ORDERED_INT => Datum::Int(decode_int(input.split_off(..8)?)?),
            ORDERED_UINT => Datum::Uint(decode_uint(input.split_off(..8)?)?),
            REAL => Datum::Real(decode_real(input.split_off(..8)?)?),
            COMPACT_INT => Datum::Int(unzigzag(decode_varint(input).ok()?)),
            COMPACT_UINT => Datum::Uint(decode_varint(input).ok()?),
            _ => return None,
        })
    }
}

/// Takes the bytes of an ordered datum from the front of `input`, without decoding it.
pub(crate) fn take_ordered<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match input.split_first()? {
        (&NULL, _) => 0,
        (&(ORDERED_INT | ORDERED_UINT | REAL), _) => 8,
        (&ORDERED_BYTES, groups) => {
            (1 + groups.iter().skip(GROUP).step_by(GROUP + 1).position(|&marker| marker != u8::MAX)?) * (GROUP + 1)
        }
        _ => return None,
    };
    input.split_off(..1 + length)
}

pub(crate) fn encode_int(value: i64) -> [u8; 8] {
    (value as u64 ^ SIGN).to_be_bytes()
}

pub(crate) fn encode_real(value: f64) -> [u8; 8] {
    if value >= 0.0 { value.to_bits() | SIGN } else { !value.to_bits() }.to_be_bytes()
}

pub(crate) fn decode_uint(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

pub(crate) fn decode_int(bytes: &[u8]) -> Option<i64> {
    decode_uint(bytes).map(|bits| (bits ^ SIGN) as i64)
}

pub(crate) fn decode_real(bytes: &[u8]) -> Option<f64> {
    let bits = decode_uint(bytes)?;
    Some(f64::from_bits(if bits & SIGN != 0 { bits ^ SIGN } else { !bits })).filter(|value| !value.is_nan())
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

fn put_varint(tag: u8, value: u64, out: &mut Vec<u8>) {
    out.push(tag);
    encode_varint(value, out);
}

fn put_groups(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(ORDERED_BYTES);
    let (groups, rest) = bytes.as_chunks::<GROUP>();
    for group in groups {
        out.extend_from_slice(group);
        out.push(u8::MAX);
    }
    let padding = GROUP - rest.len();
    out.extend_from_slice(rest);
    out.resize(out.len() + padding, 0);
    out.push(u8::MAX - padding as u8);
}

fn take_groups(input: &mut &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let (marker, group) = input.split_off(..=GROUP)?.split_last()?;
        let (data, padding) = group.split_at_checked(GROUP.checked_sub(usize::from(u8::MAX - marker))?)?;
        bytes.extend_from_slice(data);
        if !padding.is_empty() {
            return padding.iter().all(|&byte| byte == 0).then_some(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(datum: &Datum<'_>, put: fn(&Datum<'_>, &mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::new();
        put(datum, &mut out);
        out
    }

    #[test]
    fn the_encodings_are_the_protocols() {
        let text = Datum::Bytes(b"abcdefgh".into());
        let cases: [(Datum<'_>, &[u8], &[u8]); 6] = [
            (Datum::Null, b"\0", b"\0"),
            (Datum::Int(-2), b"\x08\x03", b"\x03\x7f\xff\xff\xff\xff\xff\xff\xfe"),
            (Datum::Uint(300), b"\x09\xac\x02", b"\x04\0\0\0\0\0\0\x01\x2c"),
            (Datum::Real(2.0), b"\x05\xc0\0\0\0\0\0\0\0", b"\x05\xc0\0\0\0\0\0\0\0"),
            (Datum::Real(-2.0), b"\x05\x3f\xff\xff\xff\xff\xff\xff\xff", b"\x05\x3f\xff\xff\xff\xff\xff\xff\xff"),
            (text, b"\x02\x10abcdefgh", b"\x01abcdefgh\xff\0\0\0\0\0\0\0\0\xf7"),
        ];
        for (datum, compact, ordered) in cases {
            assert_eq!(encoded(&datum, |datum, out| datum.put_compact(out)), compact);
            assert_eq!(encoded(&datum, |datum, out| datum.put_ordered(out)), ordered);
            assert_eq!(take_ordered(&mut &[ordered, b"rest"].concat()[..]), Some(ordered));
            for bytes in [compact, ordered] {
                assert_eq!(Datum::take(&mut &bytes[..]).as_ref(), Some(&datum));
                assert!((0..bytes.len()).all(|cut| Datum::take(&mut &bytes[..cut]).is_none()), "{datum:?}");
            }
        }
    }

    #[test]
    fn bad_padding_and_nan_are_refused() {
        for bytes in [&b"\x01a\0\0\0\0\0\0x\xf8"[..], b"\x01\0\0\0\0\0\0\0\0\xf6", b"\x05\xff\xf8\0\0\0\0\0\0"] {
            assert_eq!(Datum::take(&mut &bytes[..]), None);
        }
    }
}
