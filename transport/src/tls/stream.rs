//! A connection, plain or encrypted, as HTTP/2 reads and writes it, and who is at its other end. Whoever needs the
//! socket itself takes it apart, once the handshake is done.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::peer::Peer;
use crate::connections::{Requests, Slot};

/// A TCP connection.
#[derive(Debug)]
pub struct Stream {
    link: Link,
    peer: Option<Arc<Peer>>,
    /// Resolves once it has to end; `None` if whoever uses it sees to that.
    ended: Option<Ended>,
    /// Its place among the accepted connections.
    slot: Option<Slot>,
}

struct Ended(Pin<Box<dyn Future<Output = Option<String>> + Send + Sync>>);

impl fmt::Debug for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ended")
    }
}

#[derive(Debug)]
enum Link {
    /// As it is.
    Plain(TcpStream),
    /// Behind TLS, the handshake done.
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// A connection without TLS, of a process that does not know it.
    #[must_use]
    pub fn plain(tcp: TcpStream) -> Self {
        Self { link: Link::Plain(tcp), peer: None, ended: None, slot: None }
    }

    /// A connection without TLS, of a process that serves both.
    pub(super) fn new_plain(tcp: TcpStream, peer: Arc<Peer>) -> Self {
        Self { link: Link::Plain(tcp), peer: Some(peer), ended: None, slot: None }
    }

    pub(super) fn new_encrypted(tls: TlsStream<TcpStream>, peer: Arc<Peer>) -> Self {
        Self { link: Link::Encrypted(Box::new(tls)), peer: Some(peer), ended: None, slot: None }
    }

    /// The same; reading fails once it has to end, as [`Peer::ended`] says. For users that cannot end it more gently.
    #[must_use]
    pub fn until_ended(self) -> Self {
        let ended = self.peer.as_ref().map(|peer| Ended(Box::pin(peer.ended())));
        Self { ended, ..self }
    }

    pub(crate) fn in_slot(self, slot: Slot) -> Self {
        Self { slot: Some(slot), ..self }
    }

    /// Where a server notes the requests that it runs for this connection.
    #[doc(hidden)]
    pub fn requests(&self) -> Requests {
        self.slot.as_ref().map(Slot::requests).unwrap_or_default()
    }

    /// Fails instead of waiting, once the connection has lost its slot.
    fn unless_closed<T>(&mut self, polled: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        match (polled, &mut self.slot) {
            (Poll::Pending, Some(slot)) => slot.poll_closed(cx).map(Err),
            (polled, _) => polled,
        }
    }

    /// The connection below.
    pub fn tcp(&self) -> &TcpStream {
        match &self.link {
            Link::Plain(tcp) => tcp,
            Link::Encrypted(tls) => tls.get_ref().0,
        }
    }

    /// Who is at the other end; `None` if this process does not know TLS.
    pub fn peer(&self) -> Option<&Arc<Peer>> {
        self.peer.as_ref()
    }

    /// Whether it is behind TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.link, Link::Encrypted(_))
    }

    /// Name of the protocol that both ends agreed on.
    pub fn protocol(&self) -> Option<&[u8]> {
        match &self.link {
            Link::Plain(_) => None,
            Link::Encrypted(tls) => tls.get_ref().1.alpn_protocol(),
        }
    }

    /// The connection below, and what encrypts it. It leaves its slot.
    #[cfg(feature = "grpc")]
    pub(crate) fn into_parts(self) -> (TcpStream, Option<rustls::Connection>) {
        match self.link {
            Link::Plain(tcp) => (tcp, None),
            Link::Encrypted(tls) => match *tls {
                TlsStream::Client(tls) => {
                    let (tcp, connection) = tls.into_inner();
                    (tcp, Some(connection.into()))
                }
                TlsStream::Server(tls) => {
                    let (tcp, connection) = tls.into_inner();
                    (tcp, Some(connection.into()))
                }
            },
        }
    }
}

macro_rules! either {
    ($stream:expr, $cx:ident, $inner:ident => $call:expr) => {{
        let stream = $stream.get_mut();
        let polled = match &mut stream.link {
            Link::Plain($inner) => {
                let $inner = Pin::new($inner);
                $call
            }
            Link::Encrypted($inner) => {
                let $inner = Pin::new($inner.as_mut());
                $call
            }
        };
        stream.unless_closed(polled, $cx)
    }};
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(ended) = &mut self.ended
            && let Poll::Ready(why) = ended.0.as_mut().poll(cx)
        {
            self.ended = None;
            let why = why.unwrap_or_default();
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)));
        }
        let polled = either!(self.as_mut(), cx, inner => inner.poll_read(cx, buf));
        if let (Poll::Ready(Ok(())), Some(slot)) = (&polled, &mut self.slot) {
            slot.note_read();
        }
        polled
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = either!(self.as_mut(), cx, inner => inner.poll_write(cx, buf));
        self.slot.iter_mut().for_each(|slot| slot.note_write(polled.is_pending()));
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = either!(self.as_mut(), cx, inner => inner.poll_write_vectored(cx, bufs));
        self.slot.iter_mut().for_each(|slot| slot.note_write(polled.is_pending()));
        polled
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = either!(self.as_mut(), cx, inner => inner.poll_flush(cx));
        self.slot.iter_mut().for_each(|slot| slot.note_unsent(polled.is_pending()));
        polled
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, cx, inner => inner.poll_shutdown(cx))
    }
}

impl Connected for Stream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.tcp().connect_info()
    }
}
