//! The built binary as a process: run to its end, or started, read, signalled and killed.
//! A started process that has panicked fails its test. A test that fails prints the end of each log.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

use parking_lot::Mutex;

use super::{PATIENCE, until};

pub const BINARY: &str = env!("CARGO_BIN_EXE_nokv");
/// Lines of each log that a failed test prints.
const SHOWN_LINES: usize = 40;

/// A command of the built binary. Its gateways cache for a second, which shortens the deletion of a bucket.
pub fn nokv(args: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(args).stdin(Stdio::null()).env("NOKV_TEST_GATEWAY_CACHE_MS", "1000");
    // Disables the default address, where the user's own cluster may listen.
    command.env("NOKV_ADDR", "");
    command
}

/// Runs the built binary to its end; returns exit code, standard output and standard error.
pub fn run(args: &[&str]) -> (i32, String, String) {
    finish(&mut nokv(args))
}

/// As [`run`], for any command.
pub fn finish(command: &mut Command) -> (i32, String, String) {
    let output = command.output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if command.get_args().any(|word| word == "--json") {
        assert_eq!(super::rounded_fields(&out), [""; 0], "these fields need a string beside them: {command:?}");
    }
    (output.status.code().unwrap_or_else(|| panic!("{command:?}: {}: {err}", output.status)), out, err)
}

/// A child process that is killed when it is dropped.
pub struct Process {
    child: Mutex<Child>,
    /// The unread lines of standard output.
    lines: Mutex<Receiver<String>>,
    /// Standard error. A pipe would block the process once it is full.
    log: File,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self::with_log(tempfile::tempfile().unwrap(), command)
    }

    /// Appends its standard error to a file.
    pub fn logging_to(log: &Path, command: &mut Command) -> Self {
        Self::with_log(File::options().create(true).read(true).append(true).open(log).unwrap(), command)
    }

    fn with_log(log: File, command: &mut Command) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log.try_clone().unwrap());
        let mut child = command.spawn().unwrap();
        let (out, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child: Mutex::new(child), lines: Mutex::new(lines), log }
    }

    pub fn id(&self) -> u32 {
        self.child.lock().id()
    }

    /// Waits for a line of standard output that contains `words`; returns the unread output up to its end.
    #[track_caller]
    pub fn prints(&self, words: &str) -> String {
        self.try_prints(words).unwrap_or_else(|output| panic!("it ended without printing {words:?}:\n{output}"))
    }

    /// As [`Self::prints`]. If the process ends first, the output is the error.
    #[track_caller]
    pub fn try_prints(&self, words: &str) -> Result<String, String> {
        let (mut output, began) = (String::new(), Instant::now());
        while !output.contains(words) {
            match self.lines.lock().recv_timeout(PATIENCE.saturating_sub(began.elapsed())) {
                Ok(line) => output += &(line + "\n"),
                Err(RecvTimeoutError::Disconnected) => return Err(output),
                Err(RecvTimeoutError::Timeout) => panic!("timed out waiting for {words:?} after:\n{output}"),
            }
        }
        Ok(output)
    }

    /// Waits for the end of standard output; returns what was unread.
    pub fn output(&self) -> String {
        self.lines.lock().iter().map(|line| line + "\n").collect()
    }

    /// Its standard error so far.
    pub fn log(&self) -> String {
        let mut bytes = vec![0; usize::try_from(self.log.metadata().unwrap().len()).unwrap()];
        self.log.read_exact_at(&mut bytes, 0).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until a whole line of its log contains `words`; returns the first such line.
    #[track_caller]
    pub fn logs(&self, words: &str) -> String {
        until(words, || {
            let (has_ended, log) = (self.has_ended(), self.log());
            let line = log.split_inclusive('\n').find(|line| line.ends_with('\n') && line.contains(words));
            assert!(line.is_some() || !has_ended, "it ended without logging {words:?}");
            line.map(str::to_owned).ok_or("not in the log")
        })
    }

    /// Sends a signal by name, for instance `HUP`.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        assert!(!self.has_ended(), "it ended before SIG{name}");
        assert!(Command::new("sh").args(["-c", &format!("kill -{name} {}", self.id())]).status().unwrap().success());
    }

    pub fn has_ended(&self) -> bool {
        self.child.lock().try_wait().unwrap().is_some()
    }

    /// Waits for its end; returns the exit code and the log.
    #[track_caller]
    pub fn wait(&self) -> (Option<i32>, String) {
        let status = until("the process ends", || self.child.lock().try_wait().unwrap().ok_or("it runs"));
        (status.code(), self.log())
    }

    /// Sends a signal, and waits for its end.
    #[track_caller]
    pub fn end_by(&self, signal: &str) -> (Option<i32>, String) {
        self.signal(signal);
        self.wait()
    }

    /// Shuts it down gracefully, which must succeed; returns the log.
    #[track_caller]
    pub fn stop(&self) -> String {
        let (code, log) = self.end_by("TERM");
        assert_eq!(code, Some(0), "the exit code after SIGTERM");
        log
    }

    /// Kills it, unless it has ended already, and waits for it.
    pub fn kill(&self) -> ExitStatus {
        let mut child = self.child.lock();
        let _ = child.kill();
        child.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let (status, log) = (self.kill(), self.log());
        // `nokv` aborts at a panic in every profile, but the kill may come first.
        let has_panicked = status.signal() == Some(nix::libc::SIGABRT) || log.contains("panicked");
        // A second panic would abort the whole test program.
        assert!(!has_panicked || std::thread::panicking(), "process {} panicked or aborted:\n{log}", self.id());
        if std::thread::panicking() {
            let lines: Vec<&str> = log.lines().collect();
            let first = if has_panicked { 0 } else { lines.len().saturating_sub(SHOWN_LINES) };
            eprintln!("log of process {} ({status}):\n{}", self.id(), lines[first..].join("\n"));
        }
    }
}
