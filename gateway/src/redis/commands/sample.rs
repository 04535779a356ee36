//! Random elements of a collection. Elements are stored by name and have no rank, so an exact draw reads up to half of
//! them. A large collection is bisected instead, which costs some tens of short reads and is only about even.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;
use nokv_client::{Pair, ScanRange};

use super::collections::{Collection, ELEMENTS_MAX};
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::{integer, within};
use crate::redis::protocol::reply::Reply;

/// Draws are exact up to this many elements; if they are large, up to so many bytes, but at least for `EXACT_MIN`.
const EXACT_MAX: usize = 20_000;
const EXACT_BYTES: usize = 4 << 20;
const EXACT_MIN: usize = 1_000;
/// Elements that one step of a bisection reads, and their bytes. The draws of one command share both.
const WINDOW_MAX: usize = 256;
const WINDOW_BYTES: usize = 256 << 10;
/// A bisection assumes this many times the elements that there are. It reaches parts that are denser than the average
/// by that factor as often as they deserve, and needs as many tries.
const MARGIN: usize = 3;
/// Steps of one draw, over all its tries.
const STEPS_MAX: usize = 128;
/// Places of a large collection at which elements are taken.
const PLACES: usize = 16;
/// Places that are drawn in all. Draws may repeat, so their number needs a limit.
const DRAWS_MAX: usize = 2 * PLACES;

/// What a command asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice {
    /// `None`: one element, and not a list of them. Negative: elements may come more than once.
    pub(crate) count: Option<i64>,
    pub(crate) with_values: bool,
}

impl Choice {
    /// The options behind the key, of which the second has a name of its own for each kind of collection.
    pub(crate) fn parse(options: &[Bytes], with_values: &[u8]) -> Outcome<Self> {
        let [count, rest @ ..] = options else { return Ok(Self { count: None, with_values: false }) };
        let count = integer(count).ok_or(Stop::NOT_AN_INTEGER)?;
        within(count, -i64::MAX..=i64::MAX)?;
        let with_values = match rest {
            [] => false,
            [word] if word.eq_ignore_ascii_case(with_values) => true,
            _ => return Err(Stop::SYNTAX),
        };
        if with_values && count.abs() > i64::MAX / 2 {
            return Err(Stop::error("ERR value is out of range"));
        }
        Ok(Self { count: Some(count), with_values })
    }

    /// The reply if there is nothing to choose from.
    pub(crate) fn nothing(self) -> Reply {
        if self.count.is_some() { Reply::Array(Vec::new()) } else { Reply::Nil }
    }

    pub(crate) fn reply(self, chosen: impl Iterator<Item = (Bytes, Reply)>) -> Reply {
        let mut chosen = chosen.map(|(part, value)| (Reply::Bulk(part), value));
        match (self.count, self.with_values) {
            (None, _) => chosen.next().map_or(Reply::Nil, |(part, _)| part),
            (_, true) => Reply::Pairs(chosen.collect()),
            (_, false) => Reply::Array(chosen.map(|(part, _)| part).collect()),
        }
    }
}

/// Elements of `range` chosen at random.
pub(crate) fn sample(scope: &Scope<'_>, of: &Collection, range: ScanRange, choice: Choice) -> Outcome<Vec<Pair>> {
    /// More of them are not held in memory.
    const REPEATED_MAX: usize = 1_000_000;
    let mut random = Rng::with_seed(scope.view.seed);
    let count = choice.count.unwrap_or(1);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let (all, repeats) = (of.len(), count < 0);
    if wanted == 0 || all == 0 {
        return Ok(Vec::new());
    }
    if repeats && wanted > REPEATED_MAX {
        return Err(Stop::error(format!("ERR a command can return at most {REPEATED_MAX} random elements")));
    }
    // The first element stands for the size of all.
    let first = if all <= EXACT_MIN { None } else { scope.span(of, range.clone(), 1, false)?.pop() };
    let bytes = first.map_or(0, |(part, value)| part.len() + value.len()).max(1);
    if all <= (EXACT_BYTES / bytes).clamp(EXACT_MIN, EXACT_MAX) || wanted > all / 4 {
        if all > ELEMENTS_MAX {
            return Err(of.too_large());
        }
        return at_ranks(scope, of, range, &ranks(all, wanted, repeats, &mut random));
    }
    // Many are taken in runs, since each place costs some reads.
    let run = wanted.div_ceil(PLACES);
    let window = ((WINDOW_BYTES / bytes).min(WINDOW_MAX) / wanted.clamp(2, PLACES)).max(1);
    let mut chosen: Vec<Pair> = Vec::new();
    let mut seen = BTreeSet::new();
    let mut from = range.clone();
    for _ in 0..DRAWS_MAX {
        let Some((first, _)) = bisect(scope, of, &range, window, &mut random)? else { break };
        from.start = of.range(&first, None).start;
        let found = scope.span(of, from.clone(), run.min(wanted - chosen.len()), false)?;
        chosen.extend(found.into_iter().filter(|(part, _)| repeats || seen.insert(part.clone())));
        if chosen.len() == wanted {
            return Ok(chosen);
        }
    }
    // The rest are the elements that follow the last place, and then the first ones of the collection.
    for range in [from, range] {
        let found = scope.span(of, range, wanted, false)?;
        let new = found.into_iter().filter(|(part, _)| repeats || seen.insert(part.clone()));
        chosen.extend(new.take(wanted - chosen.len()));
        if chosen.len() == wanted {
            break;
        }
    }
    Ok(chosen)
}

