//! The notification protocol of systemd (`sd_notify(3)`): readiness, shutdown and the watchdog.
//! Without `NOTIFY_SOCKET` in the environment, nothing is sent.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use slog::{Logger, warn};

/// The longest pause between keep-alive messages. A node with a slow disk is stalled most of the time, and must be seen
/// to make progress in between.
const PING_EVERY: Duration = Duration::from_secs(1);

/// The service manager that started this process, if there is one.
#[derive(Debug)]
pub(super) struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
    watchdog: Option<Duration>,
    log: Logger,
}

impl ServiceManager {
    pub(super) fn from_environment(log: &Logger) -> Self {
        let number = |name| env::var(name).ok()?.parse::<u64>().ok();
        let is_watched = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| is_watched && *micros > 0).map(Duration::from_micros);
        Self::new(env::var_os("NOTIFY_SOCKET").as_deref(), watchdog, log)
    }

    fn new(socket: Option<&OsStr>, watchdog: Option<Duration>, log: &Logger) -> Self {
        let socket = socket.and_then(|name| {
            open(name).inspect_err(|error| warn!(log, "NOTIFY_SOCKET is invalid"; "error" => %error)).ok()
        });
        Self { socket, watchdog, log: log.clone() }
    }

    /// Reports that the node accepts requests. `systemctl status` shows `status`, which is one line.
    pub(super) fn ready(&self, status: &str) {
        self.send(&format!("READY=1\nSTATUS={status}"));
    }

    /// Reports that a graceful shutdown has begun.
    pub(super) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=shutting down");
    }

    /// Feeds the watchdog whenever the node is not stalled, so that a lasting stall leads to a restart.
    pub(super) async fn keep_alive(&self, is_stalled: impl Fn() -> bool) -> ! {
        let Some(timeout) = self.watchdog else { std::future::pending().await };
        loop {
            if !is_stalled() {
                self.send("WATCHDOG=1");
            }
            tokio::time::sleep(PING_EVERY.min(timeout / 4)).await;
        }
    }

    fn send(&self, message: &str) {
        if let Some((socket, address)) = &self.socket
            && let Err(error) = socket.send_to_addr(message.as_bytes(), address)
        {
            warn!(self.log, "failed to notify the service manager"; "error" => %error);
        }
    }
}

/// A leading `@` means the abstract namespace.
fn open(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    // A receiver that is busy must not stop the node for long.
    socket.set_write_timeout(Some(Duration::from_secs(1)))?;
    Ok((socket, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_is_fed_only_while_the_node_is_not_stalled() {
        let name = format!("nokv-watchdog-{}", rand::random::<u64>());
        let receiver = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        receiver.set_nonblocking(true).unwrap();
        let log = Logger::root(slog::Discard, slog::o!());
        let manager = ServiceManager::new(Some(format!("@{name}").as_ref()), Some(Duration::from_secs(60)), &log);
        for (is_stalled, expected) in [(false, 4), (true, 0)] {
            let _ = tokio::time::timeout(Duration::from_millis(3_500), manager.keep_alive(|| is_stalled)).await;
            let mut buffer = [0; 64];
            let received = std::iter::from_fn(|| receiver.recv(&mut buffer).ok().map(|size| buffer[..size].to_vec()));
            assert_eq!(received.collect::<Vec<_>>(), vec![b"WATCHDOG=1".to_vec(); expected]);
        }
    }
}
