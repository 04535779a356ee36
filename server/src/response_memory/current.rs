//! The connection whose response this thread is building, for memory accounting only. Responses are built by code that
//! also serves the simulator: there is no connection then, and no limit but the response's own.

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
    /// The response has counted parts, or will have.
    counts_body: bool,
}

thread_local! {
    static ASKED: RefCell<Option<Asked>> = const { RefCell::new(None) };
}

/// The connection that asked.
pub(crate) fn current() -> Option<Arc<Connection>> {
    ASKED.with_borrow(|asked| asked.as_ref().map(|asked| asked.connection.clone()))
}

/// Whether a read for this connection may take its next step.
pub(super) fn has_room(first: bool) -> bool {
    ASKED.with_borrow(|asked| asked.as_ref().is_none_or(|asked| asked.connection.has_room(first)))
}

/// The response's bytes are to be counted once it is encoded.
pub(crate) fn count_body() {
    ASKED.with_borrow_mut(|asked| {
        if let Some(asked) = asked {
            asked.counts_body = true;
        }
    });
}

/// A future that does what a connection asked for.
#[derive(Debug)]
pub(crate) struct Within<F> {
    /// Not here while the future is polled.
    asked: Option<Asked>,
    doing: F,
}

impl<F> Within<F> {
    /// Without a connection it is the future alone.
    pub(crate) fn new(connection: Option<Arc<Connection>>, doing: F) -> Self {
        Self { asked: connection.map(|connection| Asked { connection, counts_body: false }), doing }
    }

    /// The connection, if the response's bytes are to be counted.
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

/// Puts everything back where it was, also if the future panics.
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

/// A response's body whose larger chunks are counted until they are sent.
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
