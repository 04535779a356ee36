//! Commands on hashes. A field is an element, so that a command on few fields reads and writes no others.
//! Numbers in fields follow the same rules as strings, with texts of their own.

use bytes::Bytes;
use nokv_spaces::Type;

use super::collections::Collection;
use super::sample::Choice;
use super::sample::sample;
use super::strings::wrong_number;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{Number, integer};
use crate::redis::protocol::reply::Reply;

fn hash(scope: &Scope<'_>, key: &Bytes) -> Outcome<Option<Collection>> {
    scope.collection(key, Type::Hash)
}

fn bulk(value: Option<Bytes>) -> Reply {
    value.map_or(Reply::Nil, Reply::Bulk)
}

/// Sets fields, and returns the number of new ones.
fn set_fields(scope: &mut Scope<'_>, args: &[Bytes], command: &str) -> Outcome<i64> {
    let [_, key, pairs @ ..] = args else { return Err(Stop::SYNTAX) };
    let (pairs, []) = pairs.as_chunks() else { return Err(wrong_number(command)) };
    pairs.iter().try_for_each(|[_, value]| scope.fits(value.len()))?;
    let mut hash = scope.collection_or_new(key, Type::Hash)?;
    scope.elements_to_change(&hash, pairs.iter().map(|[field, _]| &field[..]))?;
    let mut new = 0;
    for [field, value] in pairs {
        new += i64::from(scope.put_element(&mut hash, field, value.clone()));
    }
    scope.save(hash);
    Ok(new)
}

pub(crate) fn hset(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_fields(scope, args, "hset").map(Reply::Integer)
}

pub(crate) fn hmset(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_fields(scope, args, "hmset").map(|_| Reply::OK)
}

pub(crate) fn hsetnx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field, _] = args else { return Err(Stop::SYNTAX) };
    if let Some(hash) = hash(scope, key)?
        && scope.element(&hash, field)?.is_some()
    {
        return Ok(Reply::Integer(0));
    }
    set_fields(scope, args, "hsetnx").map(Reply::Integer)
}

pub(crate) fn hget(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field] = args else { return Err(Stop::SYNTAX) };
    hash(scope, key)?.map_or(Ok(Reply::Nil), |hash| scope.element(&hash, field).map(bulk))
}

pub(crate) fn hmget(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, fields @ ..] = args else { return Err(Stop::SYNTAX) };
    let values = match hash(scope, key)? {
        Some(hash) => scope.elements(&hash, fields.iter().map(|field| &field[..]))?,
        None => vec![None; fields.len()],
    };
    Ok(Reply::Array(values.into_iter().map(bulk).collect()))
}

pub(crate) fn hexists(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field] = args else { return Err(Stop::SYNTAX) };
    let found = hash(scope, key)?.map_or(Ok(None), |hash| scope.element(&hash, field))?;
    Ok(Reply::Integer(i64::from(found.is_some())))
}

pub(crate) fn hstrlen(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field] = args else { return Err(Stop::SYNTAX) };
    let found = hash(scope, key)?.map_or(Ok(None), |hash| scope.element(&hash, field))?;
    Ok(Reply::length(found.map_or(0, |value| value.len())))
}

pub(crate) fn hlen(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::length(hash(scope, key)?.map_or(0, |hash| hash.len())))
}

fn all(scope: &Scope<'_>, args: &[Bytes]) -> Outcome<Vec<(Bytes, Bytes)>> {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    hash(scope, key)?.map_or(Ok(Vec::new()), |hash| scope.all(&hash))
}

pub(crate) fn hgetall(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let pairs = all(scope, args)?;
    Ok(Reply::Map(pairs.into_iter().map(|(field, value)| (Reply::Bulk(field), Reply::Bulk(value))).collect()))
}

pub(crate) fn hkeys(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::Array(all(scope, args)?.into_iter().map(|(field, _)| Reply::Bulk(field)).collect()))
}

pub(crate) fn hvals(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::Array(all(scope, args)?.into_iter().map(|(_, value)| Reply::Bulk(value)).collect()))
}

pub(crate) fn hdel(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, fields @ ..] = args else { return Err(Stop::SYNTAX) };
    let Some(hash) = hash(scope, key)? else { return Ok(Reply::Integer(0)) };
    remove_elements(scope, hash, fields)
}

/// Removes elements of a hash or a set, and replies with their number.
pub(crate) fn remove_elements(scope: &mut Scope<'_>, mut of: Collection, parts: &[Bytes]) -> Outcome {
    scope.elements(&of, parts.iter().map(|part| &part[..]))?;
    let removed = parts.iter().filter(|part| scope.remove_element(&mut of, part)).count();
    if removed > 0 {
        scope.save(of);
    }
    Ok(Reply::length(removed))
}

pub(crate) fn hincrby(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field, by] = args else { return Err(Stop::SYNTAX) };
    let by = integer(by).ok_or(Stop::NOT_AN_INTEGER)?;
    let mut hash = scope.collection_or_new(key, Type::Hash)?;
    let old = match scope.elements_to_change(&hash, [&field[..]])?.pop().flatten() {
        Some(value) => integer(&value).ok_or(Stop::error("ERR hash value is not an integer"))?,
        None => 0,
    };
    let new = old.checked_add(by).ok_or(Stop::error("ERR increment or decrement would overflow"))?;
    scope.put_element(&mut hash, field, new.to_string().into());
    scope.save(hash);
    Ok(Reply::Integer(new))
}

pub(crate) fn hincrbyfloat(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, field, by] = args else { return Err(Stop::SYNTAX) };
    let by = Number::parse(by).ok_or(Stop::error("ERR value is not a valid float"))?;
    if by.is_infinite() {
        return Err(Stop::error("ERR value is NaN or Infinity"));
    }
    let mut hash = scope.collection_or_new(key, Type::Hash)?;
    let old = match scope.elements_to_change(&hash, [&field[..]])?.pop().flatten() {
        Some(value) => Number::parse(&value).ok_or(Stop::error("ERR hash value is not a float"))?,
        None => Number::Exact(0),
    };
    let new = old.plus(by).ok_or(Stop::error("ERR increment would produce NaN or Infinity"))?;
    let text = Bytes::from(new.text());
    scope.put_element(&mut hash, field, text.clone());
    scope.save(hash);
    Ok(Reply::Bulk(text))
}

pub(crate) fn hrandfield(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let choice = Choice::parse(options, b"withvalues")?;
    let Some(hash) = hash(scope, key)? else { return Ok(choice.nothing()) };
    let chosen = sample(scope, &hash, hash.range(&[], None), choice)?;
    Ok(choice.reply(chosen.into_iter().map(|(field, value)| (field, Reply::Bulk(value)))))
}
