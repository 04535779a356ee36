//! Commands on lists, without those that wait. The elements lie side by side, each at its place: both ends and any
//! place are found at once, while an element that comes or goes in the middle moves all those on the shorter side.

use bytes::Bytes;
use nokv_spaces::{LIST_BEGIN, Type};

use super::collections::{Collection, ELEMENTS_MAX};
use super::score_range::places;
use super::sorted_sets::pop_options;
use super::string_options::named_values;
use super::strings::wrong_number;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{count_of, integer, within};
use crate::redis::protocol::reply::Reply;

/// Elements up to which each is read by itself, together with those of other commands.
const SINGLE_MAX: usize = 32;
/// Elements that a search reads in its first step.
const SEARCHED_FIRST: usize = 64;

fn list(scope: &Scope<'_>, key: &Bytes) -> Outcome<Option<Collection>> {
    scope.collection(key, Type::List)
}

fn list_or_new(scope: &Scope<'_>, key: &Bytes) -> Outcome<Collection> {
    let mut list = scope.collection_or_new(key, Type::List)?;
    if list.head.first == 0 {
        list.head.first = LIST_BEGIN;
    }
    Ok(list)
}

/// The part of an element, counted from the first one.
fn part(list: &Collection, place: usize) -> [u8; 8] {
    list.head.first.wrapping_add(place as u64).to_be_bytes()
}

/// The elements from one place on.
fn values(scope: &Scope<'_>, list: &Collection, first: usize, count: usize) -> Outcome<Vec<Bytes>> {
    values_as(scope, list, first, count, |value| value)
}

/// What `make` makes of each of them.
fn values_as<T>(
    scope: &Scope<'_>,
    list: &Collection,
    first: usize,
    count: usize,
    make: impl Fn(Bytes) -> T,
) -> Outcome<Vec<T>> {
    if count > ELEMENTS_MAX {
        return Err(list.too_large());
    }
    if count <= SINGLE_MAX {
        let parts: Vec<_> = (first..first + count).map(|place| part(list, place)).collect();
        return Ok(scope.elements(list, parts.iter().map(|part| &part[..]))?.into_iter().flatten().map(make).collect());
    }
    let range = list.range(&part(list, first), Some(&part(list, first + count)));
    scope.span_values(list, range, count, make)
}

/// The elements at one end, the outermost first, up to the `wanted`th that equals `value`; or else `count_max` of them.
/// They are read in growing steps, so that a match near that end costs the same in a list of any length.
fn up_to_match(
    scope: &Scope<'_>,
    list: &Collection,
    (value, wanted): (&Bytes, usize),
    count_max: usize,
    is_last: bool,
) -> Outcome<Vec<Bytes>> {
    let mut count = SEARCHED_FIRST.min(count_max);
    loop {
        let mut read = values(scope, list, if is_last { list.len() - count } else { 0 }, count)?;
        if is_last {
            read.reverse();
        }
        let mut matches = read.iter().enumerate().filter(|(_, element)| *element == value);
        if let Some((place, _)) = matches.nth(wanted.saturating_sub(1)) {
            read.truncate(place + 1);
            return Ok(read);
        }
        if count == count_max {
            return Ok(read);
        }
        count = if count < ELEMENTS_MAX { (count * 8).min(ELEMENTS_MAX).min(count_max) } else { count_max };
    }
}

