//! Commands on entries of any kind: whether they are there, what they are, under which name.
//! Names that are given twice count twice, as in Redis.

use bytes::Bytes;
use nokv_spaces::{Type, Value};

use super::string_options::named_values;
use crate::redis::exec::database::number_of_database;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

/// The name that Redis has for a kind of entry.
pub(crate) fn type_name(value: Option<&Value>) -> &'static str {
    match value.map(|value| value.type_) {
        None => "none",
        Some(Type::Bytes) => "string",
        Some(Type::Hash) => "hash",
        Some(Type::Set) => "set",
        Some(Type::SortedSet) => "zset",
        Some(Type::List) => "list",
    }
}

pub(crate) fn del(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let keys = args.get(1..).unwrap_or_default();
    // All are known before the first is removed.
    keys.iter().try_for_each(|key| scope.find(key).map(drop))?;
    let mut removed = 0;
    for key in keys {
        if scope.find(key)?.is_some() {
            scope.change(key, None);
            removed += 1;
        }
    }
    Ok(Reply::Integer(removed))
}

/// `EXISTS` and `TOUCH`: a name that is given twice counts twice.
pub(crate) fn exists(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let mut found = 0;
    for key in args.iter().skip(1) {
        found += i64::from(scope.find(key)?.is_some());
    }
    Ok(Reply::Integer(found))
}

pub(crate) fn type_(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::Simple(type_name(scope.find(key)?)))
}

/// The names that Redis has for how it keeps such a value, but for small collections, which have no form of their own.
pub(crate) fn object_encoding(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, _, key] = args else { return Err(Stop::SYNTAX) };
    let Some(value) = scope.find(key)? else { return Ok(Reply::Nil) };
    Ok(Reply::text(match value.type_ {
        Type::Bytes if integer(&value.payload).is_some() => "int",
        Type::Bytes if value.payload.len() <= 44 => "embstr",
        Type::Bytes => "raw",
        Type::Hash | Type::Set => "hashtable",
        Type::SortedSet => "skiplist",
        Type::List => "quicklist",
    }))
}

/// Nothing is shared.
pub(crate) fn object_refcount(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, _, key] = args else { return Err(Stop::SYNTAX) };
    Ok(if scope.find(key)?.is_some() { Reply::Integer(1) } else { Reply::Nil })
}

/// Bytes of an entry in the key space; of a collection, about so many: some of its elements stand for all.
pub(crate) fn memory_usage(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    const SAMPLES: usize = 5;
    let [_, _, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let mut samples = SAMPLES;
    for option in named_values(options) {
        samples = match option? {
            (word, count) if word == b"samples" => match integer(count).ok_or(Stop::NOT_AN_INTEGER)? {
                0 => usize::MAX,
                count => usize::try_from(count).map_err(|_| Stop::SYNTAX)?,
            },
            _ => return Err(Stop::SYNTAX),
        };
    }
    let Some(value) = scope.find(key)? else { return Ok(Reply::Nil) };
    let own = scope.database.entry(key).len() + value.encode().len();
    Ok(Reply::length(own + scope.bytes_of_elements(key, value, samples)?))
}

pub(crate) fn rename(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    Ok(if move_entry(scope, args, true)? { Reply::OK } else { Reply::Integer(0) })
}

pub(crate) fn renamenx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::Integer(i64::from(move_entry(scope, args, false)?)))
}

/// Returns whether the entry has the new name now, and did not have it before.
fn move_entry(scope: &mut Scope<'_>, args: &[Bytes], replaces: bool) -> Outcome<bool> {
    let [_, old, new] = args else { return Err(Stop::SYNTAX) };
    let value = scope.find(old)?.cloned().ok_or(Stop::error("ERR no such key"))?;
    if old == new || (scope.find(new)?.is_some() && !replaces) {
        return Ok(replaces);
    }
    let elements = scope.elements_of(old, &value)?;
    scope.put_copy(new, value, elements)?;
    scope.change(old, None);
    Ok(true)
}

pub(crate) fn copy(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, old, new, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let (mut replaces, mut target, mut rest) = (false, None, options);
    while let [word, after @ ..] = rest {
        rest = match (&word.to_ascii_lowercase()[..], after) {
            (b"replace", after) => {
                replaces = true;
                after
            }
            (b"db", [number, after @ ..]) => {
                target = Some(number_of_database(number)?);
                after
            }
            _ => return Err(Stop::SYNTAX),
        };
    }
    let here = scope.database;
    let there = target.map_or(Ok(here), |number| scope.databases.known(number).ok_or(Stop::Unopened(number)))?;
    if there == here && old == new {
        return Err(Stop::error("ERR source and destination objects are the same"));
    }
    let Some(value) = scope.find(old)?.cloned() else { return Ok(Reply::Integer(0)) };
    if scope.on(there).find(new)?.is_some() && !replaces {
        return Ok(Reply::Integer(0));
    }
    let elements = scope.elements_of(old, &value)?;
    scope.on(there).put_copy(new, value, elements)?;
    Ok(Reply::Integer(1))
}
