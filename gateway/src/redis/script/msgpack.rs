//! The library `cmsgpack`: values as MessagePack and back. A table is an array if its keys are the numbers from 1 on,
//! an empty one too.

use bytes::{Buf as _, BufMut as _};
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::values::Keys;
use super::{memory, variadic};

/// Tables within tables; what is deeper is nil.
const DEPTH_MAX: usize = 16;
/// Tables within tables that are read: what fits the stack of a thread several times.
const READ_DEPTH_MAX: usize = 100;

/// Results of one call: what Lua's stack takes.
const RESULTS_MAX: usize = 7_000;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", variadic::function(lua, pack)?)?;
    library.set("unpack", lua.create_function(|lua, text: LuaString| Ok(unpack(lua, &text, 0, None)?.1))?)?;
    let some = |lua: &Lua, text: &LuaString, limit: i64, offset: Option<i64>| {
        if (limit, offset.unwrap_or(0)) == (0, 0) {
            return Ok(unpack(lua, text, 0, None)?.1);
        }
        let (left, mut found) = unpack(lua, text, offset.unwrap_or(0), Some(limit))?;
        let length = text.as_bytes().len();
        found.push_front(Value::Number(if left == 0 { -1.0 } else { (length - left) as f64 }));
        Ok(found)
    };
    let one = move |lua: &Lua, (text, offset): (LuaString, Option<i64>)| some(lua, &text, 1, offset);
    library.set("unpack_one", lua.create_function(one)?)?;
    let limited =
        move |lua: &Lua, (text, limit, offset): (LuaString, i64, Option<i64>)| some(lua, &text, limit, offset);
    library.set("unpack_limit", lua.create_function(limited)?)?;
    Ok(library)
}

fn failed(text: impl std::fmt::Display) -> mlua::Error {
    mlua::Error::runtime(format!("ERR {text}"))
}

