//! What a client has sent and the gateway has not answered yet. It takes memory that all connections share: while there
//! is none, a connection with more than a small request stops reading, and TCP slows its client down.

use std::io;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{KEPT_BYTES_MAX, SILENCE_MAX};
use crate::limits::budget::INPUT;
use crate::limits::memory::Held;
use crate::redis::protocol::decode::{Decoder, Invalid, Request, memory_of};

/// Room for what comes next; more is made for longer strings.
const READ_BYTES: usize = 16 << 10;
/// Bytes of a string that must have arrived before its announced length is believed.
const LONG_BYTES: usize = 1 << 20;

/// The input of one connection.
pub(crate) struct Input {
    decoder: Decoder,
    unread: BytesMut,
    /// The most that `unread` has had: its allocation does not shrink.
    buffer_bytes: usize,
    /// Memory of the requests that were decoded, and are not answered yet.
    pending_bytes: usize,
    received_bytes: usize,
    held: Held,
}

impl Input {
    pub(super) fn new() -> Self {
        let (decoder, unread) = (Decoder::default(), BytesMut::new());
        Self { decoder, unread, buffer_bytes: 0, pending_bytes: 0, received_bytes: 0, held: INPUT.open() }
    }

    /// Bytes that are not decoded yet.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.unread.len()
    }

    /// All bytes so far. The count wraps.
    pub(super) fn received_bytes(&self) -> usize {
        self.received_bytes
    }

    /// True if a request has begun and not ended.
    pub(super) fn is_within(&self) -> bool {
        self.decoder.is_within(&self.unread)
    }

    /// The next request, if all of it has arrived. `is_restricted`: the client has to authenticate first.
    pub(super) fn next(&mut self, is_restricted: bool) -> Result<Option<Request>, Invalid> {
        self.decoder.restrict(is_restricted);
        let request = self.decoder.next(&mut self.unread)?;
        self.pending_bytes += request.as_deref().map_or(0, memory_of);
        if self.buffer_bytes > KEPT_BYTES_MAX && self.unread.len() < self.buffer_bytes / 4 {
            self.unread = BytesMut::from(&self.unread[..]);
            self.buffer_bytes = self.unread.len();
        }
        Ok(request)
    }

    /// Releases the memory of answered requests; the connection still keeps `pending_bytes` of others.
    pub(super) fn keep(&mut self, pending_bytes: usize) {
        self.pending_bytes = pending_bytes;
        self.held.set_unchecked(self.bytes());
    }

    /// Receives more bytes; 0 at the end of the stream. It may be cancelled.
    ///
    /// # Errors
    /// Those of the socket, and [`io::ErrorKind::OutOfMemory`] after waiting for memory in vain.
    pub(crate) async fn receive(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        if !self.held.set(self.bytes() + READ_BYTES, SILENCE_MAX).await {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        // One allocation for the rest of a long string, instead of a copy at every doubling.
        let is_long = self.unread.len() > LONG_BYTES;
        let rest = if is_long { self.decoder.string_bytes().saturating_sub(self.unread.len()) } else { 0 };
        self.unread.reserve(rest + READ_BYTES);
        let read = socket.read_buf(&mut self.unread).await?;
        self.buffer_bytes = self.buffer_bytes.max(self.unread.len());
        self.received_bytes = self.received_bytes.wrapping_add(read);
        Ok(read)
    }

    /// Receives a part of what has arrived, without waiting; false if there is none. After an error or the end of the
    /// stream, the next read ends too.
    pub(super) fn receive_arrived(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> bool {
        matches!(tokio::task::unconstrained(self.receive(socket)).now_or_never(), Some(Ok(1..)))
    }

    fn bytes(&self) -> usize {
        // A small buffer is part of every connection.
        let buffer_bytes = if self.buffer_bytes > KEPT_BYTES_MAX { self.buffer_bytes } else { 0 };
        buffer_bytes + self.decoder.memory() + self.pending_bytes
    }
}
