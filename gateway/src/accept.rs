//! The accept loop of every protocol: the connection limit, the TLS handshake, and graceful shutdown.
//! A protocol supplies what it does with an established connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_transport::connections::{Gate, Slot};
use nokv_transport::tls::Stream;
use slog::{debug, info, warn};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use crate::Gateway;
use crate::listen::keep_alive;

/// Open connections of one listener.
pub(crate) const CONNECTIONS_MAX: u32 = 10_000;
/// Time that connections have at shutdown to finish their requests.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(15);
/// Time between two calls of [`Protocol::forget_idle`].
const FORGET_INTERVAL: Duration = Duration::from_secs(60);
/// At a port with probes, a connection waits for an idle one to give way only until so many more have arrived.
const WAITING_MAX: usize = 16;
/// Connections over the limit that are answered at once, and the least and the most time that each has.
/// The accept loop waits for the least time, so a client that leaks connections faster than that delays probes.
const REFUSALS_MAX: usize = 16;
const REFUSAL_TIME_MIN: Duration = Duration::from_millis(16);
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

/// What a listener serves.
pub(crate) trait Protocol: Send + Sync + 'static {
    /// Its name in logs and metrics.
    const NAME: &'static str;
    /// Whether it answers probes over the limit. They must not queue behind connections that wait for room.
    const HAS_PROBES: bool = false;

    fn gateway(&self) -> &Gateway;

    /// Serves a connection until it closes, or until shutdown has begun and its requests are answered.
    fn serve(self: Arc<Self>, accepted: Accepted) -> impl Future<Output = ()> + Send;

    /// Answers a connection over the limit. It may be cancelled, so it must change nothing.
    fn refuse(self: Arc<Self>, socket: TcpStream) -> impl Future<Output = ()> + Send + 'static;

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

/// The connections over the limit that are being answered.
#[derive(Default)]
struct Refusals {
    tasks: JoinSet<()>,
    /// Oldest first.
    began: VecDeque<(Instant, AbortHandle)>,
}

impl Refusals {
    /// Waits for room. The oldest gives way, so that silent connections do not keep a probe out.
    async fn spawn(&mut self, refusal: impl Future<Output = ()> + Send + 'static) {
        self.began.retain(|(_, task)| !task.is_finished());
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() >= REFUSALS_MAX
            && let Some((began, oldest)) = self.began.front()
            && timeout_at(*began + REFUSAL_TIME_MIN, self.tasks.join_next()).await.is_err()
        {
            oldest.abort();
            self.tasks.join_next().await;
        }
        let task = self.tasks.spawn(async move { timeout(REFUSAL_TIME_MAX, refusal).await.unwrap_or_default() });
        self.began.push_back((Instant::now(), task));
    }
}

/// Serves up to `connections_max` connections at once until `stop` resolves, then waits for them to finish.
pub(crate) async fn accept<P: Protocol>(
    protocol: Arc<P>,
    listener: TcpListener,
    connections_max: u32,
    stop: impl Future<Output = ()>,
) {
    let log = protocol.gateway().log();
    let (gate, mut served) = (Gate::for_pools(P::NAME, connections_max as usize), JoinSet::new());
    let (stopping, stopped) = watch::channel(false);
    let accepting = async {
        let (mut refusals, mut waiting) = (Refusals::default(), FuturesUnordered::new());
        let mut newest = VecDeque::new();
        loop {
            tokio::select! {
                biased;
                Some((socket, slot)) = waiting.next() => match slot {
                    Some(slot) => drop(served.spawn(establish(protocol.clone(), socket, slot, stopped.clone()))),
                    None => refusals.spawn(protocol.clone().refuse(socket)).await,
                },
                accepted = Gate::next_socket(&listener), if P::HAS_PROBES || waiting.is_empty() => match accepted {
                    Ok((socket, from)) => {
                        let (place, displaced) = oneshot::channel();
                        newest.truncate(WAITING_MAX - 1);
                        newest.push_front(place);
                        waiting.push(await_room(&gate, socket, from, displaced));
                    }
                    Err(error) => warn!(log, "failed to accept a connection"; "protocol" => P::NAME, "error" => %error),
                },
            }
            while served.try_join_next().is_some() {}
        }
    };
    let forgetting = async {
        loop {
            tokio::time::sleep(FORGET_INTERVAL).await;
            protocol.forget_idle();
        }
    };
    tokio::select! {
        () = accepting => {}
        () = forgetting => {}
        () = stop => {}
    }
    drop(listener);
    stopping.send_replace(true);
    if timeout(DRAIN_TIME_MAX, async { while served.join_next().await.is_some() {} }).await.is_err() {
        warn!(log, "timed out waiting for connections to finish at shutdown"; "protocol" => P::NAME);
    }
    info!(log, "listener stopped"; "protocol" => P::NAME);
}

