//! Connections that gather small writes until they are flushed (feature `connect`), so that the frames of many small
//! requests or answers leave in one system call.
//!
//! h2 sends the payload of every DATA frame of 256 bytes or more from where it lies, by a vectored write of its own:
//! no copy, but a system call for each put and for each value that is read. If vectored writes are not available, it
//! copies payloads below 1,024 bytes behind each other and writes them at once, but writes the head of a larger frame
//! separately. A [`Buffered`] connection says that, and brings head and payload together again.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::transport::server::Connected;
use tonic::transport::{Endpoint, Error};

use crate::Channel;
use crate::tls::{self, Protocol, Tls};

/// Size up to which a write is held back until the next one or a flush: as much as h2 gathers before it writes.
const HELD_BYTES_MAX: usize = 17 << 10;

/// A connection whose small writes wait for the next write or for a flush.
///
/// Invariant: what is held was taken by one write, and leaves before any byte that is written after it.
#[derive(Debug)]
pub struct Buffered<S> {
    inner: S,
    held: BytesMut,
}

impl<S> Buffered<S> {
    /// Buffers `inner`, of which nothing may be waiting to be written.
    pub fn new(inner: S) -> Buffered<S> {
        Buffered { inner, held: BytesMut::new() }
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    /// Writes all held bytes.
    fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Buffered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Buffered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if this.held.is_empty() {
            if buf.len() <= HELD_BYTES_MAX {
                this.held.extend_from_slice(buf);
                return Poll::Ready(Ok(buf.len()));
            }
            return Pin::new(&mut this.inner).poll_write(cx, buf);
        }
        loop {
            let both = [IoSlice::new(&this.held), IoSlice::new(buf)];
            let written = ready!(Pin::new(&mut this.inner).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_held = written.min(this.held.len());
            this.held.advance(of_held);
            if written > of_held || buf.is_empty() && this.held.is_empty() {
                return Poll::Ready(Ok(written - of_held));
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for Buffered<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.inner.connect_info()
    }
}

/// A channel over a buffered connection to the address of `endpoint`. The endpoint should not have a timeout of its
/// own, which fails requests with an error that looks like any other.
///
/// # Errors
/// If there was no connection within `connect_timeout`.
pub async fn connect(endpoint: &Endpoint, connect_timeout: Duration) -> Result<Channel, Error> {
    connect_by(endpoint, connect_timeout, None).await
}

/// As [`connect`], encrypted if there is an identity.
///
/// # Errors
/// As [`connect`]; the handshake failed.
pub async fn connect_by(endpoint: &Endpoint, connect_timeout: Duration, tls: Option<&Tls>) -> Result<Channel, Error> {
    let channel = endpoint.connect_with_connector(BufferedConnector::new(endpoint, connect_timeout, tls)).await?;
    Ok(Channel::new(channel, tls))
}

/// As [`connect_by`], once the channel is used.
pub fn connect_lazy(endpoint: &Endpoint, connect_timeout: Duration, tls: Option<&Tls>) -> Channel {
    Channel::new(endpoint.connect_with_connector_lazy(BufferedConnector::new(endpoint, connect_timeout, tls)), tls)
}

/// Dials TCP as tonic does, encrypts it if there is an identity, and buffers what is written there: one TLS record
/// carries many frames.
#[derive(Clone)]
struct BufferedConnector {
    tcp: HttpConnector,
    tls: Option<Tls>,
}

impl BufferedConnector {
    fn new(endpoint: &Endpoint, connect_timeout: Duration, tls: Option<&Tls>) -> BufferedConnector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(endpoint.get_tcp_keepalive());
        tcp.set_connect_timeout(Some(connect_timeout));
        BufferedConnector { tcp, tls: tls.cloned() }
    }
}

impl Service<Uri> for BufferedConnector {
    type Response = TokioIo<Buffered<tls::Stream>>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.tcp.poll_ready(cx).map_err(StdError::from)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (tcp, tls) = (self.tcp.clone(), self.tls.clone());
        Box::pin(async move {
            let connect = || {
                // Nothing has to be awaited before it is called.
                let connecting = tcp.clone().call(uri.clone());
                async { Ok(connecting.await.map_err(io::Error::other)?.into_inner()) }
            };
            let address = uri.authority().map_or("", |there| there.as_str());
            let stream = tls::dial(tls.as_ref(), address, Protocol::Http2, connect).await?;
            Ok(TokioIo::new(Buffered::new(stream)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Remembers each write, and takes at most so many bytes of one.
    struct Recorder {
        writes: Vec<Vec<u8>>,
        most: usize,
    }

    impl AsyncWrite for Recorder {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(buf)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bufs: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let bytes: Vec<u8> = bufs.iter().flat_map(|buf| buf.iter().copied()).take(self.most).collect();
            self.writes.push(bytes.clone());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn buffered(most: usize) -> Buffered<Recorder> {
        Buffered::new(Recorder { writes: Vec::new(), most })
    }

    #[tokio::test]
    async fn a_head_and_its_payload_leave_in_one_write() {
        let mut buffered = buffered(usize::MAX);
        buffered.write_all(b"head").await.unwrap();
        assert!(buffered.inner.writes.is_empty());
        buffered.write_all(b"payload").await.unwrap();
        buffered.write_all(b"next").await.unwrap();
        buffered.flush().await.unwrap();
        assert_eq!(buffered.inner.writes, [b"headpayload".to_vec(), b"next".to_vec()]);
    }

    #[tokio::test]
    async fn nothing_is_lost_or_repeated_where_writes_are_cut_short() {
        let said: Vec<u8> = (0..=255).cycle().take(100_000).collect();
        for most in [1, 3, 1_000, 17_000, 40_000] {
            let mut buffered = buffered(most);
            let mut left = said.as_slice();
            for size in [9, 1_024, 16_384, 20_000, 5, 7].into_iter().cycle() {
                let (now, later) = left.split_at(size.min(left.len()));
                buffered.write_all(now).await.unwrap();
                if size == 7 {
                    buffered.flush().await.unwrap();
                }
                left = later;
                if left.is_empty() {
                    break;
                }
            }
            buffered.shutdown().await.unwrap();
            assert!(buffered.inner.writes.concat() == said, "writes of at most {most} bytes");
        }
    }

    #[tokio::test]
    async fn what_is_held_when_a_connection_ends_is_sent() {
        let (here, mut there) = tokio::io::duplex(64);
        let mut buffered = Buffered::new(here);
        buffered.write_all(b"last words").await.unwrap();
        buffered.shutdown().await.unwrap();
        let mut heard = String::new();
        there.read_to_string(&mut heard).await.unwrap();
        assert_eq!(heard, "last words");
    }
}
