//! Commands on sets. A member is an element with an empty value.
//! Of several sets, those that are only asked for members are not read whole.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_spaces::Type;

use super::collections::{Collection, ELEMENTS_MAX};
use super::hashes::remove_elements;
use super::sample::Choice;
use super::sample::sample;
use super::string_options::named_values;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{count_of, integer};
use crate::redis::protocol::reply::Reply;

fn set(scope: &Scope<'_>, key: &Bytes) -> Outcome<Option<Collection>> {
    scope.collection(key, Type::Set)
}

pub(crate) fn sadd(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, members @ ..] = args else { return Err(Stop::SYNTAX) };
    let mut set = scope.collection_or_new(key, Type::Set)?;
    scope.elements_to_change(&set, members.iter().map(|member| &member[..]))?;
    let new = members.iter().filter(|member| scope.put_new(&mut set, member)).count();
    if new > 0 {
        scope.save(set);
    }
    Ok(Reply::length(new))
}

impl Scope<'_> {
    /// Adds a member, unless it is there.
    fn put_new(&mut self, set: &mut Collection, member: &Bytes) -> bool {
        matches!(self.element(set, member), Ok(None)) && self.put_element(set, member, Bytes::new())
    }
}

pub(crate) fn srem(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, members @ ..] = args else { return Err(Stop::SYNTAX) };
    let Some(set) = set(scope, key)? else { return Ok(Reply::Integer(0)) };
    remove_elements(scope, set, members)
}

pub(crate) fn sismember(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, member] = args else { return Err(Stop::SYNTAX) };
    let found = set(scope, key)?.map_or(Ok(None), |set| scope.element(&set, member))?;
    Ok(Reply::Integer(i64::from(found.is_some())))
}

pub(crate) fn smismember(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, members @ ..] = args else { return Err(Stop::SYNTAX) };
    let found = match set(scope, key)? {
        Some(set) => scope.elements(&set, members.iter().map(|member| &member[..]))?,
        None => vec![None; members.len()],
    };
    Ok(Reply::Array(found.into_iter().map(|found| Reply::Integer(i64::from(found.is_some()))).collect()))
}

pub(crate) fn smembers(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    combined(scope, args, union)
}

pub(crate) fn scard(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::length(set(scope, key)?.map_or(0, |set| set.len())))
}

pub(crate) fn smove(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, from, to, member] = args else { return Err(Stop::SYNTAX) };
    let Some(mut source) = set(scope, from)? else {
        // As in Redis, the kind of the other key does not matter then.
        return Ok(Reply::Integer(0));
    };
    set(scope, to)?;
    if scope.element(&source, member)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    if from == to {
        return Ok(Reply::Integer(1));
    }
    let mut target = scope.collection_or_new(to, Type::Set)?;
    scope.elements_to_change(&target, [&member[..]])?;
    scope.remove_element(&mut source, member);
    scope.save(source);
    if scope.put_new(&mut target, member) {
        scope.save(target);
    }
    Ok(Reply::Integer(1))
}

pub(crate) fn spop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let count = match options {
        [] => None,
        [count] => Some(count_of(count)?),
        _ => return Err(Stop::SYNTAX),
    };
    let choice = Choice { count, with_values: false };
    let of_members = |reply| match reply {
        Reply::Array(members) => Reply::Set(members),
        one => one,
    };
    let Some(mut set) = set(scope, key)? else { return Ok(of_members(choice.nothing())) };
    let chosen = sample(scope, &set, set.range(&[], None), choice)?;
    for (member, _) in &chosen {
        scope.remove_element(&mut set, member);
    }
    if !chosen.is_empty() {
        scope.save(set);
    }
    Ok(of_members(choice.reply(chosen.into_iter().map(|(member, _)| (member, Reply::Nil)))))
}

pub(crate) fn srandmember(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    if options.len() > 1 {
        return Err(Stop::SYNTAX);
    }
    let choice = Choice::parse(options, b"")?;
    let Some(set) = set(scope, key)? else { return Ok(choice.nothing()) };
    let chosen = sample(scope, &set, set.range(&[], None), choice)?;
    Ok(choice.reply(chosen.into_iter().map(|(member, _)| (member, Reply::Nil))))
}

type Members = BTreeSet<Bytes>;

