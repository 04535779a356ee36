//! Replies as values of Lua, and values as replies, by Redis's rules: a status or an error is a table with one field,
//! nothing is false, and an array ends at its first gap.

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use super::memory;
use crate::limits::budget::over_budget;
use crate::redis::protocol::number::float_text;
use crate::redis::protocol::reply::{HISTORY_ENDED, Reply};

/// Tables within tables.
const DEPTH_MAX: usize = 100;
/// Memory of the smallest array of replies.
const ARRAY_BYTES: usize = 4 * size_of::<Reply>();

/// What a table has, by its keys. Nothing of it is held: there is room for some thousand references to Lua's values.
pub(super) struct Keys {
    pub(super) count: usize,
    /// The last place, if each key is a place in an array; 0 if there is none.
    pub(super) last: Option<usize>,
}

impl Keys {
    pub(super) fn of(table: &Table) -> mlua::Result<Self> {
        let mut keys = Self { count: 0, last: Some(0) };
        for pair in table.pairs::<Value, Value>() {
            let place = pair?.0.as_i64().and_then(|place| usize::try_from(place).ok()).filter(|place| *place > 0);
            keys.last = keys.last.zip(place).map(|(last, place)| last.max(place));
            keys.count += 1;
        }
        Ok(keys)
    }
}

/// The digest of a script, in small letters.
pub(in super::super) fn sha1(text: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn error(lua: &Lua, text: &str) -> mlua::Result<Value> {
    field(lua, "err", lua.create_string(text)?)
}

fn field(lua: &Lua, name: &str, value: impl mlua::IntoLua) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

/// A command's argument; `None` if it is neither a string nor a number.
pub(super) fn argument(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(float_text(*number).into()),
        _ => None,
    }
}

/// What a script gets; with `is_third`, as it asked for the protocol's third version.
pub(super) fn to_lua(lua: &Lua, reply: Reply, is_third: bool) -> mlua::Result<Value> {
    let text = |bytes: &[u8]| Ok(Value::String(lua.create_string(bytes)?));
    let array = |replies: Vec<Reply>| {
        let table = lua.create_table_with_capacity(replies.len(), 0)?;
        for (place, reply) in replies.into_iter().enumerate() {
            table.raw_set(place + 1, to_lua(lua, reply, is_third)?)?;
        }
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Simple(word) => field(lua, "ok", word),
        Reply::Status(word) => field(lua, "ok", lua.create_string(word)?),
        Reply::Error(text) => error(lua, &text),
        Reply::HistoryEnded => error(lua, HISTORY_ENDED),
        Reply::OverBudget => error(lua, &format!("ERR {}", over_budget())),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => text(&bytes),
        Reply::Double(number) if is_third => field(lua, "double", number),
        Reply::Double(number) => text(float_text(number).as_bytes()),
        Reply::Set(members) if is_third => {
            let table = lua.create_table()?;
            members.into_iter().try_for_each(|member| table.raw_set(to_lua(lua, member, true)?, true))?;
            field(lua, "set", table)
        }
        Reply::Map(pairs) if is_third => {
            let table = lua.create_table()?;
            for (key, value) in pairs {
                table.raw_set(to_lua(lua, key, true)?, to_lua(lua, value, true)?)?;
            }
            field(lua, "map", table)
        }
        Reply::Pairs(pairs) if is_third => {
            array(pairs.into_iter().map(|(one, other)| Reply::Array(vec![one, other])).collect())
        }
        Reply::Array(replies) | Reply::Set(replies) => array(replies),
        Reply::Map(pairs) | Reply::Pairs(pairs) => array(pairs.into_iter().flat_map(<[Reply; 2]>::from).collect()),
        Reply::Nil | Reply::NilArray if is_third => Ok(Value::Nil),
        Reply::Nil | Reply::NilArray => Ok(Value::Boolean(false)),
    }
}

/// What the client gets of a script's result. It fails if that exceeds the memory limit.
pub(super) fn to_reply(value: &Value) -> mlua::Result<Reply> {
    ReplyBuilder { bytes: 0 }.reply(value, 0)
}

/// Counts the memory of a reply while it is built.
struct ReplyBuilder {
    bytes: usize,
}

impl ReplyBuilder {
    fn count(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        memory::check(self.bytes)
    }

    fn bytes(&mut self, text: &mlua::LuaString) -> mlua::Result<Vec<u8>> {
        let text = text.as_bytes();
        self.count(text.len()).map(|()| text.to_vec())
    }

    fn text(&mut self, text: &mlua::LuaString) -> mlua::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(text)?).into_owned())
    }

    fn reply(&mut self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.count(size_of::<Reply>() + if value.is_table() { ARRAY_BYTES } else { 0 })?;
        Ok(match value {
            Value::String(text) => Reply::text(self.bytes(text)?),
            Value::Integer(number) => Reply::Integer(*number),
            // Without its fraction.
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth >= DEPTH_MAX => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        if let Value::String(error) = table.raw_get("err")? {
            return self.text(&error).map(Reply::Error);
        }
        if let Value::String(status) = table.raw_get("ok")? {
            return self.text(&status).map(Reply::Status);
        }
        match table.raw_get("double")? {
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            Value::Number(number) => return Ok(Reply::Double(number)),
            _ => {}
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pair = |pair: mlua::Result<(Value, Value)>| {
                let (key, value) = pair?;
                Ok((self.reply(&key, depth)?, self.reply(&value, depth)?))
            };
            return map.pairs().map(pair).collect::<mlua::Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let member = |pair: mlua::Result<(Value, Value)>| self.reply(&pair?.0, depth);
            return set.pairs().map(member).collect::<mlua::Result<_>>().map(Reply::Set);
        }
        let mut replies = Vec::new();
        for place in 1.. {
            match table.raw_get(place)? {
                Value::Nil => break,
                value => replies.push(self.reply(&value, depth)?),
            }
        }
        Ok(Reply::Array(replies))
    }
}
