//! The library `struct`: values as bytes in the layout of a format, and back. Each letter of the format is a value;
//! `<`, `>` and `!` between them choose the order of bytes and their alignment.

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::memory;
use super::variadic::{self, VALUES_MAX};

/// Most bytes of an integer.
const INTEGER_BYTES_MAX: usize = 32;
/// What `!` stands for without a number.
const ALIGNMENT: usize = 8;

/// A format, as far as it has not been gone through.
struct Format<'f> {
    rest: &'f [u8],
    is_big: bool,
    alignment: usize,
}

/// What a letter stands for, and how many bytes it takes; of a string, none: as many as there are.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Integer {
        is_signed: bool,
    },
    Float,
    Padding,
    /// Of that length, or of the length that the number before it says.
    Chars,
    /// With a byte 0 behind it.
    Line,
}

fn failed(text: impl std::fmt::Display) -> mlua::Error {
    mlua::Error::runtime(format!("ERR {text}"))
}

fn too_short() -> mlua::Error {
    failed("data string too short")
}

impl<'f> Format<'f> {
    fn new(text: &'f [u8]) -> Self {
        // The original reads it as a string of C.
        Self { rest: text.split(|byte| *byte == 0).next().unwrap_or_default(), is_big: false, alignment: 1 }
    }

    /// The next value: what it is, the bytes before it that align it, given `at` before those, and its own.
    fn next(&mut self, at: usize) -> mlua::Result<Option<(Part, usize, usize)>> {
        while let Some((letter, rest)) = self.rest.split_first() {
            self.rest = rest;
            let (part, bytes) = match letter {
                b'b' | b'h' | b'l' | b'i' => (Part::Integer { is_signed: true }, self.integer_bytes(*letter)?),
                b'B' | b'H' | b'L' | b'T' | b'I' => (Part::Integer { is_signed: false }, self.integer_bytes(*letter)?),
                b'f' => (Part::Float, 4),
                b'd' => (Part::Float, 8),
                b'x' => (Part::Padding, 1),
                b's' => (Part::Line, 0),
                b'c' => (Part::Chars, self.number(1)?),
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big = *letter == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(ALIGNMENT)?;
                    if !self.alignment.is_power_of_two() {
                        return Err(failed(format!("alignment {} is not a power of 2", self.alignment)));
                    }
                    continue;
                }
                _ => return Err(failed(format!("invalid format option '{}'", char::from(*letter)))),
            };
            let aligned = if part == Part::Chars { 0 } else { bytes.min(self.alignment) };
            // As in the original, sizes such as three are aligned by their bits alone.
            let before = if aligned == 0 { 0 } else { aligned.wrapping_sub(at & (aligned - 1)) & (aligned - 1) };
            return Ok(Some((part, before, bytes)));
        }
        Ok(None)
    }

    fn integer_bytes(&mut self, letter: u8) -> mlua::Result<usize> {
        let bytes = match letter {
            b'b' | b'B' => 1,
            b'h' | b'H' => 2,
            b'l' | b'L' | b'T' => 8,
            _ => self.number(4)?,
        };
        if bytes > INTEGER_BYTES_MAX {
            return Err(failed(format!("integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}")));
        }
        Ok(bytes)
    }

    /// The number that stands here, or `default`.
    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if number.is_empty() {
            return Ok(default);
        }
        let number = std::str::from_utf8(number).ok().and_then(|number| number.parse::<i32>().ok());
        number.and_then(|number| usize::try_from(number).ok()).ok_or_else(|| failed("integral size overflow"))
    }

    /// Bytes with the lowest first, in the order that was chosen, or the other way round.
    fn ordered(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big {
            bytes.reverse();
        }
        bytes
    }
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", variadic::function(lua, pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("size", lua.create_function(|_, format: LuaString| size(&format.as_bytes()))?)?;
    Ok(library)
}