fn pack(lua: &Lua, values: MultiValue) -> mlua::Result<LuaString> {
    if values.is_empty() {
        return Err(failed("MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    values.iter().try_for_each(|value| write(value, &mut out, 0))?;
    lua.create_string(out)
}

fn write(value: &Value, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    memory::check(out.len())?;
    match value {
        Value::Boolean(flag) => out.put_u8(0xc2 + u8::from(*flag)),
        Value::Integer(number) => write_integer(*number, out),
        Value::Number(number) if (*number as i64) as f64 == *number => write_integer(*number as i64, out),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            out.put_u8(0xca);
            out.put_f32(*number as f32);
        }
        Value::Number(number) => {
            out.put_u8(0xcb);
            out.put_f64(*number);
        }
        Value::String(text) => {
            let text = text.as_bytes();
            write_length(text.len(), (0xa0, 32), [Some(0xd9), Some(0xda), Some(0xdb)], out);
            out.extend(&text[..]);
        }
        Value::Table(table) if depth < DEPTH_MAX => write_table(table, out, depth + 1)?,
        _ => out.put_u8(0xc0),
    }
    Ok(())
}

fn write_integer(number: i64, out: &mut Vec<u8>) {
    let bytes = number.to_be_bytes();
    // The marks of 1, 2, 4 and 8 bytes follow each other.
    let (first_mark, size) = match number {
        -32..=127 => return out.put_i8(number as i8),
        128..=0xff => (0xcc, 0),
        0x100..=0xffff => (0xcc, 1),
        0x1_0000..=0xffff_ffff => (0xcc, 2),
        0x1_0000_0000.. => (0xcc, 3),
        -0x80..=-33 => (0xd0, 0),
        -0x8000..=-0x81 => (0xd0, 1),
        -0x8000_0000..=-0x8001 => (0xd0, 2),
        _ => (0xd0, 3),
    };
    out.put_u8(first_mark + size);
    out.extend(bytes.iter().skip(8 - (1 << size)));
}

/// The mark of something that has a length: one with a short length in it, or those for lengths of 1, 2 and 4 bytes.
fn write_length(length: usize, (short, below): (u8, usize), marks: [Option<u8>; 3], out: &mut Vec<u8>) {
    match (length, marks) {
        (length, _) if length < below => out.put_u8(short | length as u8),
        (..=0xff, [Some(mark), ..]) => out.extend([mark, length as u8]),
        (..=0xffff, [_, Some(mark), _]) => {
            out.put_u8(mark);
            out.put_u16(length as u16);
        }
        (_, [.., mark]) => {
            out.put_u8(mark.unwrap_or_default());
            out.put_u32(length as u32);
        }
    }
}

fn write_table(table: &Table, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    let keys = Keys::of(table)?;
    if keys.last == Some(keys.count) {
        write_length(keys.count, (0x90, 16), [None, Some(0xdc), Some(0xdd)], out);
        return (1..=keys.count).try_for_each(|place| write(&table.raw_get(place)?, out, depth));
    }
    write_length(keys.count, (0x80, 16), [None, Some(0xde), Some(0xdf)], out);
    table.pairs::<Value, Value>().try_for_each(|pair| {
        let (key, value) = pair?;
        write(&key, out, depth)?;
        write(&value, out, depth)
    })
}

/// The values from `offset` on, up to `limit` of them, and the bytes that are left.
fn unpack(lua: &Lua, text: &LuaString, offset: i64, limit: Option<i64>) -> mlua::Result<(usize, MultiValue)> {
    let text = text.as_bytes();
    let (Ok(from), Ok(limit)) = (usize::try_from(offset), usize::try_from(limit.unwrap_or(i64::MAX))) else {
        return Err(failed("the offset and the limit to unpack must not be negative"));
    };
    let too_far = || failed(format!("Start offset {from} greater than input length {}.", text.len()));
    let mut rest = text.get(from..).ok_or_else(too_far)?;
    let mut found = MultiValue::new();
    while !rest.is_empty() && found.len() < limit {
        if found.len() >= RESULTS_MAX {
            return Err(failed("too many results to unpack"));
        }
        found.push_back(read(lua, &mut rest, 0)?);
    }
    Ok((rest.len(), found))
}

fn read(lua: &Lua, rest: &mut &[u8], depth: usize) -> mlua::Result<Value> {
    let missing = || failed("Missing bytes in input.");
    let mark = rest.try_get_u8().map_err(|_| missing())?;
    // Lengths and numbers of 1, 2, 4 and 8 bytes.
    let mut unsigned = |bytes: u8| rest.try_get_uint(usize::from(bytes)).map_err(|_| missing());
    let length = match mark {
        0x80..=0x9f => u64::from(mark & 0x0f),
        0xa0..=0xbf => u64::from(mark & 0x1f),
        0xd9..=0xdb => unsigned(1 << (mark - 0xd9))?,
        0xdc..=0xdf => unsigned(2 << (mark & 1))?,
        0xc0 => return Ok(Value::Nil),
        0xc2 | 0xc3 => return Ok(Value::Boolean(mark == 0xc3)),
        0xca => return Ok(Value::Number(f32::from_bits(unsigned(4)? as u32).into())),
        0xcb => return Ok(Value::Number(f64::from_bits(unsigned(8)?))),
        0xcc..=0xcf => return Ok(Value::Number(unsigned(1 << (mark - 0xcc))? as f64)),
        0xd0..=0xd3 => {
            let bytes = 1 << (mark - 0xd0);
            let unused = 64 - 8 * u32::from(bytes);
            return Ok(Value::Number((((unsigned(bytes)? << unused) as i64) >> unused) as f64));
        }
        ..=0x7f | 0xe0.. => return Ok(Value::Number((mark as i8).into())),
        _ => return Err(failed("Bad data format in input.")),
    };
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    match mark {
        0xa0..=0xbf | 0xd9..=0xdb => {
            let (text, behind) = rest.split_at_checked(length).ok_or_else(missing)?;
            *rest = behind;
            Ok(Value::String(lua.create_string(text)?))
        }
        _ if depth >= READ_DEPTH_MAX => Err(failed("too many nested tables in input")),
        0x90..=0x9f | 0xdc | 0xdd => {
            let table = lua.create_table()?;
            (1..=length).try_for_each(|place| table.raw_set(place, read(lua, rest, depth + 1)?))?;
            Ok(Value::Table(table))
        }
        _ => {
            let table = lua.create_table()?;
            for _ in 0..length {
                let (key, value) = (read(lua, rest, depth + 1)?, read(lua, rest, depth + 1)?);
                if key.is_nil() || key.as_f64().is_some_and(f64::is_nan) {
                    return Err(failed("a key in input is nil or NaN"));
                }
                table.raw_set(key, value)?;
            }
            Ok(Value::Table(table))
        }
    }
}
