//! SIGINT and SIGTERM: the two ways in which people and service managers ask a server to stop.
//!
//! Only the first signal is waited for: a server that takes too long to stop can still be ended by a second Ctrl+C.

use std::io;

use slog::{Logger, info};
use tokio::signal::unix::{SignalKind, signal};

use super::exit::Failure;
use crate::node::end_process;

/// [`stop_signal`] for a command.
pub(super) fn interruption() -> Result<impl Future<Output = &'static str> + Send + 'static, Failure> {
    stop_signal().map_err(|error| Failure::error(format!("failed to install signal handlers: {error}")))
}

/// What a server runs until: the first signal, which is logged.
///
/// # Errors
/// As [`stop_signal`], for the operator.
pub(super) fn until_stopped(log: &Logger) -> Result<impl Future<Output = ()> + Send + 'static, Failure> {
    let signal = interruption()?;
    let log = log.clone();
    Ok(async move {
        let name = signal.await;
        info!(log, "stopping"; "signal" => name);
    })
}

/// Starts listening for the signals and returns what resolves to the name of the first to come. From the call on, the
/// signals no longer end the process by themselves, until the returned future has resolved.
///
/// # Errors
/// Whatever the operating system says; the process cannot be stopped in order then and should not start.
pub fn stop_signal() -> io::Result<impl Future<Output = &'static str> + Send + 'static> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let name = tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
        };
        // tokio keeps its handlers for the life of the process; a second signal would go unheard without this.
        tokio::spawn(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            end_process(SECOND_SIGNAL_EXIT_CODE);
        });
        name
    })
}

/// As a shell reports a process that SIGINT ended.
pub(super) const SECOND_SIGNAL_EXIT_CODE: i32 = 130;
