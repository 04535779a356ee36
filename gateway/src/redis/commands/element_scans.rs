//! `HSCAN` and its like: collections page by page. Pages have some elements at least, so that small collections come at
//! once, as from Redis. An element that is there throughout is returned exactly once.

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_spaces::Type;

use super::collections::Collection;
use super::ranges::ScanOptions;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::glob::matches;
use crate::redis::protocol::reply::Reply;

/// Fewer are not worth a request of their own.
const PAGE_MIN: usize = 128;

/// A page of a collection, with the cursor for the next. `reply` makes replies of an element: its name, then its value
/// if it has one.
pub(crate) fn scan(
    scope: &Scope<'_>,
    args: &[Bytes],
    type_: Type,
    elements: fn(&Collection) -> ScanRange,
    reply: fn(Bytes, Bytes) -> (Bytes, Option<Reply>),
) -> Outcome {
    let [_, key, ..] = args else { return Err(Stop::SYNTAX) };
    // As in Redis: the cursor is checked first, then the key, then the options.
    ScanOptions::parse(args.get(1..3).unwrap_or_default()).map_err(Stop::error)?;
    let page = |cursor: u64, found| Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)]);
    let Some(of) = scope.collection(key, type_)? else { return Ok(page(0, Vec::new())) };
    let options = ScanOptions::parse(args.get(1..).unwrap_or_default()).map_err(Stop::error)?;
    if options.type_name.is_some() {
        return Err(Stop::SYNTAX);
    }
    let mut range = elements(&of);
    if options.cursor != 0 {
        let place = scope.cursors.get(scope.database, options.cursor).ok_or(Stop::error("ERR invalid cursor"))?;
        range.start = of.range(&place, None).start.max(range.start);
    }
    let count = options.count.max(PAGE_MIN);
    let rows = if range.start < range.end { scope.span(&of, range, count, false)? } else { Vec::new() };
    let next = match rows.last() {
        Some((last, _)) if rows.len() == count && !scope.view.is_trial => {
            scope.cursors.put(scope.database, [&last[..], &[0]].concat().into())
        }
        _ => 0,
    };
    let mut found = Vec::with_capacity(rows.len() * 2);
    for (part, value) in rows {
        let (name, value) = reply(part, value);
        if options.pattern.is_none_or(|pattern| matches(pattern, &name)) {
            found.push(Reply::Bulk(name));
            found.extend(value);
        }
    }
    Ok(page(next, found))
}

pub(crate) fn hscan(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    scan(scope, args, Type::Hash, |hash| hash.range(&[], None), |field, value| (field, Some(Reply::Bulk(value))))
}

pub(crate) fn sscan(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    scan(scope, args, Type::Set, |set| set.range(&[], None), |member, _| (member, None))
}
