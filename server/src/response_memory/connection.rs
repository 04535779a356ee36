//! A connection: who is at its other end, and its part of the memory of responses. That part has no size of its own: a
//! connection may take as much as it leaves to the others, so that one alone has half, and another that comes finds
//! room.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use nokv_raftstore::RegionError;
use nokv_transport::tls::Peer;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::closable_stream::Taken;
use super::current::current;
use super::growing::counted;
use super::{CONTENT_BYTES_MAX, COUNTED_BYTES_MIN, Node, State, Used};

/// How long a request waits for memory that other clients do not give back.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Backoff that a client is asked for then.
const BACKOFF_MS: u64 = 500;
/// How often it is looked for connections that stand still, while somebody waits.
const LOOK: Duration = Duration::from_secs(1);

/// A client connection and its share of the response memory.
#[derive(Debug)]
pub(crate) struct Connection {
    node: Arc<Node>,
    id: u64,
    used: Used,
    waiting: AtomicUsize,
    /// Something was given back.
    changed: Notify,
    pub(super) taken: Taken,
    peer: Option<Arc<Peer>>,
    address: OnceLock<SocketAddr>,
    /// Among the connections of its user, if these are limited.
    place: Mutex<Option<Box<dyn std::fmt::Debug + Send>>>,
    /// Its client cannot take more than [`super::RESPONSE_BYTES_MAX`] at once.
    takes_small_only: AtomicBool,
    /// Whether its client has dialled a name, not an IP address.
    pub(crate) is_by_name: OnceLock<bool>,
    is_misdirected: AtomicBool,
}

impl Connection {
    pub(super) fn new(node: Arc<Node>, id: u64, peer: Option<Arc<Peer>>) -> Self {
        let (used, changed, taken) = (Used::default(), Notify::new(), Taken::default());
        let (waiting, address, place) = (AtomicUsize::new(0), OnceLock::new(), Mutex::default());
        let (takes_small_only, is_by_name, is_misdirected) = Default::default();
        Self {
            node,
            id,
            used,
            waiting,
            changed,
            taken,
            peer,
            address,
            place,
            takes_small_only,
            is_by_name,
            is_misdirected,
        }
    }

    /// Closes it soon if its client has dialled a name. TiKV's clients resolve a name of placement again only then.
    pub(crate) fn close_as_misdirected(self: &Arc<Self>) {
        /// Time for the responses, so that the name still serves to find the cluster.
        const DELAY: Duration = Duration::from_secs(2);
        if self.is_by_name.get() == Some(&true) && !self.is_misdirected.swap(true, Ordering::Relaxed) {
            let connection = Arc::downgrade(self);
            tokio::spawn(async move {
                sleep(DELAY).await;
                connection.upgrade().iter().for_each(|connection| connection.give_up());
            });
        }
    }

    /// Keeps its responses below [`super::RESPONSE_BYTES_MAX`] from now on.
    pub(crate) fn keep_responses_small(&self) {
        self.takes_small_only.store(true, Ordering::Relaxed);
    }

    /// Remembers where it comes from.
    pub(crate) fn comes_from(&self, address: SocketAddr) {
        let _ = self.address.set(address);
    }

    /// Where it comes from, if that is known.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address.get().copied()
    }

    /// Keeps a place for as long as it is open: the first that is taken.
    ///
    /// # Errors
    /// That there is none.
    pub(crate) fn hold<P: std::fmt::Debug + Send + 'static>(
        &self,
        take: impl FnOnce() -> Result<P, Status>,
    ) -> Result<(), Status> {
        let mut place = self.place.lock();
        if place.is_none() {
            *place = Some(Box::new(take()?));
        }
        Ok(())
    }

    /// Who is at the other end; `None` if this node does not speak TLS.
    pub(crate) fn peer(&self) -> Option<&Arc<Peer>> {
        self.peer.as_ref()
    }

    /// Has the server end it as if it had broken.
    pub(crate) fn give_up(&self) {
        self.taken.give_up();
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.used.unsent.load(Ordering::Relaxed) > 0
    }

    /// Whether it has taken less than it leaves.
    fn has_room_for(&self, state: State) -> bool {
        let (own, all) = (self.used.of(state), self.node.used.of(state));
        own.load(Ordering::SeqCst) < self.node.part_bytes_max.saturating_sub(all.load(Ordering::SeqCst))
    }

    /// Whether a read may take its next step. The `first` one it always may if its client has taken all that it asked
    /// for: most reads need no other, and are not to wait for the clients of others.
    pub(crate) fn has_room(&self, first: bool) -> bool {
        let has_nothing =
            || [State::Unsent, State::Unfinished].iter().all(|it| self.used.of(*it).load(Ordering::SeqCst) == 0);
        self.has_room_for(State::Unsent) && self.has_room_for(State::Unfinished) || first && has_nothing()
    }

    /// Counts a complete response of `bytes` for as long as `part`, one of its keys or values, exists.
    pub(crate) fn count_unsent(self: &Arc<Self>, part: &mut Bytes, bytes: usize) {
        if bytes >= COUNTED_BYTES_MIN {
            let mut count = Count::new(self.clone(), State::Unsent);
            count.set(bytes);
            *part = counted(std::mem::take(part), count);
        }
    }

    /// The permit that [`Connection::room`] would give without waiting.
    pub(super) fn try_beyond(&self) -> Option<OwnedSemaphorePermit> {
        self.has_room_for(State::Unsent).then(|| self.node.beyond.clone().try_acquire_owned().ok()).flatten()
    }

    /// Waits for room. Whoever is given a permit needs none as long as it is held.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if other clients do not take their responses. For its own a client is waited for
    /// without end: it will take them, or go.
    pub(crate) async fn room(&self, first: bool) -> Result<Option<OwnedSemaphorePermit>, RegionError> {
        let _waiting = Waiting::new(self);
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let changed = self.changed.notified();
            if self.has_room(first) {
                // There may be room for the next one, too.
                self.changed.notify_one();
                return Ok(None);
            }
            let only_unfinished = self.has_room_for(State::Unsent);
            tokio::select! {
                permit = self.node.beyond.clone().acquire_owned(), if only_unfinished => {
                    // Those before have finished, and perhaps nobody takes what they did.
                    if self.has_room_for(State::Unsent) {
                        return Ok(permit.ok());
                    }
                }
                () = changed => {}
                // Whose own client is slow waits for nobody else.
                () = sleep(LOOK), if !only_unfinished && !self.has_unsent() => {
                    self.node.give_up_stalled(Instant::now());
                    if Instant::now() >= deadline {
                        let reason =
                            "response memory is exhausted by clients that are not reading their responses".to_owned();
                        return Err(RegionError::ServerIsBusy { reason, backoff_ms: BACKOFF_MS });
                    }
                }
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.node.connections.lock().remove(&self.id);
    }
}

