//! Commands on sorted sets. A member has two elements: one that has its score, and one that has its place in the order
//! of scores. So a score is found without the order, and the first of many without the rest.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_spaces::{Score, Type};

use super::collections::Collection;
use super::sample::Choice;
use super::sample::sample;
use super::score_range::all_in_order;
use super::string_options::named_values;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{count_of, float, integer};
use crate::redis::protocol::reply::Reply;

/// A member with its score.
pub(crate) type Scored = (Bytes, f64);

const MEMBER: u8 = 0;
const ORDER: u8 = 1;

pub(crate) fn sorted_set(scope: &Scope<'_>, key: &Bytes) -> Outcome<Option<Collection>> {
    scope.collection(key, Type::SortedSet)
}

/// The element that has a member's score.
pub(crate) fn member_part(member: &[u8]) -> Vec<u8> {
    [&[MEMBER], member].concat()
}

/// The element that has a member's place in the order.
pub(crate) fn order_part(score: Score, member: &[u8]) -> Vec<u8> {
    [&[ORDER], &score.0[..], member].concat()
}

/// All elements that have scores, by member.
pub(crate) fn by_member(set: &Collection) -> ScanRange {
    set.range(&[MEMBER], Some(&[ORDER]))
}

/// All elements that have places.
pub(crate) fn by_score(set: &Collection) -> ScanRange {
    set.range(&[ORDER], None)
}

pub(crate) fn score_of(value: &[u8]) -> f64 {
    value.try_into().map_or(f64::NAN, |bytes| Score(bytes).number())
}

/// The member that an element of either kind belongs to, with its score.
pub(crate) fn scored((part, value): (Bytes, Bytes)) -> Scored {
    if part.first() == Some(&MEMBER) {
        return (part.slice(1..), score_of(&value));
    }
    let behind = part.len().min(1 + size_of::<Score>());
    (part.slice(behind..), score_of(part.get(1..behind).unwrap_or_default()))
}

impl Scope<'_> {
    pub(crate) fn score(&self, set: &Collection, member: &[u8]) -> Outcome<Option<f64>> {
        Ok(self.element(set, &member_part(member))?.map(|value| score_of(&value)))
    }

    /// Gives a member another score than it had, or a first one.
    pub(crate) fn set_score(&mut self, set: &mut Collection, member: &[u8], old: Option<f64>, new: f64) {
        match old {
            Some(old) => self.change_element(set, &order_part(Score::new(old), member), None),
            None => set.head.count += 1,
        }
        let score = Score::new(new);
        self.change_element(set, &order_part(score, member), Some(Bytes::new()));
        self.change_element(set, &member_part(member), Some(Bytes::copy_from_slice(&score.0)));
    }

    pub(crate) fn remove_scored(&mut self, set: &mut Collection, members: &[Scored]) {
        for (member, score) in members {
            self.change_element(set, &order_part(Score::new(*score), member), None);
            self.change_element(set, &member_part(member), None);
        }
        set.head.count = set.head.count.saturating_sub(members.len() as u64);
    }
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Debug, Default)]
struct Rule {
    if_absent: bool,
    if_present: bool,
    if_greater: bool,
    if_less: bool,
    counts_changed: bool,
    adds: bool,
}

