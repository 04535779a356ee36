//! Several sorted sets made into one, with weights; plain sets take part with scores of 1.
//! An intersection and a difference read one of them whole, and ask the others for its members.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_spaces::Type;

use super::collections::{Collection, ELEMENTS_MAX};
use super::score_range::{members, store};
use super::sets::limit_of;
use super::sorted_sets::{Scored, by_member, member_part, score_of, scored};
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{float, integer};
use crate::redis::protocol::reply::Reply;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Union,
    Inter,
    Diff,
}

#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => number(one + other),
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

/// Infinities that cancel out are nothing.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One of the sets, with its weight; `None`: there is none at the key.
struct Source {
    set: Option<(Collection, Type)>,
    weight: f64,
}

impl Source {
    fn open(scope: &Scope<'_>, key: &Bytes) -> Outcome<Self> {
        let type_ = match scope.find(key)? {
            Some(value) if value.type_ == Type::Set => Type::Set,
            // Other kinds are refused by this one's name.
            _ => Type::SortedSet,
        };
        Ok(Self { set: scope.collection(key, type_)?.map(|set| (set, type_)), weight: 1.0 })
    }

    fn len(&self) -> usize {
        self.set.as_ref().map_or(0, |(set, _)| set.len())
    }

    fn all(&self, scope: &Scope<'_>) -> Outcome<Vec<Scored>> {
        let Some((set, type_)) = &self.set else { return Ok(Vec::new()) };
        if set.len() > ELEMENTS_MAX {
            return Err(set.too_large());
        }
        let found = match type_ {
            Type::Set => scope.all(set)?.into_iter().map(|(member, _)| (member, 1.0)).collect(),
            _ => scope.span(set, by_member(set), usize::MAX, false)?.into_iter().map(scored).collect::<Vec<_>>(),
        };
        Ok(found.into_iter().map(|(member, score)| (member, number(score * self.weight))).collect())
    }

    fn scores<'m>(&self, scope: &Scope<'_>, asked: impl Iterator<Item = &'m Bytes>) -> Outcome<Vec<Option<f64>>> {
        let Some((set, type_)) = &self.set else { return Ok(asked.map(|_| None).collect()) };
        let is_plain = *type_ == Type::Set;
        let parts: Vec<_> = asked.map(|member| if is_plain { member.to_vec() } else { member_part(member) }).collect();
        let found = scope.elements(set, parts.iter().map(|part| &part[..]))?;
        let score = |value: Bytes| if is_plain { 1.0 } else { score_of(&value) };
        // As in Redis, a product that is not a number is left to the aggregate.
        Ok(found.into_iter().map(|value| value.map(|value| score(value) * self.weight)).collect())
    }
}

struct Query {
    kind: Kind,
    sources: Vec<Source>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Of `ZINTERCARD`; 0 is none.
    limit: usize,
}

