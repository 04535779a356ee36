//! Commands on strings. Each reads what it needs, checks everything, and only then changes an entry.
//! Those that change a part of a string keep its time to live; those that set it do not.

use bytes::Bytes;
use nokv_spaces::{Type, Value};

use super::string_options::{Condition, StringOptions, Time};
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{Number, integer};
use crate::redis::protocol::reply::Reply;

/// A string that may replace an entry of any kind.
fn new_string(text: &Bytes, ends_at_ms: Option<u64>) -> Option<Value> {
    Some(Value::bytes(text.clone(), ends_at_ms))
}

fn bulk(value: Option<&Value>) -> Reply {
    value.map_or(Reply::Nil, |value| Reply::Bulk(value.payload.clone()))
}

pub(crate) fn get(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(bulk(scope.string(key)?))
}

pub(crate) fn set(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, text, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let options = StringOptions::of_set(options)?;
    let time = options.time.at(scope.now_ms(), "set")?;
    let old = if options.returns_old { bulk(scope.string(key)?) } else { Reply::OK };
    let is_refused = match options.condition {
        Some(Condition::Absent) => scope.find(key)?.is_some(),
        Some(Condition::Present) => scope.find(key)?.is_none(),
        None => false,
    };
    if is_refused {
        return Ok(if options.returns_old { old } else { Reply::Nil });
    }
    let ends_at_ms = match time {
        Time::Keep => scope.find(key)?.and_then(|value| value.ends_at_ms),
        time => time.ends_at_ms(),
    };
    scope.fits(text.len())?;
    scope.change(key, new_string(text, ends_at_ms));
    Ok(old)
}

pub(crate) fn setnx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, text] = args else { return Err(Stop::SYNTAX) };
    if scope.find(key)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    scope.fits(text.len())?;
    scope.change(key, new_string(text, None));
    Ok(Reply::Integer(1))
}

pub(crate) fn setex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_ending(scope, args, 1_000, "setex")
}

pub(crate) fn psetex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_ending(scope, args, 1, "psetex")
}

fn set_ending(scope: &mut Scope<'_>, args: &[Bytes], unit_ms: i64, command: &str) -> Outcome {
    let [_, key, amount, text] = args else { return Err(Stop::SYNTAX) };
    let time = Time::Given { amount, unit_ms, is_absolute: false }.at(scope.now_ms(), command)?;
    scope.fits(text.len())?;
    scope.change(key, new_string(text, time.ends_at_ms()));
    Ok(Reply::OK)
}

pub(crate) fn getset(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, text] = args else { return Err(Stop::SYNTAX) };
    let old = bulk(scope.string(key)?);
    scope.fits(text.len())?;
    scope.change(key, new_string(text, None));
    Ok(old)
}

pub(crate) fn getdel(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    let old = bulk(scope.string(key)?);
    if old != Reply::Nil {
        scope.change(key, None);
    }
    Ok(old)
}

pub(crate) fn getex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let options = StringOptions::of_getex(options)?;
    let Some(old) = scope.string(key)?.cloned() else { return Ok(Reply::Nil) };
    let time = options.time.at(scope.now_ms(), "getex")?;
    let ends_at_ms = match time {
        // Without options it is a get.
        Time::None => return Ok(bulk(Some(&old))),
        time => time.ends_at_ms(),
    };
    // Setting the same time again is a change for `WATCH`.
    if ends_at_ms.is_some() || old.ends_at_ms.is_some() {
        let has_ended = ends_at_ms.is_some_and(|ends_at_ms| ends_at_ms <= scope.view.now().physical_ms());
        scope.change(key, (!has_ended).then(|| Value { ends_at_ms, ..old.clone() }));
    }
    Ok(bulk(Some(&old)))
}

pub(crate) fn mget(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let one = |key| Ok(bulk(scope.find(key)?.filter(|value| value.type_ == Type::Bytes)));
    args.iter().skip(1).map(one).collect::<Outcome<_>>().map(Reply::Array)
}

pub(crate) fn mset(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_all(scope, args, "mset")?;
    Ok(Reply::OK)
}

pub(crate) fn msetnx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args.get(1..).unwrap_or_default().as_chunks() else { return Err(wrong_number("msetnx")) };
    for [key, _] in pairs {
        if scope.find(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    set_all(scope, args, "msetnx")?;
    Ok(Reply::Integer(1))
}

fn set_all(scope: &mut Scope<'_>, args: &[Bytes], command: &str) -> Outcome<()> {
    let (pairs, []) = args.get(1..).unwrap_or_default().as_chunks() else { return Err(wrong_number(command)) };
    pairs.iter().try_for_each(|[_, text]| scope.fits(text.len()))?;
    pairs.iter().for_each(|[key, text]| scope.change(key, new_string(text, None)));
    Ok(())
}

pub(crate) fn wrong_number(command: &str) -> Stop {
    Stop::error(format!("ERR wrong number of arguments for '{command}' command"))
}

pub(crate) fn append(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, text] = args else { return Err(Stop::SYNTAX) };
    let old = scope.string(key)?;
    let whole = old.map_or_else(|| text.clone(), |old| [&old.payload[..], text].concat().into());
    put_string(scope, key, whole)
}

