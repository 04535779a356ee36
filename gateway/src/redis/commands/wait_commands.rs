//! Commands that wait for an element, `BLPOP` and its like, as functions of what is there now: nothing is a reply by
//! which `wait.rs` knows that it has to wait. Within a transaction nobody waits, so there it is the reply.

use std::time::Duration;

use bytes::Bytes;

use super::lists;
use super::sorted_sets;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::float;
use crate::redis::protocol::reply::Reply;

/// The time that a command waits; `None`: as long as it takes.
pub(crate) fn waits_for(command: &str, args: &[Bytes]) -> Outcome<Option<Duration>> {
    let is_first = matches!(command, "blmpop" | "bzmpop");
    let text = if is_first { args.get(1) } else { args.last() }.ok_or(Stop::SYNTAX)?;
    let seconds = float(text).ok_or(Stop::error("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(Stop::error("ERR timeout is negative"));
    }
    let time = Duration::try_from_secs_f64(seconds).ok().filter(|time| i64::try_from(time.as_millis()).is_ok());
    let time = time.ok_or(Stop::error("ERR timeout is out of range"))?;
    Ok(Some(time).filter(|time| !time.is_zero()))
}

/// The first element of the first collection that is there, as `pop` finds it, beside its key.
fn first_of(
    scope: &mut Scope<'_>,
    args: &[Bytes],
    end: &'static str,
    pop: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
) -> Outcome {
    waits_for("", args)?;
    let [name, keys @ .., _] = args else { return Err(Stop::SYNTAX) };
    let head = [name.clone(), keys.len().to_string().into()];
    let found = pop(scope, &[&head[..], keys, &[Bytes::from_static(end.as_bytes())]].concat())?;
    Ok(if let Reply::Array(found) = found { Reply::Array(flat(found)) } else { Reply::NilArray })
}

fn flat(replies: Vec<Reply>) -> Vec<Reply> {
    let inner = |reply| if let Reply::Array(replies) = reply { flat(replies) } else { vec![reply] };
    replies.into_iter().flat_map(inner).collect()
}

pub(crate) fn blpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    first_of(scope, args, "left", lists::lmpop)
}

pub(crate) fn brpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    first_of(scope, args, "right", lists::lmpop)
}

pub(crate) fn bzpopmin(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    first_of(scope, args, "min", sorted_sets::zmpop)
}

pub(crate) fn bzpopmax(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    first_of(scope, args, "max", sorted_sets::zmpop)
}

pub(crate) fn blmpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let rest = without_time(args);
    sorted_sets::pop_options(&rest, [b"left", b"right"])?;
    waits_for("blmpop", args)?;
    lists::lmpop(scope, &rest)
}

pub(crate) fn bzmpop(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let rest = without_time(args);
    sorted_sets::pop_options(&rest, [b"min", b"max"])?;
    waits_for("bzmpop", args)?;
    sorted_sets::zmpop(scope, &rest)
}

fn without_time(args: &[Bytes]) -> Vec<Bytes> {
    args.iter().take(1).chain(args.iter().skip(2)).cloned().collect()
}

pub(crate) fn blmove(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    args.iter().skip(3).take(2).try_for_each(|end| lists::is_right(end).map(drop))?;
    waits_for("", args)?;
    lists::lmove(scope, args.split_last().map_or(args, |(_, rest)| rest))
}

pub(crate) fn brpoplpush(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    waits_for("", args)?;
    lists::rpoplpush(scope, args.split_last().map_or(args, |(_, rest)| rest))
}
