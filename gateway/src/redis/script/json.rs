//! The library `cjson`: tables as JSON. A table is an array if its keys are the numbers from 1 on; an empty
//! one is an object.

use mlua::{Lua, Value};

use super::memory;
use super::values::Keys;
use crate::redis::protocol::number::float_text;

/// Tables within tables: what fits the stack of a thread several times.
pub(super) const DEPTH_MAX: usize = 200;
/// Places of an array up to which gaps are allowed.
const GAPS_MAX: usize = 10;

/// The text of a value, or an error.
pub(super) fn encode(lua: &Lua, value: Value) -> mlua::Result<(bool, Value)> {
    let mut out = Vec::new();
    match write(&value, &mut out, 0)? {
        Ok(()) => Ok((true, Value::String(lua.create_string(out)?))),
        Err(text) => Ok((false, Value::String(lua.create_string(text)?))),
    }
}

type Written = Result<(), String>;

fn write(value: &Value, out: &mut Vec<u8>, depth: usize) -> mlua::Result<Written> {
    memory::check(out.len())?;
    match value {
        Value::Nil => out.extend(b"null"),
        value if value.is_null() => out.extend(b"null"),
        Value::Boolean(flag) => out.extend(flag.to_string().bytes()),
        Value::Integer(number) => out.extend(number.to_string().bytes()),
        Value::Number(number) if !number.is_finite() => {
            return Ok(Err("Cannot serialise number: must not be NaN or Inf".to_owned()));
        }
        Value::Number(number) => out.extend(number_text(*number).bytes()),
        Value::String(text) => write_string(&text.as_bytes(), out)?,
        Value::Table(table) => {
            if depth >= DEPTH_MAX {
                return Ok(Err(format!("Cannot serialise, excessive depth ({})", depth + 1)));
            }
            return write_table(table, out, depth + 1);
        }
        other => return Ok(Err(format!("Cannot serialise {}: type not supported", other.type_name()))),
    }
    Ok(Ok(()))
}

/// Fourteen digits, which hide that most fractions are not exact.
fn number_text(number: f64) -> String {
    float_text(format!("{number:.13e}").parse().unwrap_or(number))
}

fn write_string(text: &[u8], out: &mut Vec<u8>) -> mlua::Result<()> {
    out.push(b'"');
    for (place, byte) in text.iter().enumerate() {
        if place % 4_096 == 0 {
            memory::check(out.len())?;
        }
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', *byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            0x08 => out.extend(b"\\b"),
            0x0c => out.extend(b"\\f"),
            ..0x20 | 0x7f => out.extend(format!("\\u{byte:04x}").bytes()),
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
    Ok(())
}

fn write_table(table: &mlua::Table, out: &mut Vec<u8>, depth: usize) -> mlua::Result<Written> {
    let keys = Keys::of(table)?;
    if let Some(last @ 1..) = keys.last {
        if last > GAPS_MAX && last > keys.count * 2 {
            return Ok(Err("Cannot serialise table: excessively sparse array".to_owned()));
        }
        out.push(b'[');
        for place in 1..=last {
            if place > 1 {
                out.push(b',');
            }
            if let Err(text) = write(&table.raw_get(place)?, out, depth)? {
                return Ok(Err(text));
            }
        }
        out.push(b']');
        return Ok(Ok(()));
    }
    out.push(b'{');
    for (count, pair) in table.pairs::<Value, Value>().enumerate() {
        let (key, value) = pair?;
        if count > 0 {
            out.push(b',');
        }
        match key {
            Value::String(text) => write_string(&text.as_bytes(), out)?,
            Value::Integer(number) => write_string(number.to_string().as_bytes(), out)?,
            Value::Number(number) => write_string(number_text(number).as_bytes(), out)?,
            _ => return Ok(Err("Cannot serialise table: table key must be a number or string".to_owned())),
        }
        out.push(b':');
        if let Err(text) = write(&value, out, depth)? {
            return Ok(Err(text));
        }
    }
    out.push(b'}');
    Ok(Ok(()))
}
