//! The link to one store: its queue, its counters, and its connection while there is one. The sending thread writes to
//! the socket itself: to wake another thread for that would take longer. A link connects when it has a message; it
//! pauses after a failure, and drops messages meanwhile.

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
use super::wire::{encode, last_words};
use crate::{SendRefused, StoreId, tls};

/// Size above which the memory of the buffer is freed after one large message.
const FRAMES_BYTES_KEPT: usize = 2 << 20;

/// State shared by senders and the link's task.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) store: StoreId,
    pub(super) queue: Queue,
    pub(super) counters: LinkCounters,
    /// Notified when the store is known to be up, to end a pause.
    pub(super) store_is_up: Notify,
    state: AtomicU8,
    outgoing: Mutex<Option<Outgoing>>,
    /// Notified when the socket's buffer is full; the link's task goes on when it has room again.
    blocked: Notify,
}

/// An open connection, and its encoded bytes: a part of one batch at most.
#[derive(Debug)]
struct Outgoing {
    stream: Arc<TcpStream>,
    frames: BytesMut,
    /// What encrypts it, if anything does. The link's task reads with it.
    cipher: Option<Arc<Mutex<Cipher>>>,
}

impl Outgoing {
    /// Writes the encoded bytes, as far as the socket takes them now.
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
    /// There is no connection, and nothing to send since.
    Idle,
    /// An attempt is in progress; messages wait for it.
    Connecting,
    /// The connection is up (or not yet known to be broken).
    Connected,
    /// The last attempt failed; messages are dropped until the next.
    Pausing,
    /// The store left the address book; the link is over.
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

    /// Sends over `stream` until it ends; returns the reason.
    pub(super) async fn use_connection(&self, stream: tls::Stream) -> String {
        let (stream, cipher) = stream.into_parts();
        let (stream, cipher) = (Arc::new(stream), cipher.map(|cipher| Arc::new(Mutex::new(Cipher::new(cipher)))));
        let _used = Used::new(self, Arc::clone(&stream), cipher.clone());
        let mut end = pin!(last_words(&stream, cipher.as_deref()));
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

    /// Writes the queued messages, as far as the socket accepts them now. The rest follows from the link's task.
    pub(super) fn flush(&self) {
        let mut outgoing = self.outgoing.lock();
        let Some(outgoing) = outgoing.as_mut() else { return };
        loop {
            match outgoing.write() {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.blocked.notify_one(),
                // The link's task hears of it as well, by reading.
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

/// Guard for the time in which a link has a connection. Messages that were not written by its end are lost.
struct Used<'a>(&'a Link);

impl<'a> Used<'a> {
    fn new(link: &'a Link, stream: Arc<TcpStream>, cipher: Option<Arc<Mutex<Cipher>>>) -> Self {
        *link.outgoing.lock() = Some(Outgoing { stream, frames: BytesMut::new(), cipher });
        Self(link)
    }
}

impl Drop for Used<'_> {
    fn drop(&mut self) {
        *self.0.outgoing.lock() = None;
    }
}