/// Waits for a slot, at most until the sender of `displaced` is dropped.
async fn await_room(
    gate: &Gate,
    socket: TcpStream,
    from: SocketAddr,
    displaced: oneshot::Receiver<()>,
) -> (TcpStream, Option<Slot>) {
    let slot = tokio::select! {
        biased;
        slot = gate.slot_for(from.ip(), true) => slot,
        _ = displaced => gate.slot_for(from.ip(), false).await,
    };
    (socket, slot)
}

async fn establish<P: Protocol>(protocol: Arc<P>, socket: TcpStream, slot: Slot, mut stopped: watch::Receiver<bool>) {
    let _open = protocol.gateway().metrics().open(P::NAME);
    keep_alive(&socket);
    // Responses are written whole. Without the option they are only slower.
    let _ = socket.set_nodelay(true);
    // A socket that was reset already has no address.
    let (Ok(remote), Ok(local)) = (socket.peer_addr(), socket.local_addr()) else { return };
    let received = tokio::select! {
        received = slot.establish(protocol.gateway().receive(socket, P::NAME)) => received,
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Sends the number of open connections, and closes after it has received a byte.
    struct Counter(Gateway, AtomicU32);

    impl Protocol for Counter {
        const NAME: &'static str = "test";
        const HAS_PROBES: bool = true;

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

        async fn refuse(self: Arc<Self>, mut socket: TcpStream) {
            socket.write_all(b"full").await.unwrap();
        }

        fn forget_idle(&self) {}
    }

    /// The task returns the number of those that are open when the loop has ended.
    async fn start(connections_max: u32) -> (SocketAddr, oneshot::Sender<()>, tokio::task::JoinHandle<u32>) {
        let client = Client::connect_to_cluster([], Options::default());
        let gateway = Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()));
        let counter = Arc::new(Counter(gateway, AtomicU32::new(0)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, (stop, stopped)) = (listener.local_addr().unwrap(), oneshot::channel());
        let serving = tokio::spawn(async move {
            accept(counter.clone(), listener, connections_max, async { drop(stopped.await) }).await;
            counter.1.load(SeqCst)
        });
        (address, stop, serving)
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_bounded_and_the_oldest_give_way() {
        let (mut refusals, open, began) = (Refusals::default(), Arc::new(()), Instant::now());
        for count in 1..=3 * REFUSALS_MAX {
            let socket = open.clone();
            let silent = async move {
                std::future::pending::<()>().await;
                drop(socket);
            };
            refusals.spawn(silent).await;
            assert_eq!(Arc::strong_count(&open) - 1, count.min(REFUSALS_MAX));
        }
        assert!((2 * REFUSAL_TIME_MIN..3 * REFUSAL_TIME_MIN).contains(&began.elapsed()));
        tokio::time::sleep(2 * REFUSAL_TIME_MAX).await;
        assert_eq!(Arc::strong_count(&open), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_keep_up_with_a_client_that_leaks_connections() {
        let (mut refusals, began) = (Refusals::default(), Instant::now());
        for _ in 0..800 {
            refusals.spawn(std::future::pending()).await;
        }
        assert_eq!(began.elapsed().as_secs(), 0, "in simulated time");
    }

    #[tokio::test]
    async fn open_connections_are_drained() {
        let (address, stop, serving) = start(1).await;
        let mut first = TcpStream::connect(address).await.unwrap();
        assert_eq!(first.read_u32().await.unwrap(), 1);
        stop.send(()).unwrap();
        assert_eq!(&first.read_u32().await.unwrap().to_be_bytes(), b"stop");
        first.write_u8(0).await.unwrap();
        assert_eq!(serving.await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_connection_over_the_limit_replaces_an_idle_one() {
        let (address, _stop, _serving) = start(1).await;
        let mut first = TcpStream::connect(address).await.unwrap();
        assert_eq!(first.read_u32().await.unwrap(), 1);
        assert!(TcpStream::connect(address).await.unwrap().read_u32().await.unwrap() <= 2);
        first.read_u8().await.unwrap_err();
    }

    /// Each could replace the one before it after a moment, and a probe behind them would wait for all these moments.
    #[tokio::test]
    async fn connections_that_wait_for_room_do_not_hold_up_the_next_one() {
        let (address, _stop, _serving) = start(1).await;
        let leaked = [(); 2 * WAITING_MAX].map(|()| std::net::TcpStream::connect(address).unwrap());
        let is_refused = |mut socket: &std::net::TcpStream| {
            let mut said = [0; 4];
            std::io::Read::read_exact(&mut socket, &mut said).is_ok() && said == *b"full"
        };
        assert!(tokio::task::spawn_blocking(move || leaked.iter().any(is_refused)).await.unwrap());
    }

    #[tokio::test]
    async fn a_connection_for_which_none_gives_way_is_refused() {
        let (address, _stop, _serving) = start(0).await;
        assert_eq!(&TcpStream::connect(address).await.unwrap().read_u32().await.unwrap().to_be_bytes(), b"full");
    }
}
