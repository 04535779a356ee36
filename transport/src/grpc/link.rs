//! A link holds the send queue, the counters and the current connection for one store. The sending thread writes to the
//! socket itself, which is faster than waking another thread. A link connects when it has a message to send. After a
//! failure, it backs off and drops messages until the next attempt.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::{Buf as _, BytesMut};
use nokv_proto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::cipher::{Cipher, NonBlocking};
use super::counters::LinkCounters;
use super::options::GrpcOptions;
use super::queue::Queue;
use super::wire::{encode, read_close_reason};
use crate::{SendRefused, StoreId, tls};

/// The write buffer is freed instead of reused if a large message has grown it beyond this size.
const FRAMES_BYTES_KEPT: usize = 2 << 20;

/// State shared by senders and the link's task.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) store: StoreId,
    pub(super) queue: Queue,
    pub(super) counters: LinkCounters,
    /// Notified when the store is known to be up, which ends the backoff.
    pub(super) store_is_up: Notify,
    state: AtomicU8,
    outgoing: Mutex<Option<Outgoing>>,
    /// Notified when the socket's buffer is full. The link's task resumes writing when the socket is writable.
    blocked: Notify,
}

/// An open connection and its unwritten bytes, which belong to at most one batch.
#[derive(Debug)]
struct Outgoing {
    stream: Arc<TcpStream>,
    frames: BytesMut,
    /// The TLS state, if the connection is encrypted. The link's task also uses it for reading.
    cipher: Option<Arc<Mutex<Cipher>>>,
}

impl Outgoing {
    /// Writes as many of the encoded bytes as the socket accepts without blocking.
    fn write(&mut self) -> io::Result<()> {
        if let Some(cipher) = &self.cipher {
            return cipher.lock().send(&mut self.frames, &mut NonBlocking(&self.stream));
        }
        while !self.frames.is_empty() {
            let written = self.stream.try_write(&self.frames)?;
            self.frames.advance(written);
        }
        Ok(())
    }
}

/// State of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum LinkState {
    /// There is no connection, and no attempt is in progress.
    Idle,
    /// A connection attempt is in progress, and messages are queued.
    Connecting,
    /// The connection is up (or not yet known to be broken).
    Connected,
    /// The link is backing off after a failure. Messages are dropped until the next attempt.
    Pausing,
    /// The store was removed from the address book, and the link is closed permanently.
    Retired,
}

impl LinkState {
    const ALL: [LinkState; 5] =
        [LinkState::Idle, LinkState::Connecting, LinkState::Connected, LinkState::Pausing, LinkState::Retired];
}

impl Link {
    pub(super) fn new(store: StoreId, options: &GrpcOptions) -> Link {
        Link {
            store,
            queue: Queue::new(options),
            counters: LinkCounters::default(),
            store_is_up: Notify::new(),
            state: AtomicU8::new(LinkState::Idle as u8),
            outgoing: Mutex::default(),
            blocked: Notify::new(),
        }
    }

    pub(super) fn send(&self, message: RaftMessage) -> Result<(), SendRefused> {
        let sent = self.queue.push(message);
        match sent {
            Ok(()) => {}
            Err(SendRefused::QueueFull) => self.counters.dropped_queue_full.increment(),
            Err(SendRefused::TooLarge) => self.counters.dropped_too_large.increment(),
            Err(SendRefused::Disconnected | SendRefused::UnknownStore) => {
                self.counters.dropped_disconnected.increment();
            }
        }
        sent
    }

    /// Sends messages over `stream` until the connection ends, and returns the reason why it ended.
    pub(super) async fn use_connection(&self, stream: tls::Stream) -> String {
        let (stream, cipher) = stream.into_parts();
        let (stream, cipher) = (Arc::new(stream), cipher.map(|cipher| Arc::new(Mutex::new(Cipher::new(cipher)))));
        let _guard = ConnectionGuard::new(self, Arc::clone(&stream), cipher.clone());
        let mut end = pin!(read_close_reason(&stream, cipher.as_deref()));
        loop {
            self.flush();
            tokio::select! {
                why = &mut end => return why,
                () = self.blocked.notified() => {}
            }
            if let Err(error) = stream.writable().await {
                return error.to_string();
            }
        }
    }

    /// Writes as many queued messages as the socket accepts without blocking. The link's task writes the rest.
    pub(super) fn flush(&self) {
        let mut outgoing = self.outgoing.lock();
        let Some(outgoing) = outgoing.as_mut() else { return };
        loop {
            match outgoing.write() {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.blocked.notify_one(),
                // The link's task detects the failure too, when it reads from the socket.
                Err(_) => return,
            }
            let Some(batch) = self.queue.take_batch() else { return };
            self.counters.sent_batches.increment();
            self.counters.sent_messages.add(batch.messages.len());
            self.counters.sent_bytes.add(batch.bytes);
            let frames = &mut outgoing.frames;
            if frames.capacity() > FRAMES_BYTES_KEPT {
                *frames = BytesMut::new();
            }
            encode(&batch, frames);
        }
    }

    pub(super) fn state(&self) -> LinkState {
        let state = self.state.load(Ordering::Acquire);
        LinkState::ALL.get(usize::from(state)).copied().unwrap_or(LinkState::Retired)
    }

    pub(super) fn set_state(&self, state: LinkState) {
        self.state.store(state as u8, Ordering::Release);
    }
}

/// A guard that keeps a connection installed in the link. Unwritten bytes are lost when the guard is dropped.
struct ConnectionGuard<'a>(&'a Link);

impl<'a> ConnectionGuard<'a> {
    fn new(link: &'a Link, stream: Arc<TcpStream>, cipher: Option<Arc<Mutex<Cipher>>>) -> Self {
        *link.outgoing.lock() = Some(Outgoing { stream, frames: BytesMut::new(), cipher });
        Self(link)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        *self.0.outgoing.lock() = None;
    }
}