/// Replaces the text of an entry, which keeps its time to live; returns the new length.
pub(crate) fn put_string(scope: &mut Scope<'_>, key: &Bytes, text: Bytes) -> Outcome {
    scope.fits(text.len())?;
    let length = text.len();
    let ends_at_ms = scope.find(key)?.and_then(|old| old.ends_at_ms);
    scope.change(key, new_string(&text, ends_at_ms));
    Ok(Reply::length(length))
}

pub(crate) fn strlen(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::length(scope.string(key)?.map_or(0, |value| value.payload.len())))
}

pub(crate) fn getrange(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, start, end] = args else { return Err(Stop::SYNTAX) };
    let start = integer(start).ok_or(Stop::NOT_AN_INTEGER)?;
    let end = integer(end).ok_or(Stop::NOT_AN_INTEGER)?;
    let Some(value) = scope.string(key)? else { return Ok(Reply::Bulk(Bytes::new())) };
    let length = i64::try_from(value.payload.len()).unwrap_or(i64::MAX);
    let from_end = |place: i64| if place < 0 { place.saturating_add(length) } else { place };
    // Two ends that lie the wrong way round before the first byte would both become the first byte.
    let is_empty = start < 0 && end < 0 && start > end;
    let (start, end) = (from_end(start).max(0), from_end(end).max(0).min(length - 1));
    let range = usize::try_from(start).ok().zip(usize::try_from(end).ok()).filter(|(start, end)| start <= end);
    let part = range.filter(|_| !is_empty).map(|(start, end)| value.payload.slice(start..=end));
    Ok(Reply::Bulk(part.unwrap_or_default()))
}

pub(crate) fn setrange(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, offset, text] = args else { return Err(Stop::SYNTAX) };
    let offset = integer(offset).ok_or(Stop::NOT_AN_INTEGER)?;
    let offset = usize::try_from(offset).map_err(|_| Stop::error("ERR offset is out of range"))?;
    let old = scope.string(key)?.map(|value| value.payload.clone()).unwrap_or_default();
    if text.is_empty() {
        return Ok(Reply::length(old.len()));
    }
    let end = offset.saturating_add(text.len());
    scope.fits(end)?;
    let mut whole = old.to_vec();
    whole.resize(whole.len().max(end), 0);
    whole.splice(offset..end, text.iter().copied());
    put_string(scope, key, whole.into())
}

pub(crate) fn incr(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    add(scope, key, 1)
}

pub(crate) fn decr(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    add(scope, key, -1)
}

pub(crate) fn incrby(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, by] = args else { return Err(Stop::SYNTAX) };
    add(scope, key, integer(by).ok_or(Stop::NOT_AN_INTEGER)?)
}

pub(crate) fn decrby(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, by] = args else { return Err(Stop::SYNTAX) };
    let by = integer(by).ok_or(Stop::NOT_AN_INTEGER)?;
    add(scope, key, by.checked_neg().ok_or(Stop::error("ERR decrement would overflow"))?)
}

fn add(scope: &mut Scope<'_>, key: &Bytes, by: i64) -> Outcome {
    let old = match scope.string(key)? {
        Some(value) => integer(&value.payload).ok_or(Stop::NOT_AN_INTEGER)?,
        None => 0,
    };
    let new = old.checked_add(by).ok_or(Stop::error("ERR increment or decrement would overflow"))?;
    put_string(scope, key, new.to_string().into())?;
    Ok(Reply::Integer(new))
}

pub(crate) fn incrbyfloat(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    const NO_FLOAT: Stop = Stop::Error(std::borrow::Cow::Borrowed("ERR value is not a valid float"));
    let [_, key, by] = args else { return Err(Stop::SYNTAX) };
    let old = match scope.string(key)? {
        Some(value) => Number::parse(&value.payload).ok_or(NO_FLOAT)?,
        None => Number::Exact(0),
    };
    let by = Number::parse(by).ok_or(NO_FLOAT)?;
    let new = old.plus(by).ok_or(Stop::error("ERR increment would produce NaN or Infinity"))?;
    let text = Bytes::from(new.text());
    put_string(scope, key, text.clone())?;
    Ok(Reply::Bulk(text))
}