impl Rule {
    /// The options, and the scores and members behind them.
    fn parse(mut args: &[Bytes]) -> Outcome<(Self, &[Bytes])> {
        let mut rule = Self::default();
        while let [word, rest @ ..] = args {
            match &word.to_ascii_lowercase()[..] {
                b"nx" => rule.if_absent = true,
                b"xx" => rule.if_present = true,
                b"gt" => rule.if_greater = true,
                b"lt" => rule.if_less = true,
                b"ch" => rule.counts_changed = true,
                b"incr" => rule.adds = true,
                _ => break,
            }
            args = rest;
        }
        if args.is_empty() || !args.len().is_multiple_of(2) {
            return Err(Stop::SYNTAX);
        }
        if rule.if_absent && rule.if_present {
            return Err(Stop::error("ERR XX and NX options at the same time are not compatible"));
        }
        if (rule.if_greater || rule.if_less) && rule.if_absent || rule.if_greater && rule.if_less {
            return Err(Stop::error("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if rule.adds && args.len() > 2 {
            return Err(Stop::error("ERR INCR option supports a single increment-element pair"));
        }
        Ok((rule, args))
    }

    /// The score that a member gets, if it gets one.
    fn score(self, old: Option<f64>, given: f64) -> Outcome<Option<f64>> {
        let Some(old) = old else { return Ok((!self.if_present).then_some(given)) };
        if self.if_absent {
            return Ok(None);
        }
        let new = if self.adds { old + given } else { given };
        if new.is_nan() {
            return Err(Stop::error("ERR resulting score is not a number (NaN)"));
        }
        Ok((!(self.if_greater && new <= old || self.if_less && new >= old)).then_some(new))
    }
}

const NO_FLOAT: Stop = Stop::Error(std::borrow::Cow::Borrowed("ERR value is not a valid float"));

pub(crate) fn zadd(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let (rule, pairs) = Rule::parse(rest)?;
    add(scope, key, rule, pairs)
}

pub(crate) fn zincrby(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, pair @ ..] = args else { return Err(Stop::SYNTAX) };
    let (rule, pair) = Rule::parse(pair)?;
    add(scope, key, Rule { adds: true, ..rule }, pair)
}

fn add(scope: &mut Scope<'_>, key: &Bytes, rule: Rule, pairs: &[Bytes]) -> Outcome {
    let (pairs, _) = pairs.as_chunks();
    let given = pairs.iter().map(|[score, member]| Ok((float(score).ok_or(NO_FLOAT)?, member)));
    let given = given.collect::<Outcome<Vec<_>>>()?;
    let mut set = match sorted_set(scope, key)? {
        Some(set) => set,
        None if rule.if_present => return Ok(if rule.adds { Reply::Nil } else { Reply::Integer(0) }),
        None => scope.new_collection(key, Type::SortedSet)?,
    };
    // The longer one of the two elements has to fit.
    scope.fits_key(&set, given.iter().map(|(_, member)| member.len() + 1 + size_of::<Score>()))?;
    let parts: Vec<_> = given.iter().map(|(_, member)| member_part(member)).collect();
    scope.elements(&set, parts.iter().map(|part| &part[..]))?;
    let (mut added, mut changed, mut last) = (0, 0, None);
    for (score, member) in given {
        let old = scope.score(&set, member)?;
        last = rule.score(old, score)?;
        let Some(new) = last.filter(|new| old != Some(*new)) else { continue };
        scope.set_score(&mut set, member, old, new);
        added += i64::from(old.is_none());
        changed += 1;
    }
    if changed > 0 {
        scope.save(set);
    }
    Ok(match rule.adds {
        true => last.map_or(Reply::Nil, Reply::Double),
        false => Reply::Integer(if rule.counts_changed { changed } else { added }),
    })
}

pub(crate) fn zrem(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, members @ ..] = args else { return Err(Stop::SYNTAX) };
    let Some(mut set) = sorted_set(scope, key)? else { return Ok(Reply::Integer(0)) };
    let scores = scores(scope, &set, members)?;
    let found = members.iter().cloned().zip(scores).filter_map(|(member, score)| Some((member, score?)));
    // One that is named twice goes once.
    let found: BTreeMap<_, _> = found.collect();
    let found: Vec<_> = found.into_iter().collect();
    if !found.is_empty() {
        scope.remove_scored(&mut set, &found);
        scope.save(set);
    }
    Ok(Reply::length(found.len()))
}

fn scores(scope: &Scope<'_>, set: &Collection, members: &[Bytes]) -> Outcome<Vec<Option<f64>>> {
    let parts: Vec<_> = members.iter().map(|member| member_part(member)).collect();
    let found = scope.elements(set, parts.iter().map(|part| &part[..]))?;
    Ok(found.into_iter().map(|value| value.map(|value| score_of(&value))).collect())
}

