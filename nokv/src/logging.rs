//! Logging for every long-running command: to standard error or a file, as text or JSON lines, off the caller's thread.
//!
//! Standard output is left to what a command prints. A full log queue drops records and says how many, rather than
//! stall whoever logs; dropping [`LogGuard`] writes out what is still queued.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::{KeysInTexts, for_log};
use slog::{Drain, Level, Logger, OwnedKVList, Record, o};
use slog_async::{AsyncCore, AsyncGuard};
use time::OffsetDateTime;

use crate::log_file::{LogFile, LogFileArgs, append_to, reopen_on_hangup};
use crate::log_level::LevelFilter;

/// Records that may wait to be written.
const QUEUE_RECORDS_MAX: usize = 8_192;

/// Records that this process has lost: the queue was full, or they could not be written.
static DROPPED: AtomicU64 = AtomicU64::new(0);
/// The log file of this process, if it has one.
static LOG_FILE: OnceLock<PathBuf> = OnceLock::new();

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
    #[value(aliases = ["false", "no", "0"])]
    Off,
    /// Replace each key with a question mark.
    #[value(aliases = ["true", "yes", "1"])]
    On,
    /// Enclose keys in ‹ and ›, so that they can be removed later.
    Marker,
}

/// The logging flags that long-running commands share.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LogArgs {
    /// Format of the log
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
    file: Option<LogFile>,
}

impl LogGuard {
    /// From now on SIGHUP reopens the log file, if there is one, and never ends the process.
    /// To be called within a runtime.
    pub(crate) fn reopen_on_hangup(&self, log: &Logger) -> Result<(), String> {
        let installed = reopen_on_hangup(self.file.clone(), log.clone());
        installed.map_err(|error| format!("failed to install signal handlers: {error}"))
    }
}

impl LogArgs {
    /// Starts logging. The logger may be cloned freely; what is logged after the guard is dropped is lost.
    pub fn start(self) -> (Logger, LogGuard) {
        self.redact_keys.begin();
        // The decorator with colours cannot be given where it writes.
        let has_colours = io::stderr().is_terminal() && self.redact_keys != RedactKeys::On;
        let (drain, guard) = if self.log_format == LogFormat::Terminal && has_colours {
            let decorator = slog_term::TermDecorator::new().stderr().build();
            let format = slog_term::FullFormat::new(decorator).use_custom_timestamp(write_time).build();
            queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
        } else {
            self.plain(io::stderr())
        };
        (Logger::root(drain, o!()), LogGuard { _writer: guard, file: None })
    }

    /// As [`LogArgs::start`], into the file that `to` names, if any.
    pub(crate) fn start_with(self, to: &LogFileArgs) -> Result<(Logger, LogGuard), String> {
        let Some(file) = to.open()? else { return Ok(self.start()) };
        self.redact_keys.begin();
        LOG_FILE.get_or_init(|| file.path().to_owned());
        let (drain, guard) = self.plain(file.clone());
        Ok((Logger::root(drain, o!()), LogGuard { _writer: guard, file: Some(file) }))
    }

    /// Writes each record at once: standard output may go to the same file, and its lines must stay whole.
    fn plain(self, out: impl io::Write + Send + 'static) -> (Filtered, AsyncGuard) {
        const LINE_BYTES: usize = 64 << 10;
        match self.log_format {
            LogFormat::Terminal => {
                let decorator = slog_term::PlainSyncDecorator::new(WithoutKeys::new(out));
                let format = slog_term::FullFormat::new(decorator).use_custom_timestamp(write_time).build();
                queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
            }
            LogFormat::Json => {
                let lines = io::LineWriter::with_capacity(LINE_BYTES, WithoutKeys::new(out));
                let format = slog_json::Json::new(lines).add_default_keys().set_flush(true).build();
                queued(self.log_level, WriteErrorsIgnored(std::sync::Mutex::new(format)))
            }
        }
    }
}

/// Records that this process has lost so far.
pub(crate) fn dropped_records() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Says why the process ends: on standard error and in the log file, past the queue, which nobody may empty any more.
pub(crate) fn write_last_words(text: &str) {
    let line = format!("{}\n", for_log(text.trim_end_matches('\n')));
    let _ = io::stderr().write_all(line.as_bytes());
    if let Some(path) = LOG_FILE.get() {
        let _ = append_to(path).and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

/// The time of a record as in RFC 3339: UTC, to the millisecond.
fn write_time(out: &mut dyn io::Write) -> io::Result<()> {
    let now = OffsetDateTime::now_utc();
    let (year, month, day) = now.to_calendar_date();
    let (hour, minute, second, ms) = now.to_hms_milli();
    write!(out, "{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", u8::from(month))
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
        write_last_words(&text);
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

type Filtered = slog::Fuse<LevelFilter<Queue>>;

fn queued<D>(level: LogLevel, drain: D) -> (Filtered, AsyncGuard)
where
    D: Drain<Ok = (), Err = slog::Never> + Send + 'static,
{
    let (queue, guard) =
        AsyncCore::custom(drain).chan_size(QUEUE_RECORDS_MAX).thread_name("log".into()).build_with_guard();
    let queue = Queue { records: queue, unreported: AtomicU64::new(0) };
    (LevelFilter::new(queue, level).fuse(), guard)
}

/// Drops records while it is full, and logs how many as soon as there is room.
struct Queue {
    records: AsyncCore,
    unreported: AtomicU64,
}

impl Drain for Queue {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), slog::Never> {
        if self.records.log(record, values).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
            self.unreported.fetch_add(1, Ordering::Relaxed);
        } else if let count @ 1.. = self.unreported.swap(0, Ordering::Relaxed) {
            let text = format_args!("dropped log records because the log is written too slowly");
            if self.records.log(&slog::record!(Level::Error, "", &text, slog::b!("count" => count)), values).is_err() {
                self.unreported.fetch_add(count, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}

/// A closed or full standard error must not end a server: what cannot be written is lost.
struct WriteErrorsIgnored<D>(std::sync::Mutex<D>);

impl<D: Drain> Drain for WriteErrorsIgnored<D> {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), slog::Never> {
        // A poisoned lock means that formatting a record panicked; the drain itself holds no state worth protecting.
        let drain = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if drain.log(record, values).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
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

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use parking_lot::Mutex;

    use super::*;

    /// Passes on what is written, once the gate is open.
    struct Gated(Arc<Mutex<()>>, mpsc::Sender<String>);

    impl io::Write for Gated {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            drop(self.0.lock());
            self.1.send(String::from_utf8_lossy(bytes).into_owned()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn records_that_a_stuck_log_drops_are_counted_and_reported() {
        let (gate, (sender, lines)) = (Arc::new(Mutex::new(())), mpsc::channel());
        let (closed, before) = (gate.lock(), dropped_records());
        let (drain, guard) = LogArgs::default().plain(Gated(gate.clone(), sender));
        let log = Logger::root(drain, o!());
        (0..QUEUE_RECORDS_MAX + 50).for_each(|_| slog::info!(log, "early"));
        // The writer may have taken one out of the queue.
        let dropped = usize::try_from(dropped_records() - before).unwrap();
        assert!(matches!(dropped, 49 | 50), "{dropped}");
        drop(closed);
        assert!(lines.iter().take(QUEUE_RECORDS_MAX + 50 - dropped).all(|line| line.contains("early")));
        slog::info!(log, "late");
        drop(guard);
        let rest: String = lines.try_iter().collect();
        assert!(rest.contains("late") && rest.ends_with(&format!("too slowly, count: {dropped}\n")), "{rest}");
    }
}
