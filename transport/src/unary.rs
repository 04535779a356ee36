//! A channel for unary gRPC calls, directly on h2 (feature `connect`). The layers of tonic's own channel between a call
//! and HTTP/2 (a queue, a task or two for each request, layers that most calls have no use for) cost as much as HTTP/2
//! does, which shows where calls are small and many.
//!
//! ```text
//!   call ──► connection? ──no──► dial, one at a time ──► kept for all
//!               │ yes                  └── ConnectError: the request never left
//!               ▼
//!            head and message to h2 ──► answer's head ──► message and trailers, as they are read
//!                └── h2's error: the request may have been executed
//! ```

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong, RecvStream, SendStream};
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::http::uri::{Authority, InvalidUri, Scheme};
use tonic::codegen::http::{Request, Response, Uri};
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::{ConnectError, Status};

use crate::Recipient;
use crate::buffered::Buffered;
use crate::tls::{Protocol, Tls, dial};

/// Flow-control window for responses, on one call and on the whole connection. h2 ends a connection on which more small
/// responses wait to be read than half of its window stands for, 256 bytes each.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 5 << 20;

/// Maximum number of concurrent calls before the server has sent its own limit.
const FIRST_CALLS_MAX: usize = 100;

/// Timeouts of connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimes {
    /// Timeout of a connection attempt. Default 1 s.
    pub connect_timeout: Duration,
    /// Time without a response to any call in flight after which a ping is sent. Default 3 s.
    pub keepalive_interval: Duration,
    /// Timeout of that ping, after which the connection is closed. Default 2 s.
    pub keepalive_timeout: Duration,
}

impl Default for ConnectionTimes {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            keepalive_interval: Duration::from_secs(3),
            keepalive_timeout: Duration::from_secs(2),
        }
    }
}

/// A connection to a server, made when it is first needed, and made anew by the next call once it is
/// broken. For unary calls only: the answer is waited for after all of the request has been handed over.
///
/// A call that fails with a [`ConnectError`] never left; after any other failure it may have been executed.
#[derive(Clone, Debug)]
pub struct UnaryChannel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    authority: Authority,
    recipient: Recipient,
    times: ConnectionTimes,
    tls: Option<Tls>,
    connection: Mutex<Option<Connection>>,
    /// Lock of the connection attempt; holds the reason why the last one failed.
    dialling: tokio::sync::Mutex<String>,
    /// Attempts that have failed.
    failures: AtomicU64,
}

#[derive(Clone, Debug)]
struct Connection {
    sender: SendRequest<Bytes>,
    answers: Arc<Answers>,
}

/// State shared by a connection's calls, each of which holds it until it is over.
#[derive(Debug, Default)]
struct Answers {
    /// Number of responses that have begun to arrive.
    begun: AtomicU64,
    /// True if a request was sent since the last keepalive interval began.
    is_used: AtomicBool,
    /// True once the server has accepted a call for the recipient. Further calls need not name it.
    is_confirmed: AtomicBool,
}

impl UnaryChannel {
    /// A channel to `address` (`host:port`). Nothing is dialled yet.
    ///
    /// # Errors
    /// If that is no address.
    pub fn new(address: &str, times: ConnectionTimes) -> Result<Self, InvalidUri> {
        Self::by(address, times, None)
    }

    /// As [`UnaryChannel::new`], encrypted if there is an identity.
    ///
    /// # Errors
    /// If that is no address.
    pub fn by(address: &str, times: ConnectionTimes, tls: Option<&Tls>) -> Result<Self, InvalidUri> {
        Self::to(Recipient::default(), address, times, tls)
    }

    /// As [`UnaryChannel::by`]. Only `recipient` executes its calls, and a connection to another node is dropped.
    #[doc(hidden)]
    pub fn to(
        recipient: Recipient,
        address: &str,
        times: ConnectionTimes,
        tls: Option<&Tls>,
    ) -> Result<Self, InvalidUri> {
        Ok(Self(Arc::new(Shared {
            recipient,
            authority: address.parse()?,
            times,
            tls: tls.cloned(),
            connection: Mutex::default(),
            dialling: tokio::sync::Mutex::default(),
            failures: AtomicU64::new(0),
        })))
    }
}

impl Shared {
    /// The connection, ready for one request. Calls that wait for an attempt share its result.
    async fn connection(&self) -> Result<Connection, ConnectError> {
        loop {
            if let Some(connection) = self.ready().await {
                return Ok(connection);
            }
            let failures = self.failures.load(Ordering::Relaxed);
            let mut why = self.dialling.lock().await;
            if self.connection.lock().is_some() {
                continue;
            }
            if self.failures.load(Ordering::Relaxed) == failures {
                let dialled = timeout(self.times.connect_timeout, self.dial()).await;
                match dialled.unwrap_or_else(|_| Err("connection timed out".into())) {
                    Ok(connection) => {
                        *self.connection.lock() = Some(connection);
                        continue;
                    }
                    Err(error) => *why = error.to_string(),
                }
                self.failures.fetch_add(1, Ordering::Relaxed);
            }
            return Err(ConnectError(why.as_str().into()));
        }
    }