fn members(scope: &Scope<'_>, set: &Collection) -> Outcome<Members> {
    Ok(scope.all(set)?.into_iter().map(|(member, _)| member).collect())
}

/// What several sets are made into.
type Combine = fn(&Scope<'_>, &[Bytes]) -> Outcome<Members>;

/// Those of `members` for which `set` says what is `wanted`.
fn select(scope: &Scope<'_>, members: Members, set: &Collection, wanted: bool) -> Outcome<Members> {
    let found = scope.elements(set, members.iter().map(|member| &member[..]))?;
    let selected = members.into_iter().zip(found).filter(|(_, found)| found.is_some() == wanted);
    Ok(selected.map(|(member, _)| member).collect())
}

fn inter(scope: &Scope<'_>, keys: &[Bytes]) -> Outcome<Members> {
    let sets: Vec<_> = keys.iter().map(|key| set(scope, key)).collect::<Outcome<_>>()?;
    let Some(mut sets) = sets.into_iter().collect::<Option<Vec<_>>>() else { return Ok(Members::new()) };
    sets.sort_by_key(Collection::len);
    let Some((smallest, others)) = sets.split_first() else { return Ok(Members::new()) };
    others.iter().try_fold(members(scope, smallest)?, |left, set| select(scope, left, set, true))
}

fn union(scope: &Scope<'_>, keys: &[Bytes]) -> Outcome<Members> {
    let sets: Vec<_> = keys.iter().map(|key| set(scope, key)).collect::<Outcome<_>>()?;
    let mut all = Members::new();
    for set in sets.into_iter().flatten() {
        all.extend(members(scope, &set)?);
        if all.len() > ELEMENTS_MAX {
            return Err(Stop::error(format!("ERR the union has more than {ELEMENTS_MAX} members")));
        }
    }
    Ok(all)
}

fn diff(scope: &Scope<'_>, keys: &[Bytes]) -> Outcome<Members> {
    let sets: Vec<_> = keys.iter().map(|key| set(scope, key)).collect::<Outcome<_>>()?;
    let Some((Some(first), others)) = sets.split_first() else { return Ok(Members::new()) };
    let others = others.iter().flatten();
    others.into_iter().try_fold(members(scope, first)?, |left, set| select(scope, left, set, false))
}

fn combined(scope: &Scope<'_>, args: &[Bytes], combine: Combine) -> Outcome {
    let members = combine(scope, args.get(1..).unwrap_or_default())?;
    Ok(Reply::Set(members.into_iter().map(Reply::Bulk).collect()))
}

pub(crate) fn sinter(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    combined(scope, args, inter)
}

pub(crate) fn sunion(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    combined(scope, args, union)
}

pub(crate) fn sdiff(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    combined(scope, args, diff)
}

/// The `LIMIT` of the size of an intersection.
pub(crate) fn limit_of(text: &[u8]) -> Outcome<usize> {
    integer(text).and_then(|limit| usize::try_from(limit).ok()).ok_or(Stop::error("ERR LIMIT can't be negative"))
}

pub(crate) fn sintercard(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, count, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let count = integer(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(Stop::error("ERR numkeys should be greater than 0"))?;
    let (keys, options) =
        rest.split_at_checked(count).ok_or(Stop::error("ERR Number of keys can't be greater than number of args"))?;
    let mut limit = 0;
    for option in named_values(options) {
        match option? {
            (word, value) if word == b"limit" => limit = limit_of(value)?,
            _ => return Err(Stop::SYNTAX),
        }
    }
    let found = inter(scope, keys)?.len();
    Ok(Reply::length(if limit == 0 { found } else { found.min(limit) }))
}

fn store(scope: &mut Scope<'_>, args: &[Bytes], combine: Combine) -> Outcome {
    let [_, target, keys @ ..] = args else { return Err(Stop::SYNTAX) };
    let members = combine(scope, keys)?;
    scope.find(target)?;
    if members.is_empty() {
        scope.change(target, None);
        return Ok(Reply::Integer(0));
    }
    let mut set = scope.new_collection(target, Type::Set)?;
    for member in &members {
        scope.put_element(&mut set, member, Bytes::new());
    }
    scope.save(set);
    Ok(Reply::length(members.len()))
}

pub(crate) fn sinterstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    store(scope, args, inter)
}

pub(crate) fn sunionstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    store(scope, args, union)
}

pub(crate) fn sdiffstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    store(scope, args, diff)
}