impl Scope<'_> {
    /// Replaces `count` elements at one end by `new`, the outermost first.
    fn replace_end(&mut self, list: &mut Collection, count: usize, new: Vec<Bytes>, is_last: bool) {
        self.drop_end(list, count, is_last);
        new.into_iter().rev().for_each(|value| self.push(list, value, is_last));
    }

    fn push(&mut self, list: &mut Collection, value: Bytes, is_last: bool) {
        let place = if is_last { list.len() } else { 0 };
        list.head.first = list.head.first.wrapping_sub(u64::from(!is_last));
        list.head.count += 1;
        self.change_element(list, &part(list, place), Some(value));
    }

    /// Removes so many elements at one end.
    fn drop_end(&mut self, list: &mut Collection, count: usize, is_last: bool) {
        let first = if is_last { list.len() - count } else { 0 };
        (first..first + count).for_each(|place| self.change_element(list, &part(list, place), None));
        list.head.count -= count as u64;
        list.head.first = list.head.first.wrapping_add(if is_last { 0 } else { count as u64 });
    }

    /// Makes `new` of a list that was `old`, and moves the fewer elements for it.
    fn rewrite(&mut self, list: &mut Collection, old: &[Bytes], new: Vec<Bytes>) {
        let same_before = old.iter().zip(&new).take_while(|(one, other)| one == other).count();
        let same_behind = old.iter().rev().zip(new.iter().rev()).take_while(|(one, other)| one == other).count();
        let is_first_kept = same_before >= same_behind;
        let changed = if is_first_kept { same_before..usize::MAX } else { 0..new.len() - same_behind };
        if !is_first_kept {
            // The last element stays at its place.
            (new.len()..old.len()).for_each(|place| self.change_element(list, &part(list, place - new.len()), None));
            list.head.first = list.head.first.wrapping_add(old.len() as u64).wrapping_sub(new.len() as u64);
        } else {
            (new.len()..old.len()).for_each(|place| self.change_element(list, &part(list, place), None));
        }
        list.head.count = new.len() as u64;
        let changed = new.into_iter().enumerate().filter(|(place, _)| changed.contains(place));
        changed.for_each(|(place, value)| self.change_element(list, &part(list, place), Some(value)));
    }
}

fn push(scope: &mut Scope<'_>, args: &[Bytes], is_last: bool, creates: bool) -> Outcome {
    let [_, key, values @ ..] = args else { return Err(Stop::SYNTAX) };
    if !creates && list(scope, key)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    values.iter().try_for_each(|value| scope.fits(value.len()))?;
    let mut list = list_or_new(scope, key)?;
    values.iter().for_each(|value| scope.push(&mut list, value.clone(), is_last));
    let length = list.len();
    scope.save(list);
    Ok(Reply::length(length))
}

pub(crate) fn lpush(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    push(scope, args, false, true)
}

pub(crate) fn rpush(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    push(scope, args, true, true)
}

pub(crate) fn lpushx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    push(scope, args, false, false)
}

pub(crate) fn rpushx(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    push(scope, args, true, false)
}

/// Removes elements at one end and returns them, the outermost first.
fn take(scope: &mut Scope<'_>, mut list: Collection, count: usize, is_last: bool) -> Outcome<Vec<Reply>> {
    let count = count.min(list.len());
    let mut taken = values(scope, &list, if is_last { list.len() - count } else { 0 }, count)?;
    if is_last {
        taken.reverse();
    }
    if count > 0 {
        scope.drop_end(&mut list, count, is_last);
        scope.save(list);
    }
    Ok(taken.into_iter().map(Reply::Bulk).collect())
}

fn pop(scope: &mut Scope<'_>, args: &[Bytes], is_last: bool) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let count = match options {
        [] => None,
        [count] => Some(count_of(count)?),
        _ => return Err(wrong_number(if is_last { "rpop" } else { "lpop" })),
    };
    let Some(list) = list(scope, key)? else {
        return Ok(if count.is_some() { Reply::NilArray } else { Reply::Nil });
    };
    let mut taken = take(scope, list, count.unwrap_or(1), is_last)?;
    Ok(if count.is_some() { Reply::Array(taken) } else { taken.pop().unwrap_or(Reply::Nil) })
}

pub(crate) fn lpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    pop(scope, args, false)
}

pub(crate) fn rpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    pop(scope, args, true)
}

pub(crate) fn lmpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let (keys, is_last, count) = pop_options(args, [b"left", b"right"])?;
    for key in keys {
        if let Some(list) = list(scope, key)? {
            let taken = take(scope, list, count, is_last)?;
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Array(taken)]));
        }
    }
    Ok(Reply::NilArray)
}

pub(crate) fn llen(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::length(list(scope, key)?.map_or(0, |list| list.len())))
}