    /// The connection that there is, unless it is broken.
    async fn ready(&self) -> Option<Connection> {
        let Connection { sender, answers } = self.connection.lock().clone()?;
        if let Ok(sender) = sender.ready().await {
            return Some(Connection { sender, answers });
        }
        self.retire(&answers);
        None
    }

    /// Has the next call dial, unless the connection of `answers` was replaced already.
    fn retire(&self, answers: &Arc<Answers>) {
        self.connection.lock().take_if(|known| Arc::ptr_eq(&known.answers, answers));
    }

    async fn dial(&self) -> Result<Connection, StdError> {
        let address = self.authority.as_str();
        let connect = || async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        };
        let stream = dial(self.tls.as_ref(), address, Protocol::Http2, connect).await?;
        let is_encrypted = stream.is_encrypted();
        let (sender, mut connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_max_send_streams(FIRST_CALLS_MAX)
            .enable_push(false)
            .handshake::<_, Bytes>(Buffered::new(stream))
            .await?;
        let mut pings = connection.ping_pong().expect("nobody has taken them before");
        if is_encrypted {
            // Only an answer shows that the server has accepted the certificate. A request that was sent before would
            // be lost with the connection, and might have been executed, for all that is known.
            tokio::select! {
                ended = &mut connection => {
                    return Err(ended.err().map_or("the server closed the connection".into(), Into::into));
                }
                answered = pings.ping(Ping::opaque()) => answered.map(|_| ())?,
            }
        }
        let answers = Arc::new(Answers::default());
        let lost = wait_until_lost(pings, self.times, answers.clone());
        tokio::spawn(async move {
            tokio::select! {
                // Calls in flight get the reason.
                _ = connection => {}
                () = lost => {}
            }
        });
        Ok(Connection { sender, answers })
    }
}

/// Ends once a server no longer answers keepalives while calls are in flight, or were given up.
async fn wait_until_lost(mut pings: PingPong, times: ConnectionTimes, answers: Arc<Answers>) {
    let mut begun_before = 0;
    loop {
        sleep(times.keepalive_interval).await;
        let begun = answers.begun.load(Ordering::Relaxed);
        // The channel holds it as well, and this task.
        let under_way = Arc::strong_count(&answers).saturating_sub(2);
        if (answers.is_used.swap(false, Ordering::Relaxed) || under_way > 0) && begun == begun_before {
            match timeout(times.keepalive_timeout, pings.ping(Ping::opaque())).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
        begun_before = begun;
    }
}

impl Service<Request<Body>> for UnaryChannel {
    type Response = Response<Answer>;
    type Error = StdError;
    type Future = BoxFuture<Response<Answer>, StdError>;

    /// Waiting for a connection is part of the call.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = self.0.clone();
        Box::pin(async move {
            let Connection { mut sender, answers } = shared.connection().await?;
            let (mut head, body) = request.into_parts();
            let mut uri = std::mem::take(&mut head.uri).into_parts();
            let scheme = if shared.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
            (uri.scheme, uri.authority) = (Some(scheme), Some(shared.authority.clone()));
            head.uri = Uri::from_parts(uri)?;
            if let Some(token) = shared.tls.as_ref().and_then(Tls::token) {
                token.show(&mut head.headers);
            }
            let is_confirmed = answers.is_confirmed.load(Ordering::Relaxed);
            if !is_confirmed {
                shared.recipient.add_to(&mut head.headers);
            }
            answers.is_used.store(true, Ordering::Relaxed);
            let begun = sender.send_request(Request::from_parts(head, ()), false);
            let (answer, stream) = begun.map_err(|error| ConnectError(error.into()))?;
            send(body, stream).await?;
            let answer = answer.await?;
            answers.begun.fetch_add(1, Ordering::Relaxed);
            if !is_confirmed && Recipient::is_refused_by(answer.headers()) {
                shared.retire(&answers);
            } else if !is_confirmed && !answer.headers().contains_key(Status::GRPC_STATUS) {
                answers.is_confirmed.store(true, Ordering::Relaxed);
            }
            Ok(answer.map(|stream| Answer { stream, is_read: false, _under_way: answers }))
        })
    }
}

/// Sends the message. A server that resets the stream early is no failure: it has responded, or the response's error
/// says why.
///
/// # Errors
/// If the message cannot be read to its end.
async fn send(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), StdError> {
    let mut is_last = false;
    while !is_last {
        let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.transpose()?;
        is_last = frame.is_none() || body.is_end_stream();
        let data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        if stream.send_data(data, is_last).is_err() {
            break;
        }
    }
    Ok(())
}

