//! The limit on accepted connections (feature `connect`). All listeners of a process share it, as they share the file
//! descriptors with storage. Raft's connections count only until their handshake is done.
//!
//! A listener asks its [`Gate`] for a [`Slot`] (`slot.rs`) before it accepts the next socket. At the limit, `table.rs`
//! decides whether a connection is closed to make room, or the new one is refused. `requests.rs` protects those
//! that are in use.

mod requests;
mod slot;
mod table;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

pub use self::requests::{InProgress, Requests};
pub use self::slot::Slot;
use self::table::{Decision, Source, Table};

/// Time in which a connection must send its first byte, after the TLS handshake if there is one.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Longest wait for room, in milliseconds, and the pause between two attempts.
const WAIT_MAX_MS: u64 = 1_000;
const WAIT_PAUSE: Duration = Duration::from_millis(2);
/// Pause after a failed accept, which mostly means that the process is out of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

static TABLE: LazyLock<Mutex<Table>> = LazyLock::new(|| Mutex::new(Table::new(usize::MAX)));
static ON_FULL: OnceLock<Box<OnFull>> = OnceLock::new();
static REFUSED: AtomicU64 = AtomicU64::new(0);
static EVICTED: AtomicU64 = AtomicU64::new(0);
static SILENT: AtomicU64 = AtomicU64::new(0);

type OnFull = dyn Fn(&'static str, IpAddr) + Send + Sync;

/// Sets the limit of this process. `on_full` gets the port and address of each connection that is refused or evicted.
pub fn limit(connections_max: usize, on_full: impl Fn(&'static str, IpAddr) + Send + Sync + 'static) {
    TABLE.lock().max = connections_max;
    ON_FULL.get_or_init(|| Box::new(on_full));
}

/// The connections of this process, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// Those that count towards the limit.
    pub open: usize,
    /// The limit.
    pub max: usize,
    /// Those that were dropped, by reason.
    pub dropped: [(&'static str, u64); 3],
}

/// The counts at this moment.
pub fn counts() -> Counts {
    let dropped = [("evicted", &EVICTED), ("refused", &REFUSED), ("silent", &SILENT)];
    let table = TABLE.lock();
    Counts { open: table.open(), max: table.max, dropped: dropped.map(|(why, count)| (why, count.load(Relaxed))) }
}

fn now_ms() -> u64 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(BEGAN.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Admits the connections of one listener.
#[derive(Debug)]
pub struct Gate {
    id: u64,
    port: &'static str,
    max: usize,
    is_pooled: bool,
}

impl Gate {
    /// For a protocol whose clients speak as soon as they have connected.
    pub fn new(port: &'static str) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        Self { id: IDS.fetch_add(1, Relaxed), port, max: usize::MAX, is_pooled: false }
    }

    /// For up to `max` connections, which pools may open long before they use them. Only idle ones are evicted;
    /// the protocol reports its [`Requests`].
    pub fn for_pools(port: &'static str, max: usize) -> Self {
        Self { max, is_pooled: true, ..Self::new(port) }
    }

    /// The next socket, with a slot unless it is refused.
    ///
    /// # Errors
    /// The listener's, after a pause.
    pub async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr, Option<Slot>)> {
        let (socket, from) = Self::next_socket(listener).await?;
        Ok((socket, from, self.admit(from.ip()).await))
    }

    /// The first half of [`Gate::accept`]. It may be cancelled.
    ///
    /// # Errors
    /// The listener's, after a pause.
    pub async fn next_socket(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        let accepted = listener.accept().await;
        if accepted.is_err() {
            sleep(ACCEPT_PAUSE).await;
        }
        accepted
    }

    pub(crate) async fn admit(&self, address: IpAddr) -> Option<Slot> {
        self.slot_for(address, true).await
    }

    /// The second half. Unless it `may_wait`, a connection is refused if none can give way at once.
    pub async fn slot_for(&self, address: IpAddr, may_wait: bool) -> Option<Slot> {
        let source = Source { gate: self.id, port: self.port, is_pooled: self.is_pooled, address };
        let began_ms = now_ms();
        let note = |count: &AtomicU64, source: Source| {
            count.fetch_add(1, Relaxed);
            ON_FULL.get().into_iter().for_each(|on_full| on_full(source.port, source.address));
        };
        loop {
            let decision = TABLE.lock().admit(source, self.max, now_ms());
            match decision {
                Decision::Admit { entry, evicted } => {
                    if let Some(evicted) = evicted {
                        evicted.close();
                        note(&EVICTED, evicted.source);
                    }
                    return Some(Slot::new(entry, (!self.is_pooled).then_some(SILENCE_MAX)));
                }
                Decision::Wait if may_wait && now_ms() < began_ms + WAIT_MAX_MS => sleep(WAIT_PAUSE).await,
                Decision::Wait | Decision::Refuse => {
                    note(&REFUSED, source);
                    return None;
                }
            }
        }
    }
}
