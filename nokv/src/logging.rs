//! Logging for every long-running command: to standard error, for a terminal or as JSON lines, off the caller's thread.
//!
//! Standard output is left to what a command prints. A full log queue drops records and says how many, rather than
//! stall whoever logs; dropping [`LogGuard`] writes out what is still queued.

use std::io::{self, IsTerminal as _};

use nokv_engine::{KeysInTexts, for_log};
use slog::{Drain, Level, Logger, OwnedKVList, Record, o};
use slog_async::{AsyncGuard, OverflowStrategy};
use time::OffsetDateTime;

use crate::log_level::LevelFilter;

/// Records that may wait to be written.
const QUEUE_RECORDS_MAX: usize = 8_192;

/// Format of log records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// One human-readable line per record, coloured on a terminal.
    #[default]
    Terminal,
    /// One JSON object per line.
    Json,
}

/// Minimum severity of log records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogLevel {
    /// Failures that stop the process.
    Critical,
    /// Failures that need an operator's attention.
    Error,
    /// Problems that the process recovers from.
    Warning,
    /// Normal operational events.
    #[default]
    Info,
    /// Details for debugging.
    Debug,
    /// Everything; available in development builds only.
    Trace,
}

/// Redaction of keys in logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum RedactKeys {
    /// Log keys unchanged.
    #[default]
    Off,
    /// Replace each key with a question mark.
    On,
    /// Enclose keys in ‹ and ›, so that they can be removed later.
    Marker,
}

/// The logging flags that long-running commands share.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LogArgs {
    /// Format of the log on standard error
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    pub log_format: LogFormat,
    /// Minimum severity of logged messages
    #[arg(long, value_enum, default_value_t, value_name = "LEVEL")]
    pub log_level: LogLevel,
    /// Redaction of keys in the log
    #[arg(long, value_enum, default_value_t, value_name = "HOW")]
    pub redact_keys: RedactKeys,
}

/// Keeps the log's writer alive; dropping it writes out everything queued. Hold it until the very end of `main`.
#[must_use = "dropping the guard ends the log"]
pub struct LogGuard {
    _writer: AsyncGuard,
}

impl LogArgs {
    /// Starts logging. The logger may be cloned freely; what is logged after the guard is dropped is lost.
    pub fn start(self) -> (Logger, LogGuard) {
        self.redact_keys.begin();
        let (drain, guard) = match self.log_format {
            LogFormat::Terminal => {
                // The decorator with colours cannot be given where it writes.
                if io::stderr().is_terminal() && self.redact_keys != RedactKeys::On {
                    let decorator = slog_term::TermDecorator::new().stderr().build();
                    let format = slog_term::FullFormat::new(decorator).use_custom_timestamp(write_time).build();
                    queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
                } else {
                    // A record in one write: standard output may go to the same file, and its lines must stay whole.
                    let decorator = slog_term::PlainSyncDecorator::new(WithoutKeys::new(io::stderr()));
                    let format = slog_term::FullFormat::new(decorator).use_custom_timestamp(write_time).build();
                    queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
                }
            }
            LogFormat::Json => {
                let format = slog_json::Json::new(whole_lines()).add_default_keys().set_flush(true).build();
                queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
            }
        };
        (Logger::root(drain, o!()), LogGuard { _writer: guard })
    }
}

/// The time of a record as in RFC 3339: UTC, to the millisecond.
fn write_time(out: &mut dyn io::Write) -> io::Result<()> {
    let now = OffsetDateTime::now_utc();
    let (year, month, day) = now.to_calendar_date();
    let (hour, minute, second, ms) = now.to_hms_milli();
    write!(out, "{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", u8::from(month))
}

/// Standard error, written to a record at a time.
fn whole_lines() -> io::LineWriter<WithoutKeys<io::Stderr>> {
    const LINE_BYTES: usize = 64 << 10;
    io::LineWriter::with_capacity(LINE_BYTES, WithoutKeys::new(io::stderr()))
}

/// Makes a panic on any thread end the process, as it does in a release build. Otherwise a test build would lose one
/// task and go on, and its tests would miss what ends a user's node.
pub fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let backtrace = std::backtrace::Backtrace::capture();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or_default());
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        let _ = io::Write::write_all(&mut io::stderr(), for_log(&text).as_bytes());
        std::process::abort();
    }));
}

impl RedactKeys {
    /// Applies from now on, also to the message of a panic.
    fn begin(self) {
        let mode = match self {
            Self::Off => return,
            Self::On => KeysInTexts::Removed,
            Self::Marker => KeysInTexts::Marked,
        };
        mode.set();
    }
}

/// Writes whole lines, without the keys in them if logs are not to have any.
struct WithoutKeys<W> {
    out: W,
    /// Beginning of a line whose end has not come yet.
    begun: Vec<u8>,
}

impl<W> WithoutKeys<W> {
    fn new(out: W) -> Self {
        Self { out, begun: Vec::new() }
    }
}

impl<W: io::Write> io::Write for WithoutKeys<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if KeysInTexts::now() != KeysInTexts::Removed {
            return self.out.write(bytes);
        }
        self.begun.extend_from_slice(bytes);
        if let Some(end) = self.begun.iter().rposition(|byte| *byte == b'\n') {
            let lines: Vec<u8> = self.begun.drain(..=end).collect();
            let lines: String = String::from_utf8_lossy(&lines).split_inclusive('\n').map(for_log).collect();
            self.out.write_all(lines.as_bytes())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

type Filtered = slog::Fuse<LevelFilter<slog_async::Async>>;

fn queued<D>(level: LogLevel, drain: D) -> (Filtered, AsyncGuard)
where
    D: Drain<Ok = (), Err = slog::Never> + Send + 'static,
{
    let (queue, guard) = slog_async::Async::new(drain)
        .chan_size(QUEUE_RECORDS_MAX)
        .overflow_strategy(OverflowStrategy::DropAndReport)
        .thread_name("log".into())
        .build_with_guard();
    (LevelFilter::new(queue, level).fuse(), guard)
}

/// A closed or full standard error must not end a server: what cannot be written is lost.
struct WriteErrorsIgnored<D>(std::sync::Mutex<D>);

impl<D: Drain> Drain for WriteErrorsIgnored<D> {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), slog::Never> {
        // A poisoned lock means that formatting a record panicked; the drain itself holds no state worth protecting.
        let drain = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let _ = drain.log(record, values);
        Ok(())
    }
}

impl From<LogLevel> for Level {
    fn from(level: LogLevel) -> Level {
        match level {
            LogLevel::Critical => Level::Critical,
            LogLevel::Error => Level::Error,
            LogLevel::Warning => Level::Warning,
            LogLevel::Info => Level::Info,
            LogLevel::Debug => Level::Debug,
            LogLevel::Trace => Level::Trace,
        }
    }
}