impl Query {
    /// The number of keys, the keys and the options behind them.
    fn parse(scope: &Scope<'_>, kind: Kind, args: &[Bytes], command: &str, may_have_scores: bool) -> Outcome<Self> {
        let [count, rest @ ..] = args else { return Err(Stop::SYNTAX) };
        let count = integer(count).ok_or(Stop::NOT_AN_INTEGER)?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let none = || Stop::error(format!("ERR at least 1 input key is needed for '{command}' command"));
        let (keys, mut options) = rest.split_at_checked(count.ok_or_else(none)?).ok_or(Stop::SYNTAX)?;
        let sources = keys.iter().map(|key| Source::open(scope, key)).collect::<Outcome<_>>()?;
        let mut query = Self { kind, sources, aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        let only_counts = command == "zintercard";
        let has_weights = kind != Kind::Diff && !only_counts;
        while let [word, after @ ..] = options {
            options = after;
            match &word.to_ascii_lowercase()[..] {
                b"withscores" if may_have_scores => query.with_scores = true,
                b"weights" if has_weights => {
                    let (weights, after) = after.split_at_checked(keys.len()).ok_or(Stop::SYNTAX)?;
                    for (source, weight) in query.sources.iter_mut().zip(weights) {
                        source.weight = float(weight).ok_or(Stop::error("ERR weight value is not a float"))?;
                    }
                    options = after;
                }
                b"aggregate" if has_weights => {
                    let [word, after @ ..] = after else { return Err(Stop::SYNTAX) };
                    query.aggregate = match &word.to_ascii_lowercase()[..] {
                        b"sum" => Aggregate::Sum,
                        b"min" => Aggregate::Min,
                        b"max" => Aggregate::Max,
                        _ => return Err(Stop::SYNTAX),
                    };
                    options = after;
                }
                b"limit" if only_counts => {
                    let [limit, after @ ..] = after else { return Err(Stop::SYNTAX) };
                    (query.limit, options) = (limit_of(limit)?, after);
                }
                _ => return Err(Stop::SYNTAX),
            }
        }
        Ok(query)
    }

    /// The members in order of their scores.
    fn run(mut self, scope: &Scope<'_>) -> Outcome<Vec<Scored>> {
        // Sums depend on the order, and this is Redis's.
        if self.kind != Kind::Diff {
            self.sources.sort_by_key(Source::len);
        }
        let Some((first, others)) = self.sources.split_first() else { return Ok(Vec::new()) };
        let mut found: BTreeMap<Bytes, f64> = first.all(scope)?.into_iter().collect();
        for other in others {
            if self.kind == Kind::Union {
                for (member, score) in other.all(scope)? {
                    let old = found.get(&member).copied();
                    found.insert(member, old.map_or(score, |old| self.aggregate.of(old, score)));
                }
                if found.len() > ELEMENTS_MAX {
                    return Err(Stop::error(format!("ERR the union has more than {ELEMENTS_MAX} members")));
                }
                continue;
            }
            let scores = other.scores(scope, found.keys())?;
            let keep = |((member, old), score): ((Bytes, f64), Option<f64>)| match (self.kind, score) {
                (Kind::Inter, Some(score)) => Some((member, self.aggregate.of(old, score))),
                (Kind::Diff, None) => Some((member, old)),
                _ => None,
            };
            found = found.into_iter().zip(scores).filter_map(keep).collect();
        }
        // Adding zero turns -0 into 0, so that both sort as equal.
        let mut found: Vec<_> = found.into_iter().map(|(member, score)| (member, score + 0.0)).collect();
        // Members with one score stay in their own order.
        found.sort_by(|(_, one), (_, other)| one.total_cmp(other));
        Ok(found)
    }
}

fn reply(scope: &Scope<'_>, args: &[Bytes], kind: Kind, command: &str) -> Outcome {
    let query = Query::parse(scope, kind, args.get(1..).unwrap_or_default(), command, true)?;
    let with_scores = query.with_scores;
    Ok(members(query.run(scope)?, with_scores))
}

fn put(scope: &mut Scope<'_>, args: &[Bytes], kind: Kind, command: &str) -> Outcome {
    let [_, target, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let found = Query::parse(scope, kind, rest, command, false)?.run(scope)?;
    store(scope, target, found)
}

pub(crate) fn zunion(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Kind::Union, "zunion")
}

pub(crate) fn zinter(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Kind::Inter, "zinter")
}

pub(crate) fn zdiff(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Kind::Diff, "zdiff")
}

pub(crate) fn zunionstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    put(scope, args, Kind::Union, "zunionstore")
}

pub(crate) fn zinterstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    put(scope, args, Kind::Inter, "zinterstore")
}

pub(crate) fn zdiffstore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    put(scope, args, Kind::Diff, "zdiffstore")
}

pub(crate) fn zintercard(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let query = Query::parse(scope, Kind::Inter, rest, "zintercard", false)?;
    let limit = query.limit;
    let found = query.run(scope)?.len();
    Ok(Reply::length(if limit == 0 { found } else { found.min(limit) }))
}
