//! Ranges of sorted sets: by rank, by score and by member, in either direction.
//! Ranks are counted from the nearer end, so the top of a large set costs what the reply has.

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_spaces::{Score, Type};

use super::collections::{Collection, ELEMENTS_MAX};
use super::element_scans::scan;
use super::sorted_sets::{Scored, by_member, by_score, member_part, order_part, scored, sorted_set};
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{float, float_text, integer};
use crate::redis::protocol::reply::Reply;

/// What the two ends of a range are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Member,
}

/// Members of a range of elements, at most `count`.
pub(crate) fn all_in_order(
    scope: &Scope<'_>,
    set: &Collection,
    range: ScanRange,
    count: usize,
    is_reverse: bool,
) -> Outcome<Vec<Scored>> {
    if range.start >= range.end {
        return Ok(Vec::new());
    }
    Ok(scope.span(set, range, count, is_reverse)?.into_iter().map(scored).collect())
}

/// The part at which scores from `text` on begin; `is_end`: at which those up to it end.
fn score_end(text: &[u8], is_end: bool) -> Option<Vec<u8>> {
    let (is_exclusive, text) = text.strip_prefix(b"(").map_or((false, text), |text| (true, text));
    let Score(bytes) = Score::new(float(text)?);
    let behind = u64::from_be_bytes(bytes).saturating_add(u64::from(is_exclusive != is_end));
    Some(order_part(Score(behind.to_be_bytes()), &[]))
}

/// The same for members.
fn member_end(text: &[u8], is_end: bool) -> Option<Vec<u8>> {
    match text {
        b"-" => Some(member_part(&[])),
        b"+" => Some(order_part(Score([0; 8]), &[])),
        [b'(' | b'[', member @ ..] => {
            let mut part = member_part(member);
            if text.starts_with(b"(") != is_end {
                part.push(0);
            }
            Some(part)
        }
        _ => None,
    }
}

/// The elements between two ends.
fn bounds(set: &Collection, by: By, min: &[u8], max: &[u8]) -> Option<ScanRange> {
    let end = if by == By::Member { member_end } else { score_end };
    let (start, end) = (end(min, false)?, end(max, true)?);
    Some(set.range(&start, Some(&end)))
}

fn no_bounds(by: By) -> Stop {
    Stop::error(match by {
        By::Member => "ERR min or max not valid string range item",
        By::Rank | By::Score => "ERR min or max is not a float",
    })
}

/// An error if the ends are none, whether or not there is a set.
fn check(by: By, min: &[u8], max: &[u8]) -> Outcome<()> {
    let end = if by == By::Member { member_end } else { score_end };
    end(min, false).and(end(max, true)).map(drop).ok_or_else(|| no_bounds(by))
}

/// Places from `start` to `end` among `length`, negative ones counted from the end: the first, and their number.
pub(crate) fn places(start: i64, end: i64, length: usize) -> Option<(usize, usize)> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_end = |place: i64| if place < 0 { place.saturating_add(length) } else { place };
    let (start, end) = (from_end(start).max(0), from_end(end).min(length - 1));
    let count = usize::try_from(end.checked_sub(start)?.checked_add(1)?).ok().filter(|count| *count > 0)?;
    Some((usize::try_from(start).ok()?, count))
}

/// Members by rank.
fn of_ranks(scope: &Scope<'_>, set: &Collection, ends: (i64, i64), is_reverse: bool) -> Outcome<Vec<Scored>> {
    let Some((first, count)) = places(ends.0, ends.1, set.len()) else { return Ok(Vec::new()) };
    let behind = set.len() - first - count;
    let turns = behind < first;
    let skipped = if turns { behind } else { first };
    if skipped + count > ELEMENTS_MAX {
        return Err(set.too_large());
    }
    let mut found = all_in_order(scope, set, by_score(set), skipped + count, is_reverse != turns)?;
    found.drain(..skipped.min(found.len()));
    if turns {
        found.reverse();
    }
    Ok(found)
}

/// What a command on a range asks for.
struct Query<'a> {
    by: By,
    is_reverse: bool,
    ends: (&'a Bytes, &'a Bytes),
    with_scores: bool,
    /// How many are passed over, and how many there are at most; negative: all.
    limit: (i64, i64),
}