pub(crate) fn lrange(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, start, end] = args else { return Err(Stop::SYNTAX) };
    let (start, end) = (integer(start).ok_or(Stop::NOT_AN_INTEGER)?, integer(end).ok_or(Stop::NOT_AN_INTEGER)?);
    let Some(list) = list(scope, key)? else { return Ok(Reply::Array(Vec::new())) };
    let Some((first, count)) = places(start, end, list.len()) else { return Ok(Reply::Array(Vec::new())) };
    values_as(scope, &list, first, count, Reply::Bulk).map(Reply::Array)
}

/// The place that an index names, if there is one.
fn place(list: &Collection, index: &[u8]) -> Outcome<Option<usize>> {
    let index = integer(index).ok_or(Stop::NOT_AN_INTEGER)?;
    Ok(places(index, index, list.len()).map(|(place, _)| place))
}

pub(crate) fn lindex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, index] = args else { return Err(Stop::SYNTAX) };
    let Some(list) = list(scope, key)? else { return Ok(Reply::Nil) };
    let Some(place) = place(&list, index)? else { return Ok(Reply::Nil) };
    Ok(scope.element(&list, &part(&list, place))?.map_or(Reply::Nil, Reply::Bulk))
}

pub(crate) fn lset(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, index, value] = args else { return Err(Stop::SYNTAX) };
    let list = list(scope, key)?.ok_or(Stop::error("ERR no such key"))?;
    scope.fits(value.len())?;
    let place = place(&list, index)?.ok_or(Stop::error("ERR index out of range"))?;
    scope.change_element(&list, &part(&list, place), Some(value.clone()));
    scope.save(list);
    Ok(Reply::OK)
}

pub(crate) fn ltrim(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, start, end] = args else { return Err(Stop::SYNTAX) };
    let (start, end) = (integer(start).ok_or(Stop::NOT_AN_INTEGER)?, integer(end).ok_or(Stop::NOT_AN_INTEGER)?);
    let Some(mut list) = list(scope, key)? else { return Ok(Reply::OK) };
    let Some((first, count)) = places(start, end, list.len()) else {
        // Nothing is left: the elements go with the entry.
        scope.change(key, None);
        return Ok(Reply::OK);
    };
    if count < scope.limits.transaction_keys && list.len() - count >= scope.limits.transaction_keys {
        // The removals do not fit a transaction. The rest becomes a new list, and the old one is swept.
        let kept = values(scope, &list, first, count)?;
        let mut new = scope.new_collection(key, Type::List)?;
        (new.head.first, new.ends_at_ms) = (LIST_BEGIN, list.ends_at_ms);
        kept.into_iter().for_each(|value| scope.push(&mut new, value, true));
        scope.save(new);
        return Ok(Reply::OK);
    }
    let behind = list.len() - first - count;
    scope.drop_end(&mut list, behind, true);
    scope.drop_end(&mut list, first, false);
    scope.save(list);
    Ok(Reply::OK)
}

pub(crate) fn lrem(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, count, value] = args else { return Err(Stop::SYNTAX) };
    let count = integer(count).ok_or(Stop::NOT_AN_INTEGER)?;
    let Some(mut list) = list(scope, key)? else { return Ok(Reply::Integer(0)) };
    if count != 0 {
        let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        let mut end = up_to_match(scope, &list, (value, wanted), list.len(), count < 0)?;
        if end.len() <= list.len() / 2 {
            let replaced = end.len();
            end.retain(|element| element != value);
            scope.replace_end(&mut list, replaced, end, count < 0);
            scope.save(list);
            return Ok(Reply::length(wanted));
        }
    }
    let old = values(scope, &list, 0, list.len())?;
    let mut left = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let mut stays = |element: &Bytes| {
        let goes = element == value && left > 0;
        left -= u64::from(goes);
        !goes
    };
    let mut new: Vec<_> = old.clone();
    if count < 0 {
        new.reverse();
        new.retain(&mut stays);
        new.reverse();
    } else {
        new.retain(&mut stays);
    }
    let removed = old.len() - new.len();
    if removed > 0 {
        scope.rewrite(&mut list, &old, new);
        scope.save(list);
    }
    Ok(Reply::length(removed))
}

