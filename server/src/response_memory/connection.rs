//! A client connection: its peer, and its share of the response memory. The share has no fixed size. A connection may
//! use as much memory as remains free, so a single connection gets at most half, and a new connection finds memory.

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

/// How long a request waits for memory that other clients do not release.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The backoff that is sent to the client after that wait.
const BACKOFF_MS: u64 = 500;
/// The interval between checks for stalled connections, while a request waits.
const LOOK: Duration = Duration::from_secs(1);

/// A client connection and its share of the response memory.
#[derive(Debug)]
pub(crate) struct Connection {
    node: Arc<Node>,
    id: u64,
    used: Used,
    waiting: AtomicUsize,
    /// Notified when memory is released.
    changed: Notify,
    pub(super) taken: Taken,
    peer: Option<Arc<Peer>>,
    address: OnceLock<SocketAddr>,
    /// The slot of this connection, if the number of its user's connections is limited.
    place: Mutex<Option<Box<dyn std::fmt::Debug + Send>>>,
    /// The client cannot receive a response that is larger than [`super::RESPONSE_BYTES_MAX`].
    takes_small_only: AtomicBool,
    /// True if the client has dialled a host name, not an IP address.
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

    /// Closes the connection after a delay, if the client has dialled a host name. TiKV's clients resolve the host name
    /// of placement again only after their connection closes.
    pub(crate) fn close_as_misdirected(self: &Arc<Self>) {
        /// Lets the responses arrive first, so that the client can still discover the cluster through this host name.
        const DELAY: Duration = Duration::from_secs(2);
        if self.is_by_name.get() == Some(&true) && !self.is_misdirected.swap(true, Ordering::Relaxed) {
            let connection = Arc::downgrade(self);
            tokio::spawn(async move {
                sleep(DELAY).await;
                connection.upgrade().iter().for_each(|connection| connection.give_up());
            });
        }
    }

    /// Limits all later responses on this connection to [`super::RESPONSE_BYTES_MAX`].
    pub(crate) fn keep_responses_small(&self) {
        self.takes_small_only.store(true, Ordering::Relaxed);
    }

    /// Records the client's address.
    pub(crate) fn comes_from(&self, address: SocketAddr) {
        let _ = self.address.set(address);
    }

    /// The client's address, if it is known.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address.get().copied()
    }

    /// Acquires a slot with `take`, unless the connection already has a slot. The connection keeps the slot for life.
    ///
    /// # Errors
    /// The error of `take`, if no slot is free.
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

    /// The TLS peer; `None` if this node does not use TLS.
    pub(crate) fn peer(&self) -> Option<&Arc<Peer>> {
        self.peer.as_ref()
    }

    /// Makes the server close the connection as if it had broken.
    pub(crate) fn give_up(&self) {
        self.taken.give_up();
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.used.unsent.load(Ordering::Relaxed) > 0
    }

    /// True if this connection uses less memory for responses in `state` than remains free for them.
    fn has_room_for(&self, state: State) -> bool {
        let (own, all) = (self.used.of(state), self.node.used.of(state));
        own.load(Ordering::SeqCst) < self.node.part_bytes_max.saturating_sub(all.load(Ordering::SeqCst))
    }

    /// True if a read may run its next step. The `first` step may always run if the connection has no memory in use.
    /// Most reads need only one step, and must not wait for other clients.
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

    /// Waits until memory is available. A caller that gets a permit may exceed the limit while it holds the permit.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if other clients do not read their responses. A request that waits for its own
    /// client has no timeout, because that client will either read its responses or disconnect.
    pub(crate) async fn room(&self, first: bool) -> Result<Option<OwnedSemaphorePermit>, RegionError> {
        let _waiting = Waiting::new(self);
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let changed = self.changed.notified();
            if self.has_room(first) {
                // There may be memory for the next waiter too.
                self.changed.notify_one();
                return Ok(None);
            }
            let only_unfinished = self.has_room_for(State::Unsent);
            tokio::select! {
                permit = self.node.beyond.clone().acquire_owned(), if only_unfinished => {
                    // The earlier holders of the permit have finished, and their responses may still be unsent.
                    if self.has_room_for(State::Unsent) {
                        return Ok(permit.ok());
                    }
                }
                () = changed => {}
                // A connection with its own unsent responses is waiting for its own client, not for other clients.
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

/// Registers a waiting request, so that the request is woken when memory is released.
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
        // This request may have consumed a wake-up that another waiter needs.
        self.0.changed.notify_one();
    }
}

impl Node {
    /// Wakes one waiting request of each connection. That request wakes the next if more memory is available.
    fn wake(&self) {
        if self.waiting.load(Ordering::SeqCst) == 0 {
            return;
        }
        // These references must outlive the map's lock, because dropping the last reference locks the map.
        let connections: Vec<_> = self.connections.lock().values().filter_map(std::sync::Weak::upgrade).collect();
        connections.iter().filter(|it| it.waiting.load(Ordering::SeqCst) > 0).for_each(|it| it.changed.notify_one());
    }
}

/// Bytes that are charged to a connection and its node until this value is dropped.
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

    /// The two limits of one response: on the bytes of its keys and values, and on its total memory.
    pub(super) fn bytes_max(&self, may_be_large: bool) -> (usize, usize) {
        let node = &self.connection.node;
        if !may_be_large || self.connection.takes_small_only.load(Ordering::Relaxed) {
            return (CONTENT_BYTES_MAX, node.part_bytes_max.min(node.response_bytes_max));
        }
        (node.response_bytes_max, node.response_bytes_max)
    }

    /// Changes the charge to `bytes`.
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

    /// Moves the charge from the unfinished state to the unsent state, because the response is complete.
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

/// The combined charge for small responses that wait to be sent on the current connection.
#[derive(Debug, Default)]
pub(crate) struct UnsentBytes {
    bytes: usize,
    count: Option<Count>,
}

/// Small responses are charged in multiples of this size.
const STEP_BYTES: usize = 16 << 10;

impl UnsentBytes {
    /// Adds an unsent response. Returns the number of bytes to pass to [`UnsentBytes::take`] once the response is sent.
    /// That number is 0 for a large response, which has its own charge.
    pub(crate) fn add(&mut self, bytes: usize) -> usize {
        if bytes >= COUNTED_BYTES_MIN {
            return 0;
        }
        self.set(self.bytes + bytes);
        bytes
    }

    /// Releases the `bytes` of responses that have been sent.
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
