//! The latest records of a node's log, kept in memory for `nokv support-bundle`.
//!
//! Unless the node runs with `--redact-keys`, keys are not marked, and any text may contain one. So each record is also
//! kept in a form that has only constant texts, numbers, known fields, and the known phrases of errors.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use nokv_engine::{KeysInTexts, without_keys};
use parking_lot::Mutex;
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::cause::known_label;
use super::redacted_cause;

const RECORDS_MAX: usize = 2_000;
const RECORD_BYTES_MAX: usize = 1_000;

/// The records of level info and above. Clones share them.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct RecentLog(Arc<Mutex<VecDeque<Line>>>);

#[derive(Debug, Default)]
struct Line {
    whole: String,
    redacted: String,
}

struct Tee(Logger, RecentLog);

impl RecentLog {
    /// A logger that writes to `log` and to a new recent log.
    pub(in crate::node) fn tee(log: Logger) -> (Logger, Self) {
        let recent = Self::default();
        (Logger::root(Tee(log, recent.clone()), o!()), recent)
    }

    /// Oldest first.
    pub(super) fn lines(&self, with_keys: bool) -> Vec<String> {
        let are_marked = KeysInTexts::now() != KeysInTexts::Shown;
        let text = |line: &Line| match (are_marked, with_keys) {
            (true, _) => without_keys(&line.whole).into_owned(),
            (false, true) => line.whole.clone(),
            (false, false) => line.redacted.clone(),
        };
        self.0.lock().iter().map(text).collect()
    }
}

// Its lock is not poisoned, and a record is added whole or not at all.
impl std::panic::RefUnwindSafe for Tee {}
impl std::panic::UnwindSafe for Tee {}

impl Drain for Tee {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Info) {
            let line = Line::of(record, values);
            let mut lines = self.1.0.lock();
            if lines.len() >= RECORDS_MAX {
                lines.pop_front();
            }
            lines.push_back(line);
        }
        Drain::log(&self.0, record, values)
    }

    fn is_enabled(&self, level: Level) -> bool {
        self.0.is_enabled(level)
    }
}

impl Line {
    fn of(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let time = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
        let (level, message) = (record.level().as_short_str(), record.msg().to_string());
        // raft-rs knows keys only as the bytes of entries, which it quotes.
        let is_safe =
            record.msg().as_str().is_some() || (record.module().starts_with("raft::") && !message.contains('"'));
        let safe = if is_safe { message.clone() } else { format!("? ({}:{})", record.module(), record.line()) };
        let mut line = Self { whole: format!("{time} {level} {message}"), redacted: format!("{time} {level} {safe}") };
        let _ = record.kv().serialize(record, &mut line).and_then(|()| values.serialize(record, &mut line));
        for text in [&mut line.whole, &mut line.redacted] {
            text.truncate(text.floor_char_boundary(RECORD_BYTES_MAX));
            text.shrink_to_fit();
        }
        line
    }

    fn add(&mut self, name: Key, value: impl fmt::Display, shown: impl fmt::Display) -> slog::Result {
        write!(self.whole, ", {name}: {value}")?;
        Ok(write!(self.redacted, ", {name}: {shown}")?)
    }
}

macro_rules! numbers {
    ($($emit:ident: $type:ty),*) => {
        $(fn $emit(&mut self, name: Key, value: $type) -> slog::Result {
            self.add(name, value, value)
        })*
    };
}

impl Serializer for Line {
    numbers!(emit_bool: bool, emit_usize: usize, emit_u16: u16, emit_u32: u32, emit_u64: u64, emit_u128: u128);
    numbers!(emit_i32: i32, emit_i64: i64, emit_f64: f64);

    fn emit_arguments(&mut self, name: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        // A key may look like an id or an address, so the field's name must say that it is one.
        let (text, field) = (value.to_string(), name.to_string());
        let is_id = ["store", "region", "peer", "leader"].contains(&field.trim_end_matches("_id"));
        let shown: &str = match field.as_str() {
            _ if is_id && (text.parse::<u64>().is_ok() || text == "placement") => &text,
            "address" | "version" | "location" | "workdir" | "call" | "user" => &text,
            "why" | "error" | "err" | "reason" | "cause" | "waits_for" => &redacted_cause(&text),
            "outcome" | "state" | "kind" | "step" | "change" => known_label(&text),
            _ => "?",
        };
        self.add(name, &text, shown)
    }
}

#[cfg(test)]
mod tests {
    use slog::{debug, info, warn};

    use super::*;

    fn lines(recent: &RecentLog, with_keys: bool) -> Vec<String> {
        recent.lines(with_keys).iter().map(|line| line.split_once(' ').unwrap().1.to_owned()).collect()
    }

    #[test]
    fn no_text_that_may_be_a_key_is_sent_unless_asked_for() {
        let (log, recent) = RecentLog::tee(Logger::root(slog::Discard, o!()));
        let key = "4111111111111111";
        warn!(log, "failed"; "error" => format!("{key} is locked"), "key" => key, "store" => %7, "count" => 3_u64);
        info!(log, "split at {key}");
        debug!(log, "detail");
        let (whole, redacted) = (lines(&recent, true), lines(&recent, false));
        assert_eq!(whole[1..], [format!("INFO split at {key}")]);
        assert_eq!(redacted[0], "WARN failed, count: 3, store: 7, key: ?, error: ? is locked");
        assert!(redacted.len() == 2 && !redacted[1].contains(key), "{redacted:?}");
    }

    #[test]
    fn of_a_label_only_a_constant_is_sent() {
        let (log, recent) = RecentLog::tee(Logger::root(slog::Discard, o!()));
        info!(log, "m"; "outcome" => "ann", "state" => "4711", "kind" => "okay", "change" => "split: at ann");
        info!(log, "m"; "outcome" => "ok", "state" => "running", "kind" => "index-build", "step" => "add learner ann");
        let expected = [
            "INFO m, change: split, kind: ?, state: ?, outcome: ?",
            "INFO m, step: add learner, kind: index-build, state: running, outcome: ok",
        ];
        assert_eq!(lines(&recent, false), expected);
    }

    #[test]
    fn it_is_bounded() {
        let (log, recent) = RecentLog::tee(Logger::root(slog::Discard, o!()));
        (0..=RECORDS_MAX).for_each(|number| info!(log, "m"; "text" => "é".repeat(number), "number" => number));
        let lines = recent.lines(true);
        assert!(lines.len() == RECORDS_MAX && lines[0].contains("number: 1,"));
        assert!(lines.iter().all(|line| line.len() <= RECORD_BYTES_MAX));
    }
}
