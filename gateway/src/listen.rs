//! Addresses to listen on. A gateway lets in whoever reaches it, so it is reached from this machine only, unless the
//! operator says otherwise.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, lookup_host};

/// Time without a word after which the other side is asked whether it is there, and between two such questions.
const PROBED_AFTER: Duration = Duration::from_secs(300);
const PROBED_EVERY: Duration = Duration::from_secs(30);

/// Reason why an address is not listened on.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Others could reach it, which was not asked for. Listen on loopback, or ask for it.
    #[error(
        "{address} is reachable from other machines, and any client could read and write all data; listen on \
         127.0.0.1, or add --open"
    )]
    Open {
        /// The address given.
        address: String,
    },
    /// The system refuses it. Choose another address, or end whoever has it.
    #[error("cannot listen on {address}: {source}")]
    System {
        /// The address given.
        address: String,
        /// The system's reason.
        source: io::Error,
    },
}

/// Listens on `address` (host:port; port 0 takes a free one). Addresses that other machines reach need `open`.
///
/// # Errors
/// [`ListenError`].
pub async fn listen(address: &str, open: bool) -> Result<TcpListener, ListenError> {
    let failed = |source| ListenError::System { address: address.to_owned(), source };
    let found: Vec<_> = lookup_host(address).await.map_err(failed)?.collect();
    if !open && !found.iter().all(|address| address.ip().is_loopback()) {
        return Err(ListenError::Open { address: address.to_owned() });
    }
    TcpListener::bind(&found[..]).await.map_err(failed)
}

/// Has the system find out about other sides that are gone without a word: they would keep their places for ever. Where
/// it cannot, nothing else is lost.
pub(crate) fn keep_alive(socket: &TcpStream) {
    let probes = TcpKeepalive::new().with_time(PROBED_AFTER).with_interval(PROBED_EVERY);
    let _ = SockRef::from(socket).set_tcp_keepalive(&probes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn others_are_let_in_only_if_asked_for() {
        for address in ["0.0.0.0:0", "[::]:0"] {
            let error = listen(address, false).await.unwrap_err();
            assert!(error.to_string().contains("--open"), "{error}");
        }
        let taken = listen("localhost:0", false).await.unwrap().local_addr().unwrap();
        assert!(taken.ip().is_loopback());
        assert!(matches!(listen("127.0.0.1:no", false).await, Err(ListenError::System { .. })));
    }
}
