//! The limit on what the kernel holds back of an HTTP/2 connection. It would take several MiB, which a slow link needs
//! seconds for. Keepalives and small messages would wait behind them, and both ends would give up a busy connection.

use tokio::net::TcpStream;

/// Bytes that are sent and not yet acknowledged do not count, so a long and fast link stays full.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// A socket that refuses the option works as before.
pub(crate) fn limit_unsent(socket: &TcpStream) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
}
