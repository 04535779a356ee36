//! The memory of responses: bounded while they are put together, and until their clients have taken them. A client that
//! asks faster than it reads waits for itself, and leaves the others their share.
//!
//! ```text
//!   a read's next step: room? ──► step ──► Growing ─── whole ───► the message ── encoded ──► bytes in HTTP/2 ──► sent
//!         ▲                                 unfinished               unsent                      unsent           │
//!         └───────────────────────────────────── woken by what is given back ◄────────────────────────────────────┘
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `growing.rs` | a response that is put together: counts what it holds, refuses what is too large |
//! | `connection.rs` | a connection's part of the node's memory, and waiting for room |
//! | `stalled.rs` | connections whose clients take nothing while others wait |
//! | `current.rs` | which connection asked for what is being done |
//! | `closable_stream.rs` | a connection that can be given up from outside |
//!
//! What is counted is given back by the memory itself: a count travels within one of the `Bytes` of a message, or of an
//! encoded chunk, and ends when that is dropped, wherever that happens. So nobody on the way has to know of it.
//!
//! Invariants: who waits for unfinished responses does not wait for ever, because one at a time may go beyond the
//! bound, and whoever may does not wait. Responses below `COUNTED_BYTES_MIN` are not counted, and cost a look at four
//! numbers: they take no more than HTTP/2 needs for their streams.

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

/// Keys, values, locks and bounds of one response, in bytes: what is around them leaves it below the largest.
pub(crate) const CONTENT_BYTES_MAX: usize = 56 << 20;

/// The largest response of a store, in bytes, whatever its memory allows: protobuf has no messages of 2 GiB.
pub const LARGE_RESPONSE_BYTES_MAX: usize = 2_047 << 20;

/// A response is counted from this size on.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// The memory of all responses of a node. Cheap to clone; clones are one.
#[derive(Clone, Debug)]
pub struct ResponseMemory(Arc<Node>);

#[derive(Debug)]
struct Node {
    used: Used,
    /// Bytes of unfinished responses, and as many again of unsent ones.
    part_bytes_max: usize,
    /// Bytes of one response to a client that takes large ones.
    response_bytes_max: usize,
    /// Held by the one response that goes on although unfinished ones take all that they may.
    beyond: Arc<Semaphore>,
    connections: Mutex<BTreeMap<u64, Weak<Connection>>>,
    next_connection: AtomicU64,
    /// Requests that wait for room.
    waiting: AtomicUsize,
    looks: Mutex<Looks>,
}

/// Bytes that are counted, in the two states that a response has.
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

/// Where nothing else is said.
const BYTES_MAX: usize = 256 << 20;

impl Default for ResponseMemory {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl ResponseMemory {
    /// Room for about `bytes_max`: half of it for responses that are put together, half for those that wait for their
    /// clients. One response goes beyond it now and then, by what it may take itself.
    pub fn new(bytes_max: usize) -> Self {
        Self::with_response_max(bytes_max, bytes_max / 2)
    }

    /// The same, where one scan may take `response_bytes_max`. That may exceed `bytes_max`: only one response at a
    /// time grows beyond the shared memory, and other large reads wait until it is sent. TiKV's clients scan a region
    /// in batches of a fixed number of rows, and cannot ask for less.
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

    /// The part of a new connection, at whose other end `peer` is.
    pub(crate) fn connection(&self, peer: Option<Arc<Peer>>) -> Arc<Connection> {
        let id = self.0.next_connection.fetch_add(1, Ordering::Relaxed);
        let connection = Arc::new(Connection::new(self.0.clone(), id, peer));
        self.0.connections.lock().insert(id, Arc::downgrade(&connection));
        connection
    }

    /// Bytes of responses that are put together, and of those that wait for their clients.
    pub fn in_use(&self) -> (usize, usize) {
        let used = |state| self.0.used.of(state).load(Ordering::Relaxed);
        (used(State::Unfinished), used(State::Unsent))
    }
}