/// Random ranks below `all`, in random order.
fn ranks(all: usize, wanted: usize, repeats: bool, random: &mut Rng) -> Vec<usize> {
    if repeats {
        return (0..wanted).map(|_| random.usize(..all)).collect();
    }
    // Floyd's algorithm.
    let mut chosen = BTreeSet::new();
    for last in all.saturating_sub(wanted)..all {
        if !chosen.insert(random.usize(..=last)) {
            chosen.insert(last);
        }
    }
    let mut chosen: Vec<_> = chosen.into_iter().collect();
    random.shuffle(&mut chosen);
    chosen
}

/// The elements with these ranks, each read from the nearer end.
fn at_ranks(scope: &Scope<'_>, of: &Collection, range: ScanRange, ranks: &[usize]) -> Outcome<Vec<Pair>> {
    let from_end = |rank: usize| (rank >= of.len() / 2).then(|| of.len() - 1 - rank);
    let first = ranks.iter().filter(|rank| from_end(**rank).is_none()).max().map_or(0, |rank| rank + 1);
    let last = ranks.iter().filter_map(|rank| from_end(*rank)).max().map_or(0, |rank| rank + 1);
    let (first, last) = (scope.span(of, range.clone(), first, false)?, scope.span(of, range, last, true)?);
    let element = |rank: &usize| from_end(*rank).map_or(first.get(*rank), |rank| last.get(rank)).cloned();
    Ok(ranks.iter().filter_map(element).collect())
}

/// Draws one element of a large collection by rejection sampling.
///
/// A try halves the range between two known elements again and again, and reads `window` elements beside each cut.
/// `share` is the number of elements that the range would have if all cuts were even. Each element that is read is
/// taken with a chance of one in `share`, which makes up for the chance of getting there. So an element whose name is
/// unlike the others is taken no more often than they are: a try that finds too few elements ends without a result.
fn bisect(
    scope: &Scope<'_>,
    of: &Collection,
    all: &ScanRange,
    window: usize,
    random: &mut Rng,
) -> Outcome<Option<Pair>> {
    let (first, last) = (scope.span(of, all.clone(), window, false)?, scope.span(of, all.clone(), window, true)?);
    let (Some((lowest, _)), Some((highest, _))) = (first.last(), last.last()) else { return Ok(None) };
    let (mut between, mut read) = (None, first.clone());
    for _ in 0..STEPS_MAX {
        let Some((low, high, share)): Option<(Bytes, Bytes, usize)> = between.take() else {
            let share = of.len().saturating_mul(MARGIN);
            if let Some(found) = first.iter().chain(&last).nth(random.usize(..share)) {
                return Ok(Some(found.clone()));
            }
            between = Some((lowest.clone(), highest.clone(), share.saturating_sub(2 * window)));
            continue;
        };
        let (cut, is_lower) = (middle(&low, &high), random.bool());
        let half =
            if is_lower { of.range(&[&low[..], &[0]].concat(), Some(&cut)) } else { of.range(&cut, Some(&high)) };
        let found = scope.span(of, half, window, is_lower)?;
        // The lower limit keeps every element of a dense part within reach.
        let share = (share / 2).max(4 * window);
        if let Some(found) = found.get(random.usize(..share)) {
            return Ok(Some(found.clone()));
        }
        if let Some((edge, _)) = found.get(window - 1).cloned() {
            between = Some(if is_lower { (low, edge, share - window) } else { (edge, high, share - window) });
            read = found;
        }
    }
    Ok(random.choice(read))
}

/// A name above `low` and not above `high`, halfway in the first byte that differs.
fn middle(low: &[u8], high: &[u8]) -> Vec<u8> {
    let common = low.iter().zip(high).take_while(|(one, other)| one == other).count();
    let byte = |name: &[u8]| name.get(common).copied().unwrap_or(0);
    let half = byte(high).saturating_sub(byte(low)) / 2;
    [high.get(..common).unwrap_or_default(), &[byte(high) - half]].concat()
}