/// Body of a response.
#[derive(Debug)]
pub struct Answer {
    stream: RecvStream,
    /// True once all but the trailers is read.
    is_read: bool,
    _under_way: Arc<Answers>,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        if !self.is_read {
            if let Some(data) = ready!(self.stream.poll_data(cx)) {
                let data = data?;
                self.stream.flow_control().release_capacity(data.len())?;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            self.is_read = true;
        }
        let trailers = ready!(self.stream.poll_trailers(cx))?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use http_body_util::{BodyExt as _, Full};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    async fn listen() -> (TcpListener, UnaryChannel) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, UnaryChannel::new(&address, ConnectionTimes::default()).unwrap())
    }

    async fn ask(channel: &UnaryChannel, said: &Bytes) -> Result<Bytes, StdError> {
        let body = Body::new(Full::new(said.clone()));
        let answer = channel.clone().call(Request::post("/service/call").body(body)?).await?;
        let answer = answer.into_body().collect().await?;
        assert_eq!(answer.trailers().unwrap().get("grpc-status").unwrap(), "0");
        Ok(answer.to_bytes())
    }

    /// Takes one connection, and says back what is said there.
    async fn echo(listener: &TcpListener) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(asked) = connection.accept().await {
            let Ok((request, mut respond)) = asked else { return };
            tokio::spawn(async move {
                let body = Answer { stream: request.into_body(), is_read: false, _under_way: Arc::default() };
                let said = body.collect().await.unwrap().to_bytes();
                let mut stream = respond.send_response(Response::new(()), false).unwrap();
                stream.send_data(said, false).unwrap();
                stream.send_trailers([("grpc-status".parse().unwrap(), "0".parse().unwrap())].into_iter().collect())
            });
        }
    }

    #[tokio::test]
    async fn calls_share_a_connection_whatever_their_size() {
        let (listener, channel) = listen().await;
        let said: Vec<Bytes> = [1, 300, 70_000, 6 << 20].map(|size| Bytes::from(vec![7; size])).into();
        let results = join_all(said.iter().map(|said| ask(&channel, said)));
        // It takes no second connection.
        let results = tokio::select! { results = results => results, () = echo(&listener) => panic!("it ended") };
        assert!(results.into_iter().map(Result::unwrap).eq(said));
    }

    #[tokio::test]
    async fn a_broken_connection_fails_its_calls_and_is_made_anew_by_the_next() {
        let (listener, channel) = listen().await;
        let (said, hang_up) = (Bytes::from_static(b"hello"), async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            connection.accept().await.unwrap().unwrap();
        });
        let (failed, ()) = tokio::join!(ask(&channel, &said), hang_up);
        assert!(failed.unwrap_err().is::<h2::Error>(), "it may have been executed");
        let result =
            tokio::select! { result = ask(&channel, &said) => result, () = echo(&listener) => panic!("it ended") };
        assert_eq!(result.unwrap(), said);
    }

    #[tokio::test]
    async fn a_server_that_does_not_answer_is_given_up() {
        let (listener, channel) = listen().await;
        let times = ConnectionTimes { keepalive_interval: SHORT, keepalive_timeout: SHORT, ..channel.0.times };
        let channel = UnaryChannel::new(channel.0.authority.as_str(), times).unwrap();
        // The system takes the connection, and nobody reads from it.
        assert!(ask(&channel, &Bytes::new()).await.unwrap_err().is::<h2::Error>());
        drop(listener);
        assert!(ask(&channel, &Bytes::new()).await.unwrap_err().is::<ConnectError>(), "it never left");
    }

    #[tokio::test]
    async fn a_silent_connection_is_closed_although_its_calls_were_given_up() {
        let (listener, channel) = listen().await;
        let times = ConnectionTimes { keepalive_interval: 10 * SHORT, keepalive_timeout: SHORT, ..channel.0.times };
        let (channel, nothing) = (UnaryChannel::new(channel.0.authority.as_str(), times).unwrap(), Bytes::new());
        channel.0.connection().await.unwrap();
        drop(timeout(SHORT, ask(&channel, &nothing)).await);
        let (mut stream, mut sink) = (listener.accept().await.unwrap().0, tokio::io::sink());
        assert!(timeout(Duration::from_secs(60), tokio::io::copy(&mut stream, &mut sink)).await.is_ok());
    }

    #[tokio::test]
    async fn those_who_wait_for_a_connection_share_its_failure() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        // Nobody accepts it, so the system has no room for another, and keeps whoever dials waiting.
        let _only = TcpStream::connect(address).await.unwrap();
        let times = ConnectionTimes { connect_timeout: SHORT, ..ConnectionTimes::default() };
        let channel = UnaryChannel::new(&address.to_string(), times).unwrap();
        let nothing = Bytes::new();
        let results = join_all((0..50).map(|_| ask(&channel, &nothing))).await;
        assert!(results.into_iter().all(|result| result.unwrap_err().is::<ConnectError>()));
        assert_eq!(channel.0.failures.load(Ordering::Relaxed), 1);
    }
}
