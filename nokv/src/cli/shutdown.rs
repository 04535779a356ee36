//! The signals that stop a node, and the deadline of its shutdown. Each has a thread of its own, because any other
//! thread may be waiting for a hung disk: those of the runtime, the log's, and the main thread in a destructor.
//!
//! Reaching the deadline is like a crash, and loses no acknowledged write. No step of a shutdown therefore needs a
//! timeout merely to make the process end.

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use std::{io, thread};

use nix::sys::signal::{SigSet, Signal};
use nokv_transport::test_waits::shortened;
use slog::{Logger, info};
use tokio::sync::oneshot;

use super::signals::SECOND_SIGNAL_EXIT_CODE;
use crate::node::{end_process, end_with_error};

/// As long as the shortest grace period in `deploy/` allows: a healthy node may have large write buffers to flush.
const SHUTDOWN_MAX: Duration = Duration::from_secs(28);

/// Ends the process if its shutdown takes too long. Dropping it does not cancel a deadline that has started.
#[derive(Clone, Debug)]
pub(super) struct Deadline(Sender<String>);

/// The first SIGINT or SIGTERM.
#[derive(Debug)]
pub(super) struct StopSignal(oneshot::Receiver<Signal>);

/// Takes over SIGINT and SIGTERM. The first signal starts the deadline, and a second one ends the process at once.
/// Must be called before the process has another thread, because threads inherit the signal mask when they start.
pub(super) fn watch_signals() -> io::Result<(Deadline, StopSignal)> {
    // A handler would not do: the kernel may choose a thread for it that is in an uninterruptible wait for the disk.
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    signals.thread_block()?;
    let deadline = Deadline::spawn()?;
    let (on_signal, (sender, first)) = (deadline.clone(), oneshot::channel());
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let next = || signals.wait().expect("sigwait fails only for an invalid signal");
        let signal = next();
        on_signal.start(signal.as_str());
        // The node may have ended already.
        let _ = sender.send(signal);
        next();
        end_process(SECOND_SIGNAL_EXIT_CODE);
    })?;
    Ok((deadline, StopSignal(first)))
}

impl Deadline {
    fn spawn() -> io::Result<Self> {
        let (sender, started) = channel::<String>();
        let limit = shortened("NOKV_TEST_SHUTDOWN_MS", SHUTDOWN_MAX);
        thread::Builder::new().name("deadline".to_owned()).spawn(move || {
            let Ok(cause) = started.recv() else { return };
            thread::sleep(limit);
            end_with_error(&format!(
                "fatal: the shutdown did not finish within {} s, so the node is stopping immediately; no acknowledged \
                 write is lost; check whether the disk of the data or of the log is slow or hangs (cause of the \
                 shutdown: {cause})",
                limit.as_secs()
            ));
        })?;
        Ok(Self(sender))
    }

    /// Starts the deadline. Only the first call counts.
    pub(super) fn start(&self, cause: &str) {
        // The receiver lives as long as the process.
        let _ = self.0.send(cause.to_owned());
    }
}

impl StopSignal {
    /// Waits for the signal, and logs it.
    pub(super) async fn wait(self, log: Logger) {
        if let Ok(signal) = self.0.await {
            info!(log, "stopping"; "signal" => signal.as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_is_below_every_grace_period() {
        for (file, setting, unit_s) in [
            (include_str!("../../deploy/systemd/nokv.service"), "TimeoutStopSec=", 1_u64),
            (include_str!("../../deploy/systemd/nokv@.service"), "TimeoutStopSec=", 1),
            (include_str!("../../deploy/helm/nokv/templates/nodes.yaml"), "terminationGracePeriodSeconds: ", 1),
            (include_str!("../../deploy/compose/compose.yaml"), "stop_grace_period: ", 60),
        ] {
            let value = file.lines().find_map(|line| line.trim().strip_prefix(setting)).unwrap();
            let grace_s = value.trim_end_matches('m').parse::<u64>().unwrap() * unit_s;
            // The message may take another second.
            assert!(SHUTDOWN_MAX.as_secs() + 1 < grace_s, "{setting}{value}");
        }
    }
}
