//! `cjson.decode`, which accepts more than JSON, as in Redis: strings of any bytes, `NaN`, `Infinity` and hexadecimal
//! numbers. It builds Lua's values directly, so that they count against the script's memory limit.

use mlua::{Lua, Value};

use super::json::DEPTH_MAX;

/// The value of a text, or an error.
pub(super) fn decode(lua: &Lua, text: mlua::LuaString) -> mlua::Result<(bool, Value)> {
    let text = text.as_bytes();
    let mut parser = Parser { lua, rest: &text };
    let parsed = parser.value(0).and_then(|value| match parser.peek() {
        None => Ok(value),
        Some(_) => Err(Failure::Expected("the end")),
    });
    let problem = match parsed {
        Ok(value) => return Ok((true, value)),
        Err(Failure::Lua(error)) => return Err(error),
        Err(Failure::TooDeep) => format!("Found too many nested data structures ({})", DEPTH_MAX + 1),
        Err(Failure::Expected(what)) if parser.rest.is_empty() => format!("Expected {what} but found T_END"),
        Err(Failure::Expected(what)) => format!("Expected {what} but found invalid token"),
    };
    let place = text.len() - parser.rest.len() + 1;
    Ok((false, Value::String(lua.create_string(format!("{problem} at character {place}"))?)))
}

enum Failure {
    Expected(&'static str),
    TooDeep,
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

struct Parser<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl Parser<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = self.rest {
            self.rest = rest;
        }
        self.rest.first().copied()
    }

    /// Skips `token` if it comes next.
    fn skip(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str, what: &'static str) -> Result<(), Failure> {
        if self.skip(token) { Ok(()) } else { Err(Failure::Expected(what)) }
    }

    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        match self.peek() {
            Some(b'[' | b'{') if depth >= DEPTH_MAX => Err(Failure::TooDeep),
            Some(b'[') => self.array(depth + 1),
            Some(b'{') => self.object(depth + 1),
            Some(b'"') => self.string("value"),
            Some(b't') if self.skip("true") => Ok(Value::Boolean(true)),
            Some(b'f') if self.skip("false") => Ok(Value::Boolean(false)),
            Some(b'n') if self.skip("null") => Ok(Value::NULL),
            _ => self.number().map(Value::Number).ok_or(Failure::Expected("value")),
        }
    }

    fn array(&mut self, depth: usize) -> Result<Value, Failure> {
        self.skip("[");
        let (table, mut length) = (self.lua.create_table()?, 0);
        while !self.skip("]") {
            if length > 0 {
                self.expect(",", "comma or array end")?;
            }
            length += 1;
            table.raw_set(length, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn object(&mut self, depth: usize) -> Result<Value, Failure> {
        self.skip("{");
        let (table, mut is_first) = (self.lua.create_table()?, true);
        while !self.skip("}") {
            if !std::mem::take(&mut is_first) {
                self.expect(",", "comma or object end")?;
            }
            let name = self.string("object key string")?;
            self.expect(":", "colon")?;
            table.raw_set(name, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn number(&mut self) -> Option<f64> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
        let (text, rest) = self.rest.split_at(length);
        let text = std::str::from_utf8(text).ok().filter(|text| !text.starts_with('.'))?;
        let number = match text.split_once(['x', 'X']) {
            Some(("0" | "+0", digits)) => u64::from_str_radix(digits, 16).ok()? as f64,
            Some(("-0", digits)) => -(u64::from_str_radix(digits, 16).ok()? as f64),
            _ => text.parse().ok()?,
        };
        self.rest = rest;
        Some(number)
    }

    fn string(&mut self, what: &'static str) -> Result<Value, Failure> {
        self.expect("\"", what)?;
        let mut text = Vec::new();
        loop {
            self.rest = match self.rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return Ok(Value::String(self.lua.create_string(text)?));
                }
                [] | [0, ..] => return Err(Failure::Expected(what)),
                [b'\\', ..] => {
                    let (escaped, rest) = escape(self.rest).ok_or(Failure::Expected(what))?;
                    text.extend(escaped.encode_utf8(&mut [0; 4]).bytes());
                    rest
                }
                [byte, rest @ ..] => {
                    text.push(*byte);
                    rest
                }
            };
        }
    }
}

/// The character of the escape sequence that `text` begins with, and what follows it.
fn escape(text: &[u8]) -> Option<(char, &[u8])> {
    let [_, letter, rest @ ..] = text else { return None };
    let escaped = match letter {
        b'"' | b'\\' | b'/' => char::from(*letter),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let (first, rest) = code_unit(text)?;
            if let Some(escaped) = char::from_u32(first.into()) {
                return Some((escaped, rest));
            }
            let (second, rest) = code_unit(rest)?;
            return Some((char::decode_utf16([first, second]).next()?.ok()?, rest));
        }
    };
    Some((escaped, rest))
}

/// The code unit of `\uXXXX`, and what follows it.
fn code_unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
    let unit = digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))?;
    Some((unit, rest))
}