fn pack(lua: &Lua, (format, values): (LuaString, MultiValue)) -> mlua::Result<LuaString> {
    let format = format.as_bytes();
    let (mut format, mut values, mut out) = (Format::new(&format), values.into_iter(), Vec::new());
    while let Some((part, before, bytes)) = format.next(out.len())? {
        memory::check(out.len())?;
        out.resize(out.len() + before, 0);
        if part == Part::Padding {
            out.push(0);
            continue;
        }
        let value = values.next().ok_or_else(|| failed("a format has more values than were given"))?;
        match part {
            Part::Integer { .. } => {
                let number = number_of(lua, value)?;
                let low = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                let low = low.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(bytes).collect();
                out.extend(format.ordered(low));
            }
            Part::Float if bytes == 4 => {
                out.extend(format.ordered((number_of(lua, value)? as f32).to_le_bytes().into()))
            }
            Part::Float => out.extend(format.ordered(number_of(lua, value)?.to_le_bytes().into())),
            Part::Chars | Part::Line | Part::Padding => {
                let text = lua.coerce_string(value)?.ok_or_else(|| failed("string expected"))?;
                let text = text.as_bytes();
                let bytes = if bytes == 0 { text.len() } else { bytes };
                out.extend(text.get(..bytes).ok_or_else(|| failed("string too short"))?);
                out.extend((part == Part::Line).then_some(0));
            }
        }
    }
    lua.create_string(out)
}

fn number_of(lua: &Lua, value: Value) -> mlua::Result<f64> {
    lua.coerce_number(value)?.ok_or_else(|| failed("number expected"))
}

fn unpack(lua: &Lua, (format, data, from): (LuaString, LuaString, Option<i64>)) -> mlua::Result<MultiValue> {
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let (mut format, mut found) = (Format::new(&format), Vec::new());
    let from = from.map_or(Some(1), |from| usize::try_from(from).ok()).filter(|from| *from > 0);
    let mut at = from.ok_or_else(|| failed("offset must be 1 or greater"))? - 1;
    while let Some((part, before, bytes)) = format.next(at)? {
        if found.len() >= VALUES_MAX {
            return Err(failed("too many results to unpack"));
        }
        at = at.saturating_add(before);
        let bytes = match (part, bytes) {
            (Part::Chars, 0) => {
                let length = found.pop().as_ref().and_then(Value::as_f64);
                length.ok_or_else(|| failed("format 'c0' needs a previous size"))? as usize
            }
            (Part::Line, _) => {
                let end = data.get(at..).ok_or_else(too_short)?.iter().position(|byte| *byte == 0);
                end.ok_or_else(|| failed("unfinished string in data"))?
            }
            _ => bytes,
        };
        let taken = data.get(at..at.saturating_add(bytes)).ok_or_else(too_short)?;
        at += bytes + usize::from(part == Part::Line);
        let low_first = || format.ordered(taken.to_vec());
        found.push(match part {
            Part::Padding => continue,
            Part::Integer { is_signed } => Value::Number(integer(&low_first(), is_signed)),
            Part::Float => Value::Number(float(&low_first())),
            Part::Chars | Part::Line => Value::String(lua.create_string(taken)?),
        });
    }
    found.push(Value::Number((at + 1) as f64));
    Ok(found.into())
}

/// What is beyond 64 bits is not looked at.
fn integer(low_first: &[u8], is_signed: bool) -> f64 {
    let is_negative = is_signed && low_first.iter().take(8).next_back().is_some_and(|byte| *byte >= 0x80);
    let mut bytes = [if is_negative { 0xff } else { 0 }; 8];
    bytes.iter_mut().zip(low_first).for_each(|(byte, known)| *byte = *known);
    if is_signed { i64::from_le_bytes(bytes) as f64 } else { u64::from_le_bytes(bytes) as f64 }
}

fn float(low_first: &[u8]) -> f64 {
    let double = <[u8; 8]>::try_from(low_first).map(f64::from_le_bytes);
    double.or_else(|_| <[u8; 4]>::try_from(low_first).map(|bytes| f32::from_le_bytes(bytes).into())).unwrap_or_default()
}

fn size(format: &[u8]) -> mlua::Result<usize> {
    let (mut format, mut at) = (Format::new(format), 0_usize);
    while let Some((part, before, bytes)) = format.next(at)? {
        match (part, bytes) {
            (Part::Line, _) => return Err(failed("variable-size format in size")),
            (Part::Chars, 0) => return Err(failed("variable-length format in size")),
            _ => at = at.saturating_add(before + bytes),
        }
    }
    Ok(at)
}
