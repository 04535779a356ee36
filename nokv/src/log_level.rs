//! The minimum severity of this process's log, which `nokv store set` can change while it runs.
//! A record below it costs one load of an atomic.

use std::sync::atomic::{AtomicUsize, Ordering};

use clap::ValueEnum as _;
use slog::{Drain, Level, OwnedKVList, Record};

use crate::logging::LogLevel;

/// A [`LogLevel`], whose variants are ordered from the most severe.
static LEVEL: AtomicUsize = AtomicUsize::new(LogLevel::Info as usize);

pub(crate) fn get() -> LogLevel {
    LogLevel::value_variants().get(LEVEL.load(Ordering::Relaxed)).copied().unwrap_or_default()
}

pub(crate) fn set(level: LogLevel) {
    LEVEL.store(level as usize, Ordering::Relaxed);
}

/// Passes on the records that are severe enough.
pub(crate) struct LevelFilter<D>(D);

impl<D> LevelFilter<D> {
    /// Also sets the level.
    pub(crate) fn new(drain: D, level: LogLevel) -> Self {
        set(level);
        Self(drain)
    }
}

impl<D: Drain> Drain for LevelFilter<D> {
    type Ok = Option<D::Ok>;
    type Err = D::Err;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<Self::Ok, Self::Err> {
        record.level().is_at_least(get().into()).then(|| self.0.log(record, values)).transpose()
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(get().into())
    }
}
