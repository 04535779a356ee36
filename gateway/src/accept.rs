//! The accept loop of every protocol: the connection limit, the TLS handshake, and graceful shutdown.
//! A protocol supplies what it does with an established connection.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nokv_transport::tls::Stream;
use slog::{debug, info, warn};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::Gateway;
use crate::listen::keep_alive;

/// Open connections of one listener.
pub(crate) const CONNECTIONS_MAX: u32 = 10_000;
/// Time that connections have at shutdown to finish their requests.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(15);
/// Pause after a failed accept, which mostly means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Time between two calls of [`Protocol::forget_idle`].
const FORGET_INTERVAL: Duration = Duration::from_secs(60);

/// What a listener serves.
pub(crate) trait Protocol: Send + Sync + 'static {
    /// Its name in logs and metrics.
    const NAME: &'static str;
    /// Sent to a connection over the limit before it is closed. `None` leaves it in the listen backlog instead.
    const OVER_LIMIT: Option<&'static [u8]>;

    fn gateway(&self) -> &Gateway;

    /// Serves a connection until it closes, or until shutdown has begun and its requests are answered.
    fn serve(self: Arc<Self>, accepted: Accepted) -> impl Future<Output = ()> + Send;

    /// Drops what is cached for callers that have been idle for long.
    fn forget_idle(&self);
}

/// An established connection.
pub(crate) struct Accepted {
    pub(crate) stream: Stream,
    pub(crate) remote: SocketAddr,
    pub(crate) local: SocketAddr,
    /// Becomes true when shutdown begins.
    pub(crate) stopped: watch::Receiver<bool>,
}

/// Serves up to `connections_max` connections at once until `stop` resolves, then waits for them to finish.
pub(crate) async fn accept<P: Protocol>(
    protocol: Arc<P>,
    listener: TcpListener,
    connections_max: u32,
    stop: impl Future<Output = ()>,
) {
    let log = protocol.gateway().log();
    let permits = Arc::new(Semaphore::new(connections_max as usize));
    let (stopping, stopped) = watch::channel(false);
    let (mut stop, mut forget) = (pin!(stop), tokio::time::interval(FORGET_INTERVAL));
    loop {
        tokio::select! {
            next = next::<P>(&listener, &permits) => match next {
                Ok((socket, permit)) => {
                    tokio::spawn(establish(protocol.clone(), socket, permit, stopped.clone()));
                }
                Err(error) => {
                    warn!(log, "failed to accept a connection"; "protocol" => P::NAME, "error" => %error);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            _ = forget.tick() => protocol.forget_idle(),
            () = &mut stop => break,
        }
    }
    drop(listener);
    stopping.send_replace(true);
    if tokio::time::timeout(DRAIN_TIME_MAX, permits.acquire_many(connections_max)).await.is_err() {
        warn!(log, "timed out waiting for connections to finish at shutdown"; "protocol" => P::NAME);
    }
    info!(log, "listener stopped"; "protocol" => P::NAME);
}

/// The next socket, with a permit unless it is over the limit.
async fn next<P: Protocol>(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> io::Result<(TcpStream, Option<OwnedSemaphorePermit>)> {
    let reserved = if P::OVER_LIMIT.is_none() { permits.clone().acquire_owned().await.ok() } else { None };
    let (socket, _) = listener.accept().await?;
    Ok((socket, reserved.or_else(|| permits.clone().try_acquire_owned().ok())))
}

async fn establish<P: Protocol>(
    protocol: Arc<P>,
    mut socket: TcpStream,
    permit: Option<OwnedSemaphorePermit>,
    mut stopped: watch::Receiver<bool>,
) {
    let Some(_permit) = permit else {
        // The connection is closed whether or not this arrives.
        let _ = socket.write_all(P::OVER_LIMIT.unwrap_or_default()).await;
        return;
    };
    let _open = protocol.gateway().metrics().open(P::NAME);
    keep_alive(&socket);
    // Responses are written whole. Without the option they are only slower.
    let _ = socket.set_nodelay(true);
    // A socket that was reset already has no address.
    let (Ok(remote), Ok(local)) = (socket.peer_addr(), socket.local_addr()) else { return };
    let received = tokio::select! {
        received = protocol.gateway().receive(socket, P::NAME) => received,
        _ = stopped.wait_for(|stopped| *stopped) => return,
    };
    match received {
        Ok(stream) => protocol.serve(Accepted { stream, remote, local, stopped }).await,
        Err(error) => {
            debug!(protocol.gateway().log(), "connection rejected"; "protocol" => P::NAME, "reason" => %error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use nokv_client::{Client, Options};
    use tokio::io::AsyncReadExt as _;
    use tokio::sync::oneshot;

    use super::*;

    /// Sends the number of open connections, and closes after it has received a byte.
    struct Counter<const REFUSES: bool>(Gateway, AtomicU32);

    impl<const REFUSES: bool> Protocol for Counter<REFUSES> {
        const NAME: &'static str = "test";
        const OVER_LIMIT: Option<&'static [u8]> = if REFUSES { Some(b"full") } else { None };

        fn gateway(&self) -> &Gateway {
            &self.0
        }

        async fn serve(self: Arc<Self>, mut accepted: Accepted) {
            accepted.stream.write_u32(self.1.fetch_add(1, SeqCst) + 1).await.unwrap();
            tokio::select! {
                _ = accepted.stream.read_u8() => {}
                () = async { drop(accepted.stopped.wait_for(|stopped| *stopped).await) } => {
                    accepted.stream.write_all(b"stop").await.unwrap();
                    accepted.stream.read_u8().await.unwrap();
                }
            }
            self.1.fetch_sub(1, SeqCst);
        }

        fn forget_idle(&self) {}
    }

    /// Accepts one connection at a time. The task returns the number of those that are open when the loop has ended.
    async fn start<const REFUSES: bool>() -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<u32>) {
        let client = Client::connect_to_cluster([], Options::default());
        let gateway = Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()));
        let counter = Arc::new(Counter::<REFUSES>(gateway, AtomicU32::new(0)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (stop, stopped)) = (listener.local_addr().unwrap(), oneshot::channel());
        let serving = tokio::spawn(async move {
            accept(counter.clone(), listener, 1, async { drop(stopped.await) }).await;
            counter.1.load(SeqCst)
        });
        (address, stop, serving)
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_is_refused_and_open_ones_are_drained() {
        let (address, stop, serving) = start::<true>().await;
        let mut first = TcpStream::connect(address).await.unwrap();
        assert_eq!(first.read_u32().await.unwrap(), 1);
        assert_eq!(&TcpStream::connect(address).await.unwrap().read_u32().await.unwrap().to_be_bytes(), b"full");
        stop.send(()).unwrap();
        assert_eq!(&first.read_u32().await.unwrap().to_be_bytes(), b"stop");
        first.write_u8(0).await.unwrap();
        assert_eq!(serving.await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_waits_for_a_free_slot() {
        let (address, _stop, _serving) = start::<false>().await;
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(TcpStream::connect(address).await.unwrap());
        }
        for mut connection in connections {
            assert_eq!(connection.read_u32().await.unwrap(), 1);
            connection.write_u8(0).await.unwrap();
        }
    }
}
