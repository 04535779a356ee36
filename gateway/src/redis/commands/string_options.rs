//! Options with values, those of `SET` and `GETEX`, and times to live as they are given.
//! Which of them exclude each other is Redis's rule, repeated ones included.

use bytes::Bytes;

use crate::redis::exec::view::{Outcome, Stop};
use crate::redis::protocol::number::integer;

/// What must be so for `SET` to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Absent,
    Present,
}

/// What becomes of an entry's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Time<'a> {
    /// Nothing was said.
    None,
    Keep,
    /// It stays from now on.
    Persist,
    Given {
        amount: &'a Bytes,
        unit_ms: i64,
        is_absolute: bool,
    },
    /// As given, in milliseconds since 1970.
    Ends(u64),
}

impl Time<'_> {
    /// What was given, counted from `now_ms`.
    pub(crate) fn at(self, now_ms: i64, command: &str) -> Outcome<Self> {
        let Self::Given { amount, unit_ms, is_absolute } = self else { return Ok(self) };
        let amount = integer(amount).ok_or(Stop::NOT_AN_INTEGER)?;
        let since = if is_absolute { 0 } else { now_ms };
        let ends = amount.checked_mul(unit_ms).and_then(|ms| ms.checked_add(since)).filter(|_| amount > 0);
        ends.and_then(|ends| u64::try_from(ends).ok()).map(Self::Ends).ok_or_else(|| invalid_time(command))
    }

    /// The moment at which the entry ends; `None`: it stays.
    pub(crate) fn ends_at_ms(self) -> Option<u64> {
        if let Self::Ends(ends_at_ms) = self { Some(ends_at_ms) } else { None }
    }
}

pub(crate) fn invalid_time(command: &str) -> Stop {
    Stop::error(format!("ERR invalid expire time in '{command}' command"))
}

/// The parsed options of `SET` and `GETEX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StringOptions<'a> {
    pub(crate) condition: Option<Condition>,
    pub(crate) returns_old: bool,
    pub(crate) time: Time<'a>,
}

impl<'a> StringOptions<'a> {
    pub(crate) fn of_set(args: &'a [Bytes]) -> Outcome<Self> {
        Self::parse(args, true)
    }

    pub(crate) fn of_getex(args: &'a [Bytes]) -> Outcome<Self> {
        Self::parse(args, false)
    }

    fn parse(args: &'a [Bytes], is_set: bool) -> Outcome<Self> {
        let mut options = Self { condition: None, returns_old: false, time: Time::None };
        let mut rest = args;
        while let [word, after @ ..] = rest {
            rest = after;
            let word = word.to_ascii_lowercase();
            match &word[..] {
                b"nx" if is_set && options.condition != Some(Condition::Present) => {
                    options.condition = Some(Condition::Absent);
                }
                b"xx" if is_set && options.condition != Some(Condition::Absent) => {
                    options.condition = Some(Condition::Present);
                }
                b"get" if is_set => options.returns_old = true,
                b"keepttl" if is_set => options.time = options.time_instead(Time::Keep)?,
                b"persist" if !is_set => options.time = options.time_instead(Time::Persist)?,
                _ => {
                    let (unit_ms, is_absolute) = match &word[..] {
                        b"ex" => (1_000, false),
                        b"px" => (1, false),
                        b"exat" => (1_000, true),
                        b"pxat" => (1, true),
                        _ => return Err(Stop::SYNTAX),
                    };
                    let [amount, after @ ..] = after else { return Err(Stop::SYNTAX) };
                    options.time = options.time_instead(Time::Given { amount, unit_ms, is_absolute })?;
                    rest = after;
                }
            }
        }
        Ok(options)
    }

    /// One time alone may be given, though that more than once.
    fn time_instead(&self, time: Time<'a>) -> Outcome<Time<'a>> {
        let is_same = match (self.time, time) {
            (Time::None, _) => true,
            (
                Time::Given { unit_ms: old_unit, is_absolute: was_absolute, .. },
                Time::Given { unit_ms, is_absolute, .. },
            ) => old_unit == unit_ms && was_absolute == is_absolute,
            (old, new) => old == new,
        };
        if is_same { Ok(time) } else { Err(Stop::SYNTAX) }
    }
}

/// Options that each have a value, with their names in lower case. They are checked in order, as in Redis, so a missing
/// last value is an error only after those before it.
pub(crate) fn named_values(options: &[Bytes]) -> impl Iterator<Item = Outcome<(Vec<u8>, &Bytes)>> {
    options.chunks(2).map(|option| match option {
        [name, value] => Ok((name.to_ascii_lowercase(), value)),
        _ => Err(Stop::SYNTAX),
    })
}