impl<'a> Query<'a> {
    /// The two ends and the options behind a key. `None` for what the options may choose.
    fn parse(args: &'a [Bytes], by: Option<By>, is_reverse: Option<bool>, may_have_scores: bool) -> Outcome<Self> {
        let [first, second, options @ ..] = args else { return Err(Stop::SYNTAX) };
        let (mut chosen, mut reverses, mut with_scores, mut limit) = (by, is_reverse, false, (0, -1));
        let mut rest = options;
        while let [word, after @ ..] = rest {
            rest = after;
            match &word.to_ascii_lowercase()[..] {
                b"withscores" if may_have_scores => with_scores = true,
                b"rev" if reverses.is_none() => reverses = Some(true),
                b"byscore" if chosen.is_none() => chosen = Some(By::Score),
                b"bylex" if chosen.is_none() => chosen = Some(By::Member),
                b"limit" => {
                    let [offset, count, after @ ..] = after else { return Err(Stop::SYNTAX) };
                    limit = (integer(offset).ok_or(Stop::NOT_AN_INTEGER)?, integer(count).ok_or(Stop::NOT_AN_INTEGER)?);
                    rest = after;
                }
                _ => return Err(Stop::SYNTAX),
            }
        }
        let (by, is_reverse) = (chosen.unwrap_or(By::Rank), reverses.unwrap_or_default());
        if by == By::Rank && limit.1 != -1 {
            return Err(Stop::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if by == By::Member && with_scores {
            return Err(Stop::error("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let ends = if is_reverse && by != By::Rank { (second, first) } else { (first, second) };
        Ok(Self { by, is_reverse, ends, with_scores, limit })
    }

    fn run(&self, scope: &Scope<'_>, key: &Bytes) -> Outcome<Vec<Scored>> {
        let (min, max) = self.ends;
        if self.by == By::Rank {
            let ends = (integer(min).ok_or(Stop::NOT_AN_INTEGER)?, integer(max).ok_or(Stop::NOT_AN_INTEGER)?);
            let Some(set) = sorted_set(scope, key)? else { return Ok(Vec::new()) };
            return of_ranks(scope, &set, ends, self.is_reverse);
        }
        check(self.by, min, max)?;
        let Some(set) = sorted_set(scope, key)? else { return Ok(Vec::new()) };
        let Ok(skipped) = usize::try_from(self.limit.0) else { return Ok(Vec::new()) };
        let count = usize::try_from(self.limit.1).map_or(usize::MAX, |count| count.saturating_add(skipped));
        let range = bounds(&set, self.by, min, max).ok_or_else(|| no_bounds(self.by))?;
        if skipped >= set.len() {
            return Ok(Vec::new());
        }
        let found = all_in_order(scope, &set, range, count, self.is_reverse)?;
        Ok(found.into_iter().skip(skipped).collect())
    }
}

/// A reply with members, and if asked for their scores.
pub(crate) fn members(found: Vec<Scored>, with_scores: bool) -> Reply {
    if with_scores {
        return Reply::Pairs(
            found.into_iter().map(|(member, score)| (Reply::Bulk(member), Reply::Double(score))).collect(),
        );
    }
    Reply::Array(found.into_iter().map(|(member, _)| Reply::Bulk(member)).collect())
}

fn reply(scope: &Scope<'_>, args: &[Bytes], by: Option<By>, is_reverse: Option<bool>) -> Outcome {
    let [_, key, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let query = Query::parse(rest, by, is_reverse, true)?;
    Ok(members(query.run(scope, key)?, query.with_scores))
}

pub(crate) fn zrange(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, None, None)
}

pub(crate) fn zrevrange(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Some(By::Rank), Some(true))
}

pub(crate) fn zrangebyscore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Some(By::Score), Some(false))
}

pub(crate) fn zrevrangebyscore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Some(By::Score), Some(true))
}

pub(crate) fn zrangebylex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Some(By::Member), Some(false))
}

pub(crate) fn zrevrangebylex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    reply(scope, args, Some(By::Member), Some(true))
}

pub(crate) fn zrangestore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, target, key, rest @ ..] = args else { return Err(Stop::SYNTAX) };
    let found = Query::parse(rest, None, None, false)?.run(scope, key)?;
    store(scope, target, found)
}

/// Puts members in place of whatever is at a key, and replies with their number.
pub(crate) fn store(scope: &mut Scope<'_>, target: &Bytes, members: Vec<Scored>) -> Outcome {
    scope.find(target)?;
    if members.is_empty() {
        scope.change(target, None);
        return Ok(Reply::Integer(0));
    }
    let mut set = scope.new_collection(target, Type::SortedSet)?;
    scope.fits_key(&set, members.iter().map(|(member, _)| member.len() + 1 + size_of::<Score>()))?;
    members.iter().for_each(|(member, score)| scope.set_score(&mut set, member, None, *score));
    scope.save(set);
    Ok(Reply::length(members.len()))
}

