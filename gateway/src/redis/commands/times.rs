//! Commands on the time that entries have left.
//! Times are those of the cluster, not of the gateway's machine.

use bytes::Bytes;
use nokv_spaces::Value;

use super::string_options::invalid_time;
use crate::redis::exec::view::{Outcome, Scope, Stop};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

pub(crate) fn expire(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_end(scope, args, scope.now_ms(), 1_000, "expire")
}

pub(crate) fn pexpire(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_end(scope, args, scope.now_ms(), 1, "pexpire")
}

pub(crate) fn expireat(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_end(scope, args, 0, 1_000, "expireat")
}

pub(crate) fn pexpireat(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    set_end(scope, args, 0, 1, "pexpireat")
}

fn set_end(scope: &mut Scope<'_>, args: &[Bytes], since_ms: i64, unit_ms: i64, command: &str) -> Outcome {
    let [_, key, amount, options @ ..] = args else { return Err(Stop::SYNTAX) };
    let rule = Rule::parse(options)?;
    let amount = integer(amount).ok_or(Stop::NOT_AN_INTEGER)?;
    let end = amount.checked_mul(unit_ms).and_then(|ms| ms.checked_add(since_ms));
    let end = end.ok_or_else(|| invalid_time(command))?;
    let Some(value) = scope.find(key)?.cloned() else { return Ok(Reply::Integer(0)) };
    if !rule.allows(value.ends_at_ms.and_then(|old| i64::try_from(old).ok()), end) {
        return Ok(Reply::Integer(0));
    }
    // One in the past is a deletion.
    let ends_at_ms = u64::try_from(end).ok().filter(|_| end > scope.now_ms());
    scope.change(key, ends_at_ms.map(|end| Value { ends_at_ms: Some(end), ..value }));
    Ok(Reply::Integer(1))
}

/// When a new end replaces the old one.
#[derive(Clone, Copy, Debug, Default)]
struct Rule {
    if_none: bool,
    if_any: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Rule {
    fn parse(options: &[Bytes]) -> Outcome<Self> {
        let mut rule = Self::default();
        for option in options {
            match &option.to_ascii_lowercase()[..] {
                b"nx" => rule.if_none = true,
                b"xx" => rule.if_any = true,
                b"gt" => rule.if_later = true,
                b"lt" => rule.if_earlier = true,
                _ => return Err(Stop::error(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)))),
            }
        }
        if rule.if_none && (rule.if_any || rule.if_later || rule.if_earlier) {
            return Err(Stop::error("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if rule.if_later && rule.if_earlier {
            return Err(Stop::error("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(rule)
    }

    /// An entry that stays ends later than all others.
    fn allows(self, old: Option<i64>, new: i64) -> bool {
        !(self.if_none && old.is_some()
            || self.if_any && old.is_none()
            || self.if_later && old.is_none_or(|old| new <= old)
            || self.if_earlier && old.is_some_and(|old| new >= old))
    }
}

pub(crate) fn ttl(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    end(scope, args, scope.now_ms(), in_seconds)
}

pub(crate) fn pttl(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    end(scope, args, scope.now_ms(), |ms| ms)
}

pub(crate) fn expiretime(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    end(scope, args, 0, in_seconds)
}

pub(crate) fn pexpiretime(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    end(scope, args, 0, |ms| ms)
}

fn in_seconds(ms: i64) -> i64 {
    ms / 1_000 + i64::from(ms % 1_000 >= 500)
}

fn end(scope: &mut Scope<'_>, args: &[Bytes], since_ms: i64, unit: fn(i64) -> i64) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    let Some(value) = scope.find(key)? else { return Ok(Reply::Integer(-2)) };
    let end = value.ends_at_ms.map(|end| i64::try_from(end).unwrap_or(i64::MAX));
    Ok(Reply::Integer(end.map_or(-1, |end| unit(end - since_ms))))
}

pub(crate) fn persist(scope: &mut Scope<'_>, args: &[Bytes]) -> Outcome {
    let [_, key] = args else { return Err(Stop::SYNTAX) };
    let Some(value) = scope.find(key)?.filter(|value| value.ends_at_ms.is_some()) else {
        return Ok(Reply::Integer(0));
    };
    let value = Value { ends_at_ms: None, ..value.clone() };
    scope.change(key, Some(value));
    Ok(Reply::Integer(1))
}