/// Has it woken when something is given back.
struct Waiting<'a>(&'a Connection);

impl<'a> Waiting<'a> {
    fn new(connection: &'a Connection) -> Self {
        connection.waiting.fetch_add(1, Ordering::SeqCst);
        connection.node.waiting.fetch_add(1, Ordering::SeqCst);
        Self(connection)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
        self.0.node.waiting.fetch_sub(1, Ordering::SeqCst);
        // It may have been woken in another's place.
        self.0.changed.notify_one();
    }
}

impl Node {
    /// Wakes one waiting request of each connection; that one wakes the next if there is room for more.
    fn wake(&self) {
        if self.waiting.load(Ordering::SeqCst) == 0 {
            return;
        }
        // Not dropped while the map is locked: the last owner of a connection takes it out.
        let connections: Vec<_> = self.connections.lock().values().filter_map(std::sync::Weak::upgrade).collect();
        connections.iter().filter(|it| it.waiting.load(Ordering::SeqCst) > 0).for_each(|it| it.changed.notify_one());
    }
}

/// Bytes that are counted until this is dropped.
#[derive(Debug)]
pub(super) struct Count {
    connection: Arc<Connection>,
    state: State,
    bytes: usize,
}

impl Count {
    pub(super) fn new(connection: Arc<Connection>, state: State) -> Self {
        Self { connection, state, bytes: 0 }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The limits of one response: the bytes of its keys and values, and all its memory.
    pub(super) fn bytes_max(&self, may_be_large: bool) -> (usize, usize) {
        let node = &self.connection.node;
        if !may_be_large || self.connection.takes_small_only.load(Ordering::Relaxed) {
            return (CONTENT_BYTES_MAX, node.part_bytes_max.min(node.response_bytes_max));
        }
        (node.response_bytes_max, node.response_bytes_max)
    }

    /// Counts so many bytes from now on.
    pub(super) fn set(&mut self, bytes: usize) {
        let both = [&self.connection.used, &self.connection.node.used].map(|used| used.of(self.state));
        for used in both {
            if bytes >= self.bytes {
                used.fetch_add(bytes - self.bytes, Ordering::SeqCst);
            } else {
                used.fetch_sub(self.bytes - bytes, Ordering::SeqCst);
            }
        }
        let gives_back = bytes < self.bytes;
        self.bytes = bytes;
        if gives_back {
            self.connection.node.wake();
        }
    }

    /// The same bytes, of a response that is whole now.
    pub(super) fn whole(mut self) -> Self {
        let mut whole = Self::new(self.connection.clone(), State::Unsent);
        whole.set(self.bytes);
        self.set(0);
        whole
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.set(0);
        }
    }
}

/// Small responses that wait together for the client of the current connection.
#[derive(Debug, Default)]
pub(crate) struct UnsentBytes {
    bytes: usize,
    count: Option<Count>,
}

/// Small responses are counted in steps of so many bytes.
const STEP_BYTES: usize = 16 << 10;

impl UnsentBytes {
    /// A response of so many bytes waits. Returns how many of them are to be taken from here once it is sent: none of a
    /// large one, which is counted by itself.
    pub(crate) fn add(&mut self, bytes: usize) -> usize {
        if bytes >= COUNTED_BYTES_MIN {
            return 0;
        }
        self.set(self.bytes + bytes);
        bytes
    }

    /// Responses of so many bytes are sent.
    pub(crate) fn take(&mut self, bytes: usize) {
        self.set(self.bytes.saturating_sub(bytes));
    }

    fn set(&mut self, bytes: usize) {
        let (before, now) = (self.bytes / STEP_BYTES, bytes / STEP_BYTES);
        self.bytes = bytes;
        if before == now {
            return;
        }
        if self.count.is_none() {
            self.count = current().map(|connection| Count::new(connection, State::Unsent));
        }
        if let Some(count) = &mut self.count {
            count.set(now * STEP_BYTES);
        }
    }
}
