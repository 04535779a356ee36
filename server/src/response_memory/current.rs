//! The connection whose response this thread is building. It is used for memory accounting. The simulator runs the same
//! code without a connection, and then only the size limit of each response applies.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use tonic::body::Body;

use super::connection::{Connection, Count};
use super::growing::counted;
use super::{COUNTED_BYTES_MIN, State};

#[derive(Debug)]
struct Asked {
    connection: Arc<Connection>,
    /// The response has parts that are charged, or will have such parts.
    counts_body: bool,
}

thread_local! {
    static ASKED: RefCell<Option<Asked>> = const { RefCell::new(None) };
}

/// The connection of the current request.
pub(crate) fn current() -> Option<Arc<Connection>> {
    ASKED.with_borrow(|asked| asked.as_ref().map(|asked| asked.connection.clone()))
}

/// True if a read on the current connection may run its next step.
pub(super) fn has_room(first: bool) -> bool {
    ASKED.with_borrow(|asked| asked.as_ref().is_none_or(|asked| asked.connection.has_room(first)))
}

/// Requests that the body of the current response be charged after it is encoded.
pub(crate) fn count_body() {
    ASKED.with_borrow_mut(|asked| {
        if let Some(asked) = asked {
            asked.counts_body = true;
        }
    });
}

/// A future that makes its connection the current connection while it is polled.
#[derive(Debug)]
pub(crate) struct Within<F> {
    /// Moved to the thread-local variable while the future is polled.
    asked: Option<Asked>,
    doing: F,
}

impl<F> Within<F> {
    /// Wraps `doing`. Without a connection, the wrapper has no effect.
    pub(crate) fn new(connection: Option<Arc<Connection>>, doing: F) -> Self {
        Self { asked: connection.map(|connection| Asked { connection, counts_body: false }), doing }
    }

    /// The connection, if the body of the response must be charged.
    pub(crate) fn counting(&self) -> Option<&Arc<Connection>> {
        self.asked.as_ref().filter(|asked| asked.counts_body).map(|asked| &asked.connection)
    }
}

impl<F: Future + Unpin> Future for Within<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        if this.asked.is_none() {
            return Pin::new(&mut this.doing).poll(cx);
        }
        let _entered = Entered::new(&mut this.asked);
        Pin::new(&mut this.doing).poll(cx)
    }
}

/// Restores the thread-local variable when it is dropped, even if the future panics.
struct Entered<'a>(&'a mut Option<Asked>);

impl<'a> Entered<'a> {
    fn new(asked: &'a mut Option<Asked>) -> Self {
        ASKED.with_borrow_mut(|current| std::mem::swap(current, asked));
        Self(asked)
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        ASKED.with_borrow_mut(|current| std::mem::swap(current, self.0));
    }
}

/// Wraps a response body, so that its large chunks are charged to `connection` until they are sent.
pub(crate) fn counted_body(connection: Arc<Connection>, body: Body) -> Body {
    let count_chunk = move |chunk: bytes::Bytes| {
        if chunk.len() < COUNTED_BYTES_MIN {
            return chunk;
        }
        let mut count = Count::new(connection.clone(), State::Unsent);
        count.set(chunk.len());
        counted(chunk, count)
    };
    Body::new(body.map_frame(move |frame| frame.map_data(&count_chunk)))
}
