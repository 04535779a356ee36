//! A connection's place within the limit. The connection fails, at its next wait for the socket, once it is evicted
//! or has been silent for too long; its owner then drops it like any broken one.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::table::Entry;
use super::{InProgress, Requests, SILENT, TABLE, now_ms};
use crate::tls::Stream;

/// Counts a connection until it is dropped.
#[derive(Debug)]
pub struct Slot {
    entry: Arc<Entry>,
    /// Until the first byte has arrived.
    silence: Option<Pin<Box<Sleep>>>,
    /// While the socket takes no more of a response.
    unsent: Option<InProgress>,
    had_last_turn: bool,
}

impl Slot {
    pub(super) fn new(entry: Arc<Entry>, silence_max: Option<Duration>) -> Self {
        Self { entry, silence: silence_max.map(|time| Box::pin(sleep(time))), unsent: None, had_last_turn: false }
    }

    /// Awaits a handshake, and gives this slot to its connection.
    ///
    /// # Errors
    /// The handshake's; `ConnectionAborted` if the connection has to be closed first.
    pub async fn establish(mut self, handshake: impl Future<Output = io::Result<Stream>>) -> io::Result<Stream> {
        let stream = tokio::select! {
            biased;
            stream = handshake => stream?,
            error = poll_fn(|cx| self.poll_closed(cx)) => return Err(error),
        };
        Ok(stream.in_slot(self))
    }

    pub(crate) fn requests(&self) -> Requests {
        Requests(Some(self.entry.clone()))
    }

    /// Notes whether a write or a flush has to wait.
    pub(crate) fn note_unsent(&mut self, is_pending: bool) {
        self.unsent = if is_pending && self.entry.source.is_pooled { self.requests().begin() } else { None };
    }

    /// Notes that bytes were read.
    pub(crate) fn note_read(&mut self) {
        self.silence = None;
        self.entry.note_use(now_ms(), true);
    }

    /// Notes an attempt to write. A server's greeting is no sign of a client.
    pub(crate) fn note_write(&mut self, is_pending: bool) {
        self.note_unsent(is_pending);
        if self.silence.is_none() {
            self.entry.note_use(now_ms(), is_pending);
        }
    }

    pub(crate) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.silence.take_if(|silence| silence.as_mut().poll(cx).is_ready()).is_some() {
            SILENT.fetch_add(1, Relaxed);
            self.entry.close();
        }
        ready!(self.entry.poll_closed(cx));
        // HTTP/2 reads before it writes the responses that other tasks have queued.
        if !std::mem::replace(&mut self.had_last_turn, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, "closed an idle connection"))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        TABLE.lock().remove(&self.entry);
    }
}
