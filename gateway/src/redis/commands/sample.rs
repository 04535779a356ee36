//! Random elements of a collection. Of a small one, each is as likely as any other; a large one is not read for it, so
//! there the way leads from place to place, and elements that stand alone among their like are more likely.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_client::{Pair, ScanRange};

use super::collections::{Collection, ELEMENTS_MAX, after_prefix};
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

/// Elements that are read to choose among them all.
const ALL_MAX: usize = 1_000;
/// Bytes that are chosen one by one on the way to an element.
const STEPS_MAX: usize = 8;
/// Places of a large collection at which elements are taken.
const PLACES: usize = 16;
/// Places that are drawn in all. The draws may reach only a few elements, so their number needs a limit.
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
        let with_values = match rest {
            [] => false,
            [word] if word.eq_ignore_ascii_case(with_values) => true,
            _ => return Err(Stop::SYNTAX),
        };
        let bound = if with_values { i64::MAX / 2 } else { i64::MAX };
        if count < -bound || count > bound {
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
    let mut random = fastrand::Rng::with_seed(scope.view.seed);
    let count = choice.count.unwrap_or(1);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let (all, repeats) = (of.len(), count < 0);
    if wanted == 0 || all == 0 {
        return Ok(Vec::new());
    }
    if repeats && wanted > REPEATED_MAX {
        return Err(Stop::error(format!("ERR a command can return at most {REPEATED_MAX} random elements")));
    }
    if all <= ALL_MAX || wanted > all / 4 {
        if all > ELEMENTS_MAX {
            return Err(of.too_large());
        }
        let mut rows = scope.span(of, range, usize::MAX, false)?;
        if repeats {
            return Ok((0..wanted).filter_map(|_| random.choice(&rows).cloned()).collect());
        }
        random.shuffle(&mut rows);
        rows.truncate(wanted);
        return Ok(rows);
    }
    // Many are taken in runs, since each place costs some reads.
    let run = wanted.div_ceil(PLACES);
    let mut chosen: Vec<Pair> = Vec::new();
    let mut seen = BTreeSet::new();
    let mut from = range.clone();
    for _ in 0..DRAWS_MAX {
        let Some((first, _)) = some_element(scope, of, range.clone(), &mut random)? else { break };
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

/// Goes down from all elements to one: each step chooses the next byte among those that occur.
fn some_element(
    scope: &Scope<'_>,
    of: &Collection,
    mut range: ScanRange,
    random: &mut fastrand::Rng,
) -> Outcome<Option<Pair>> {
    for _ in 0..STEPS_MAX {
        let first = scope.span(of, range.clone(), 1, false)?.pop();
        let last = scope.span(of, range.clone(), 1, true)?.pop();
        let (Some(first), Some(last)) = (first, last) else { return Ok(None) };
        if first == last {
            return Ok(Some(first));
        }
        let common = first.0.iter().zip(&last.0).take_while(|(one, other)| one == other).count();
        let Some(high) = last.0.get(common) else { return Ok(Some(first)) };
        // One that ends where the others go on comes before them.
        let Some(low) = first.0.get(common) else {
            if random.u8(..) == 0 {
                return Ok(Some(first));
            }
            range.start = of.range(&[&first.0[..], &[0]].concat(), None).start;
            continue;
        };
        let shared = first.0.get(..common).unwrap_or_default();
        let place = of.range(&[shared, &[random.u8(*low..=*high)]].concat(), None).start;
        // No element may have this byte here; then the next that has a higher one is taken.
        let behind = scope.span(of, ScanRange { start: place, end: range.end.clone() }, 1, false)?.pop();
        let Some(next) = behind else { return Ok(Some(last)) };
        let prefix = of.range(next.0.get(..=common).unwrap_or_default(), None).start;
        let end = after_prefix(&prefix).min(range.end);
        range = ScanRange { start: prefix, end };
    }
    Ok(scope.span(of, range, 1, false)?.pop())
}