pub(crate) fn zscore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, member] = args else { return Err(Stop::SYNTAX) };
    let found = sorted_set(scope, key)?.map_or(Ok(None), |set| scope.score(&set, member))?;
    Ok(found.map_or(Reply::Nil, Reply::Double))
}

pub(crate) fn zmscore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, members @ ..] = args else { return Err(Stop::SYNTAX) };
    let found = match sorted_set(scope, key)? {
        Some(set) => scores(scope, &set, members)?,
        None => vec![None; members.len()],
    };
    Ok(Reply::Array(found.into_iter().map(|score| score.map_or(Reply::Nil, Reply::Double)).collect()))
}

pub(crate) fn zcard(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    Ok(Reply::length(sorted_set(scope, key)?.map_or(0, |set| set.len())))
}

pub(crate) fn zrandmember(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let choice = Choice::parse(options, b"withscores")?;
    let Some(set) = sorted_set(scope, key)? else { return Ok(choice.nothing()) };
    let chosen = sample(scope, &set, by_member(&set), choice)?;
    Ok(choice.reply(chosen.into_iter().map(scored).map(|(member, score)| (member, Reply::Double(score)))))
}

/// Removes the first members, or the last ones, and returns them.
fn pop(scope: &mut Scope<'_>, mut set: Collection, count: usize, is_reverse: bool) -> Outcome<Vec<(Reply, Reply)>> {
    let popped = all_in_order(scope, &set, by_score(&set), count, is_reverse)?;
    if !popped.is_empty() {
        scope.remove_scored(&mut set, &popped);
        scope.save(set);
    }
    Ok(popped.into_iter().map(|(member, score)| (Reply::Bulk(member), Reply::Double(score))).collect())
}

fn pop_from(scope: &mut Scope<'_>, args: &[Bytes], is_reverse: bool) -> Outcome {
    let [_, key, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let count = match options {
        [] => None,
        [count] => Some(count_of(count)?),
        _ => return Err(Stop::SYNTAX),
    };
    let Some(set) = sorted_set(scope, key)? else { return Ok(Reply::Array(Vec::new())) };
    let popped = pop(scope, set, count.unwrap_or(1), is_reverse)?;
    // A single one is no pair among others.
    Ok(match count {
        Some(_) => Reply::Pairs(popped),
        None => Reply::Array(popped.into_iter().flat_map(|(member, score)| [member, score]).collect()),
    })
}

pub(crate) fn zpopmin(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    pop_from(scope, args, false)
}

pub(crate) fn zpopmax(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    pop_from(scope, args, true)
}

/// The keys, the end and the number that `ZMPOP` and `LMPOP` name.
pub(crate) fn pop_options<'a>(args: &'a [Bytes], ends: [&[u8]; 2]) -> Outcome<(&'a [Bytes], bool, usize)> {
    let positive =
        |text: &Bytes| integer(text).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let [_, count, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let count = positive(count).ok_or(Stop::error("ERR numkeys should be greater than 0"))?;
    let (keys, options) = rest.split_at_checked(count).ok_or(Stop::SYNTAX)?;
    let [end, options @ ..] = options else { return Err(Stop::SYNTAX) };
    let is_last = ends.iter().position(|known| end.eq_ignore_ascii_case(known)).ok_or(Stop::SYNTAX)? == 1;
    let mut popped = None;
    for option in named_values(options) {
        match option? {
            (word, count) if word == b"count" && popped.is_none() => {
                popped = Some(positive(count).ok_or(Stop::error("ERR count should be greater than 0"))?);
            }
            _ => return Err(Stop::SYNTAX),
        }
    }
    Ok((keys, is_last, popped.unwrap_or(1)))
}

pub(crate) fn zmpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let (keys, is_reverse, count) = pop_options(args, [b"min", b"max"])?;
    for key in keys {
        if let Some(set) = sorted_set(scope, key)? {
            let popped = pop(scope, set, count, is_reverse)?;
            let pairs = popped.into_iter().map(|(member, score)| Reply::Array(vec![member, score]));
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Array(pairs.collect())]));
        }
    }
    Ok(Reply::NilArray)
}
