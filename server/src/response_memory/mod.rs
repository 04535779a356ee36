//! Limits the memory of responses, from the time when they are built until their clients have read them. A client that
//! sends requests faster than it reads responses delays only itself, and the other clients keep their share.
//!
//! ```text
//!   a read waits for memory ──► step ──► Growing ── complete ──► the message ── encoded ──► bytes in HTTP/2 ──► sent
//!         ▲                             unfinished                 unsent                       unsent           │
//!         └─────────────────────────────────── woken when memory is released ◄───────────────────────────────────┘
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `growing.rs` | a response that is being built: counts its memory, and rejects it if it is too large |
//! | `connection.rs` | a connection's share of the node's memory, and the wait for memory |
//! | `stalled.rs` | closes connections whose clients read nothing while other requests wait |
//! | `current.rs` | the connection of the current request |
//! | `closable_stream.rs` | a connection that another task can close |
//!
//! A charge is stored inside one of the `Bytes` of a message or of an encoded chunk, and is released when those bytes
//! are dropped. So the code that passes a response on need not know about the charge.
//!
//! Invariants:
//! 1. A wait for the memory of unfinished responses always ends. One response at a time may exceed the limit, and that
//!    response does not wait.
//! 2. Responses below `COUNTED_BYTES_MIN` are not charged individually, and cost only a check of four counters. They
//!    use no more memory than HTTP/2 needs for their streams.

mod closable_stream;
mod connection;
mod current;
mod growing;
mod stalled;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use nokv_transport::tls::Peer;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub(crate) use self::closable_stream::ClosableStream;
pub(crate) use self::connection::{Connection, UnsentBytes};
pub(crate) use self::current::{Within, count_body, counted_body, current};
pub(crate) use self::growing::{Growing, TooLarge, memory_is_short};
use self::stalled::Looks;

/// The largest response that NoKV's own clients get, and that placement sends, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The maximum bytes of keys, values, locks and bounds in one response. The margin to [`RESPONSE_BYTES_MAX`] is for the
/// encoding overhead.
pub(crate) const CONTENT_BYTES_MAX: usize = 56 << 20;

/// The largest response of a store, in bytes, regardless of its memory. A protobuf message must be smaller than 2 GiB.
pub const LARGE_RESPONSE_BYTES_MAX: usize = 2_047 << 20;

/// The minimum size of a response that is charged individually.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// The memory of all responses of a node. Cheap to clone; clones share the same state.
#[derive(Clone, Debug)]
pub struct ResponseMemory(Arc<Node>);

#[derive(Debug)]
struct Node {
    used: Used,
    /// The limit on the bytes of unfinished responses. Unsent responses have a separate limit of the same size.
    part_bytes_max: usize,
    /// The limit on the bytes of one response, for a client that accepts large responses.
    response_bytes_max: usize,
    /// The permit of the one response that may keep growing when unfinished responses have reached their limit.
    beyond: Arc<Semaphore>,
    connections: Mutex<BTreeMap<u64, Weak<Connection>>>,
    next_connection: AtomicU64,
    /// The number of requests that wait for memory.
    waiting: AtomicUsize,
    looks: Mutex<Looks>,
}

/// The charged bytes, for each of the two states of a response.
#[derive(Debug, Default)]
struct Used {
    unfinished: AtomicUsize,
    unsent: AtomicUsize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unfinished,
    Unsent,
}

impl Used {
    fn of(&self, state: State) -> &AtomicUsize {
        match state {
            State::Unfinished => &self.unfinished,
            State::Unsent => &self.unsent,
        }
    }
}

/// The default limit.
const BYTES_MAX: usize = 256 << 20;

impl Default for ResponseMemory {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl ResponseMemory {
    /// Allows about `bytes_max` bytes: half for responses that are being built, and half for responses that wait to be
    /// sent. One response at a time may exceed the limit, by up to its own maximum size.
    pub fn new(bytes_max: usize) -> Self {
        Self::with_response_max(bytes_max, bytes_max / 2)
    }

    /// Like [`ResponseMemory::new`], but one scan may use `response_bytes_max`, which may exceed `bytes_max`. Only one
    /// response at a time grows beyond the shared memory, and other large reads wait until that response is sent.
    /// TiKV's clients need this, because they scan in batches of a fixed number of rows and cannot request less.
    pub fn with_response_max(bytes_max: usize, response_bytes_max: usize) -> Self {
        Self(Arc::new(Node {
            used: Used::default(),
            part_bytes_max: bytes_max / 2,
            response_bytes_max: response_bytes_max.min(LARGE_RESPONSE_BYTES_MAX - (1 << 20)),
            beyond: Arc::new(Semaphore::new(1)),
            connections: Mutex::default(),
            next_connection: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            looks: Mutex::default(),
        }))
    }

    /// Registers a new connection from `peer`.
    pub(crate) fn connection(&self, peer: Option<Arc<Peer>>) -> Arc<Connection> {
        let id = self.0.next_connection.fetch_add(1, Ordering::Relaxed);
        let connection = Arc::new(Connection::new(self.0.clone(), id, peer));
        self.0.connections.lock().insert(id, Arc::downgrade(&connection));
        connection
    }

    /// The bytes of the responses that are being built, and the bytes of the responses that wait to be sent.
    pub fn in_use(&self) -> (usize, usize) {
        let used = |state| self.0.used.of(state).load(Ordering::Relaxed);
        (used(State::Unfinished), used(State::Unsent))
    }
}
