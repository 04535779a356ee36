//! Commands on the bits of strings. The first bit is the highest of the first byte; what lies behind the last byte
//! counts as zeros.

use bytes::Bytes;
use nokv_spaces::Value;

use super::score_range::places;
use super::strings::put_string;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

/// The byte that has a bit, and the bit in it.
fn place_of(scope: &Scope<'_>, text: &[u8]) -> Outcome<(usize, u8)> {
    let place = integer(text).and_then(|place| usize::try_from(place).ok());
    let place = place.filter(|place| place / 8 < scope.limits.string_bytes);
    let place = place.ok_or(Stop::error("ERR bit offset is not an integer or out of range"))?;
    Ok((place / 8, 0x80 >> (place % 8)))
}

pub(crate) fn setbit(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, place, bit] = args else { return Err(Stop::SYNTAX) };
    let (place, mask) = place_of(scope, place)?;
    let is_set = match &bit[..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Stop::error("ERR bit is not an integer or out of range")),
    };
    let mut whole = scope.string(key)?.map(|value| value.payload.to_vec()).unwrap_or_default();
    let grows = place >= whole.len();
    whole.resize(whole.len().max(place + 1), 0);
    let Some(byte) = whole.get_mut(place) else { return Err(Stop::SYNTAX) };
    let was_set = *byte & mask != 0;
    *byte = if is_set { *byte | mask } else { *byte & !mask };
    // A bit that keeps its value is no change for `WATCH`.
    if grows || was_set != is_set {
        put_string(scope, key, whole.into())?;
    }
    Ok(Reply::Integer(was_set.into()))
}

pub(crate) fn getbit(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, place] = args else { return Err(Stop::SYNTAX) };
    let (place, mask) = place_of(scope, place)?;
    let byte = scope.string(key)?.and_then(|value| value.payload.get(place).copied());
    Ok(Reply::Integer((byte.unwrap_or(0) & mask != 0).into()))
}

fn index(text: &[u8]) -> Outcome<i64> {
    integer(text).ok_or(Stop::NOT_AN_INTEGER)
}

/// The number of bits in the unit of a range's ends.
fn unit_bits(unit: Option<&Bytes>) -> Outcome<usize> {
    match unit.map(|unit| unit.to_ascii_lowercase()).as_deref() {
        None | Some(b"byte") => Ok(8),
        Some(b"bit") => Ok(1),
        Some(_) => Err(Stop::SYNTAX),
    }
}

/// The bits between two ends, of a string of so many bytes: the first, and the first behind them.
fn range(start: i64, end: i64, unit_bits: usize, bytes: usize) -> Option<(usize, usize)> {
    let units = bytes * 8 / unit_bits;
    // An end before the first unit is the first unit.
    let end = end.max(-i64::try_from(units).unwrap_or(i64::MAX));
    places(start, end, units).map(|(first, count)| (first * unit_bits, (first + count) * unit_bits))
}

/// The bytes that have the bits of a range, each with its place and a mask for those bits.
fn within(text: &[u8], (first, behind): (usize, usize)) -> impl Iterator<Item = (usize, u8, u8)> {
    let bytes = first / 8..behind.div_ceil(8);
    let found = text.get(bytes.clone()).unwrap_or_default().iter().copied().zip(bytes);
    found.map(move |(byte, place)| {
        let from_first = if place == first / 8 { 0xff >> (first % 8) } else { 0xff };
        let to_last = if place == behind / 8 { !(0xff_u8 >> (behind % 8)) } else { 0xff };
        (place, byte, from_first & to_last)
    })
}

pub(crate) fn bitcount(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let Some(value) = scope.string(key)? else { return Ok(Reply::Integer(0)) };
    let text = &value.payload;
    let bits = match options {
        [] => Some((0, text.len() * 8)),
        [start, end] | [start, end, _] => match (index(start)?, index(end)?) {
            (start, end) if end < start && start < 0 => None,
            (start, end) => range(start, end, unit_bits(options.get(2))?, text.len()),
        },
        _ => return Err(Stop::SYNTAX),
    };
    let counts = bits.map(|bits| within(text, bits).map(|(_, byte, mask)| (byte & mask).count_ones() as usize));
    Ok(Reply::length(counts.map_or(0, Iterator::sum)))
}

pub(crate) fn bitpos(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, bit, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let is_set = match integer(bit).ok_or(Stop::NOT_AN_INTEGER)? {
        0 => false,
        1 => true,
        _ => return Err(Stop::error("ERR The bit argument must be 1 or 0.")),
    };
    let Some(value) = scope.string(key)? else { return Ok(Reply::Integer(if is_set { -1 } else { 0 })) };
    let text = &value.payload;
    let bits = match options {
        [] => Some((0, text.len() * 8)),
        [start] => range(index(start)?, -1, 8, text.len()),
        [start, end] | [start, end, _] => {
            let (start, unit_bits) = (index(start)?, unit_bits(options.get(2))?);
            range(start, index(end)?, unit_bits, text.len())
        }
        _ => return Err(Stop::SYNTAX),
    };
    let Some(bits) = bits else { return Ok(Reply::Integer(-1)) };
    let found = within(text, bits).find_map(|(place, byte, mask)| {
        let wanted = if is_set { byte & mask } else { !byte & mask };
        (wanted != 0).then(|| place * 8 + wanted.leading_zeros() as usize)
    });
    // Without an end, the zeros behind the string are part of it.
    let behind = (!is_set && options.len() < 2 && !text.is_empty()).then_some(text.len() * 8);
    Ok(found.or(behind).map_or(Reply::Integer(-1), Reply::length))
}

pub(crate) fn bitop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, operation, target, sources @ ..] = args else { return Err(Stop::SYNTAX) };
    let combine: fn(u8, u8) -> u8 = match &operation.to_ascii_lowercase()[..] {
        b"and" => |one, other| one & other,
        b"or" => |one, other| one | other,
        b"xor" => |one, other| one ^ other,
        b"not" if sources.len() == 1 => |_, other| other,
        b"not" => return Err(Stop::error("ERR BITOP NOT must be called with a single source key.")),
        _ => return Err(Stop::SYNTAX),
    };
    let is_not = operation.eq_ignore_ascii_case(b"not");
    let text = |key| Ok(scope.string(key)?.map(|value| value.payload.clone()).unwrap_or_default());
    let texts = sources.iter().map(text).collect::<Outcome<Vec<Bytes>>>()?;
    let length = texts.iter().map(Bytes::len).max().unwrap_or(0);
    let byte = |text: &Bytes, place: usize| text.get(place).copied().unwrap_or(0);
    let combined = (0..length).map(|place| {
        let mut bytes = texts.iter().map(|text| byte(text, place));
        let first = bytes.next().unwrap_or(0);
        if is_not { !first } else { bytes.fold(first, combine) }
    });
    let combined: Vec<u8> = combined.collect();
    scope.change(target, (length > 0).then(|| Value::bytes(combined.into(), None)));
    Ok(Reply::length(length))
}