fn count(scope: &Scope<'_>, args: &[Bytes], by: By) -> Outcome {
    let [_, key, min, max] = args else { return Err(Stop::SYNTAX) };
    check(by, min, max)?;
    let Some(set) = sorted_set(scope, key)? else { return Ok(Reply::Integer(0)) };
    let range = bounds(&set, by, min, max).ok_or_else(|| no_bounds(by))?;
    Ok(Reply::length(scope.count(&set, range)?))
}

pub(crate) fn zcount(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    count(scope, args, By::Score)
}

pub(crate) fn zlexcount(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    count(scope, args, By::Member)
}

fn rank(scope: &Scope<'_>, args: &[Bytes], is_reverse: bool) -> Outcome {
    let [_, key, member] = args else { return Err(Stop::SYNTAX) };
    let Some(set) = sorted_set(scope, key)? else { return Ok(Reply::Nil) };
    let Some(score) = scope.score(&set, member)? else { return Ok(Reply::Nil) };
    let ScanRange { start, end } = by_score(&set);
    let place = set.range(&order_part(Score::new(score), member), None).start;
    let range = match is_reverse {
        true => ScanRange { start: [&place[..], &[0]].concat().into(), end },
        false => ScanRange { start, end: place },
    };
    Ok(Reply::length(scope.count(&set, range)?))
}

pub(crate) fn zrank(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    rank(scope, args, false)
}

pub(crate) fn zrevrank(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    rank(scope, args, true)
}

fn remove(scope: &mut Scope<'_>, args: &[Bytes], by: By) -> Outcome {
    let [_, key, ends @ ..] = args else { return Err(Stop::SYNTAX) };
    let query = Query::parse(ends, Some(by), Some(false), false)?;
    if let Some(removed) = replace_by_rest(scope, key, &query)? {
        return Ok(Reply::length(removed));
    }
    let removed = query.run(scope, key)?;
    if let Some(mut set) = sorted_set(scope, key)?.filter(|_| !removed.is_empty()) {
        scope.remove_scored(&mut set, &removed);
        scope.save(set);
    }
    Ok(Reply::length(removed.len()))
}

/// Removes a range whose removal does not fit a transaction, if the other members do: they become a new sorted set, and
/// the old one is swept. Returns the number of removed members; `None` if nothing was done.
fn replace_by_rest(scope: &mut Scope<'_>, key: &Bytes, query: &Query<'_>) -> Outcome<Option<usize>> {
    // Two keys for each member, and one for the entry.
    let members_max = scope.limits.transaction_keys.saturating_sub(1) / 2;
    let (min, max) = query.ends;
    // Errors are left to the usual way, which reports them in Redis's order.
    let Ok(Some(set)) = sorted_set(scope, key) else { return Ok(None) };
    if set.len() <= members_max {
        return Ok(None);
    }
    let rest = if query.by == By::Rank {
        let ranks = integer(min).zip(integer(max)).and_then(|(min, max)| places(min, max, set.len()));
        let ranks = ranks.filter(|(_, count)| *count > members_max && set.len() - count <= members_max);
        let Some((first, count)) = ranks else { return Ok(None) };
        let behind = all_in_order(scope, &set, by_score(&set), set.len() - first - count, true)?;
        [all_in_order(scope, &set, by_score(&set), first, false)?, behind].concat()
    } else {
        let Some(range) = bounds(&set, query.by, min, max) else { return Ok(None) };
        if all_in_order(scope, &set, range.clone(), members_max + 1, false)?.len() <= members_max {
            return Ok(None);
        }
        let all = if query.by == By::Member { by_member(&set) } else { by_score(&set) };
        let read = |start, end| all_in_order(scope, &set, ScanRange { start, end }, members_max + 1, false);
        [read(all.start, range.start)?, read(range.end, all.end)?].concat()
    };
    if rest.len() > members_max {
        return Ok(None);
    }
    let mut new = scope.new_collection(key, Type::SortedSet)?;
    new.ends_at_ms = set.ends_at_ms;
    rest.iter().for_each(|(member, score)| scope.set_score(&mut new, member, None, *score));
    scope.save(new);
    Ok(Some(set.len().saturating_sub(rest.len())))
}

pub(crate) fn zremrangebyrank(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    remove(scope, args, By::Rank)
}

pub(crate) fn zremrangebyscore(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    remove(scope, args, By::Score)
}

pub(crate) fn zremrangebylex(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    remove(scope, args, By::Member)
}

pub(crate) fn zscan(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    scan(scope, args, Type::SortedSet, by_member, |part, value| {
        let (member, score) = scored((part, value));
        (member, Some(Reply::text(float_text(score))))
    })
}