pub(crate) fn linsert(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, side, pivot, value] = args else { return Err(Stop::SYNTAX) };
    let behind = match &side.to_ascii_lowercase()[..] {
        b"before" => 0,
        b"after" => 1,
        _ => return Err(Stop::SYNTAX),
    };
    scope.fits(value.len())?;
    let Some(mut list) = list(scope, key)? else { return Ok(Reply::Integer(0)) };
    let mut front = up_to_match(scope, &list, (pivot, 1), list.len(), false)?;
    if front.last() != Some(pivot) {
        return Ok(Reply::Integer(-1));
    }
    let place = front.len() - 1 + behind;
    if place <= list.len() / 2 {
        front.truncate(place);
        front.push(value.clone());
        scope.replace_end(&mut list, place, front, false);
    } else {
        let old = values(scope, &list, 0, list.len())?;
        let mut new = old.clone();
        new.insert(place, value.clone());
        scope.rewrite(&mut list, &old, new);
    }
    let length = list.len();
    scope.save(list);
    Ok(Reply::length(length))
}

/// Whether an argument names the right end of a list, and not the left.
pub(crate) fn is_right(end: &[u8]) -> Outcome<bool> {
    match &end.to_ascii_lowercase()[..] {
        b"left" => Ok(false),
        b"right" => Ok(true),
        _ => Err(Stop::SYNTAX),
    }
}

pub(crate) fn lmove(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, from, to, source_end, target_end] = args else { return Err(Stop::SYNTAX) };
    move_one(scope, from, to, (is_right(source_end)?, is_right(target_end)?))
}

pub(crate) fn rpoplpush(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, from, to] = args else { return Err(Stop::SYNTAX) };
    move_one(scope, from, to, (true, false))
}

fn move_one(scope: &mut Scope<'_>, from: &Bytes, to: &Bytes, ends: (bool, bool)) -> Outcome {
    let Some(mut source) = list(scope, from)? else { return Ok(Reply::Nil) };
    let place = if ends.0 { source.len().saturating_sub(1) } else { 0 };
    let mut target = if from == to { None } else { Some(list_or_new(scope, to)?) };
    let Some(value) = scope.element(&source, &part(&source, place))? else { return Ok(Reply::Nil) };
    scope.drop_end(&mut source, 1, ends.0);
    scope.push(target.as_mut().unwrap_or(&mut source), value.clone(), ends.1);
    scope.save(source);
    target.into_iter().for_each(|target| scope.save(target));
    Ok(Reply::Bulk(value))
}

pub(crate) fn lpos(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, value, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let (mut rank, mut count, mut compared) = (1, None, 0);
    for option in named_values(options) {
        let (word, number) = option?;
        let number = integer(number);
        let positive = number.and_then(|number| usize::try_from(number).ok());
        match &word[..] {
            b"rank" => {
                rank = number.ok_or(Stop::NOT_AN_INTEGER)?;
                within(rank, -i64::MAX..=i64::MAX)?;
                if rank == 0 {
                    return Err(Stop::error(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                         negative to start from the end of the list",
                    ));
                }
            }
            b"count" => count = Some(positive.ok_or(Stop::error("ERR COUNT can't be negative"))?),
            b"maxlen" => compared = positive.ok_or(Stop::error("ERR MAXLEN can't be negative"))?,
            _ => return Err(Stop::SYNTAX),
        }
    }
    let nothing = if count.is_some() { Reply::Array(Vec::new()) } else { Reply::Nil };
    let Some(list) = list(scope, key)? else { return Ok(nothing) };
    let length = list.len();
    let compared = if compared == 0 { length } else { compared.min(length) };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let wanted = if count == Some(0) { usize::MAX } else { skipped.saturating_add(count.unwrap_or(1)) };
    let end = up_to_match(scope, &list, (value, wanted), compared, rank < 0)?;
    let matches = end.iter().enumerate().filter(|(_, element)| *element == value);
    let mut found = matches.skip(skipped).map(|(at, _)| Reply::length(if rank < 0 { length - 1 - at } else { at }));
    Ok(if count.is_some() { Reply::Array(found.collect()) } else { found.next().unwrap_or(Reply::Nil) })
}
