//! The wire protocol for Raft messages. Each direction between two stores has its own TCP connection. The connection
//! uses the gRPC port, where its first byte distinguishes it from HTTP and TLS. gRPC is not used, because its overhead
//! per message would exceed the cost of Raft itself.
//!
//! ```text
//!   sender     PREFACE, length, Hello                length, BatchRaftMessage    length, BatchRaftMessage   …
//!   receiver                           WELCOME                                            close reason, as text
//!                                   or REFUSAL, reason as text
//! ```
//!
//! With TLS, the same bytes are sent over the encrypted stream, and the handshake negotiates the protocol `nokv-raft`.
//!
//! Older nodes send no hello, and close any connection that starts with one. After several such closes, a sender
//! without a cluster id falls back to `OLDER_PREFACE`. A single close is not enough, because a node also closes its
//! connections when it stops.

use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use nokv_proto::nokvpb::Hello;
use nokv_proto::tikvpb::BatchRaftMessage;
use parking_lot::Mutex;
use prost::Message;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, LengthDelimitedCodec};
use tonic::Status;

use super::cipher::{Cipher, NonBlocking};
use super::options::GrpcOptions;
use super::queue::Batch;
use crate::tls::{self, Protocol, Stream, Tls};

/// The first bytes of a connection. Byte 0 distinguishes this protocol from the others on the port, and the last two
/// bytes are the version.
pub(super) const PREFACE: [u8; 8] = *b"\0NoKV\0r2";
/// First bytes of a connection from a node that sends no hello.
const OLDER_PREFACE: [u8; 8] = *b"\0NoKV\0r1";
/// The handshake response that accepts the connection.
const WELCOME: u8 = 6;
/// The handshake response that rejects the connection.
const REFUSAL: u8 = 21;
/// Maximum size of a hello.
const HELLO_BYTES_MAX: usize = 4096;
/// The maximum size of the reason that is sent when a connection is closed, and the timeout for sending it.
const CLOSE_REASON_BYTES_MAX: usize = 1024;
const CLOSE_REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// The tag of `BatchRaftMessage.msgs`: field 1, length-delimited.
const MESSAGE_TAG: u8 = 1 << 3 | 2;

/// The reason why a connection attempt failed.
#[derive(Debug)]
pub(super) enum DialError {
    /// There was no response, or the response did not come from a NoKV node.
    Unreachable(io::Error),
    /// The remote node rejected this node for the given reason.
    Refused(String),
    /// The connection was closed without a response. The remote node does not support hellos, or is stopping.
    Closed,
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        DialError::Unreachable(error)
    }
}

/// Connects to `address` (`host:port`), sends `hello` and waits for the response. The caller must apply a timeout.
pub(super) async fn dial(
    address: &str,
    hello: &Hello,
    options: &GrpcOptions,
    tls: Option<&Tls>,
) -> Result<Stream, DialError> {
    let mut opening = BytesMut::from(PREFACE.as_slice());
    opening.put_u32(u32::try_from(hello.encoded_len()).expect("a hello is short"));
    hello.encode(&mut opening).expect("the buffer grows");
    dial_with(address, &opening, options, tls).await
}

/// Like [`dial`], but for an older node that supports neither hellos nor TLS.
pub(super) async fn dial_older(address: &str, options: &GrpcOptions) -> Result<Stream, DialError> {
    dial_with(address, &OLDER_PREFACE, options, None).await
}

async fn dial_with(
    address: &str,
    opening: &[u8],
    options: &GrpcOptions,
    tls: Option<&Tls>,
) -> Result<Stream, DialError> {
    let connect = || async {
        let stream = TcpStream::connect(address).await?;
        set_up(&stream, options)?;
        Ok(stream)
    };
    let mut stream = tls::dial(tls, address, Protocol::Raft, connect).await?;
    stream.write_all(opening).await?;
    stream.flush().await?;
    match stream.read_u8().await {
        Ok(WELCOME) => Ok(stream),
        Ok(REFUSAL) => Err(DialError::Refused(reason(stream).await)),
        Ok(_) => Err(io::Error::other("the remote end is not a NoKV node of a compatible version").into()),
        Err(error) if is_closed(&error) => Err(DialError::Closed),
        Err(error) => Err(error.into()),
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// Reads the preface and the hello of an accepted connection. Returns `None` for an older node that sends no hello.
pub(super) async fn read_hello(stream: &mut Stream, options: &GrpcOptions) -> io::Result<Option<Hello>> {
    set_up(stream.tcp(), options)?;
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    if preface == OLDER_PREFACE {
        return Ok(None);
    }
    if preface != PREFACE {
        return Err(io::Error::other("invalid preface on a raft connection"));
    }
    let length = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
    if length > HELLO_BYTES_MAX {
        return Err(io::Error::other("the hello message is too long"));
    }
    let mut hello = vec![0; length];
    stream.read_exact(&mut hello).await?;
    Hello::decode(hello.as_slice()).map(Some).map_err(io::Error::other)
}

/// Sends the handshake response that accepts the connection.
pub(super) async fn welcome(stream: &mut Stream) -> io::Result<()> {
    stream.write_u8(WELCOME).await?;
    stream.flush().await
}

/// Sends the handshake response that rejects the connection, followed by the reason.
pub(super) async fn refuse(mut stream: Stream, why: &str) {
    // Errors are ignored, because the remote end may already have closed the connection.
    let _ = timeout(CLOSE_REASON_TIMEOUT, async {
        stream.write_u8(REFUSAL).await?;
        stream.write_all(why.as_bytes()).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    })
    .await;
}

/// Enables `TCP_NODELAY` and TCP keepalive on the socket.
fn set_up(stream: &TcpStream, options: &GrpcOptions) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let (interval, timeout) = (options.keepalive_interval, options.keepalive_timeout);
    // The kernel's keepalive interval has a resolution of one second.
    let interval = interval.max(Duration::from_secs(1));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(interval).with_interval(interval))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(interval + timeout))?;
    Ok(())
}

/// Reads the reason that follows a rejection.
async fn reason(stream: Stream) -> String {
    let mut words = Vec::new();
    // Ignore a read error, because a partial reason is more useful than the error.
    let _ = stream.take(CLOSE_REASON_BYTES_MAX as u64).read_to_end(&mut words).await;
    String::from_utf8_lossy(&words).into_owned()
}

/// Waits until the remote end closes the connection, and returns the reason that it sent, or the I/O error.
pub(super) async fn read_close_reason(stream: &TcpStream, cipher: Option<&Mutex<Cipher>>) -> String {
    let (mut words, mut buffer) = (BytesMut::new(), [0; 4 << 10]);
    loop {
        let read = match stream.readable().await {
            Ok(()) => stream.try_read(&mut buffer),
            Err(error) => Err(error),
        };
        let received = match read {
            Ok(0) if words.is_empty() => return "the store closed the connection".to_owned(),
            Ok(0) => return String::from_utf8_lossy(&words).into_owned(),
            Ok(read) => buffer.get(..read).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return error.to_string(),
        };
        match cipher.map(|cipher| take_in(&mut cipher.lock(), received, &mut words, stream)) {
            None => words.extend_from_slice(received),
            Some(Ok(())) => {}
            Some(Err(error)) => return error.to_string(),
        }
        words.truncate(CLOSE_REASON_BYTES_MAX);
    }
}

fn take_in(cipher: &mut Cipher, received: &[u8], words: &mut BytesMut, stream: &TcpStream) -> io::Result<()> {
    cipher.receive(received, words)?;
    // Respond to a TLS key update. If the socket is full, the response is sent with the next message.
    match cipher.send(&mut BytesMut::new(), &mut NonBlocking(stream)) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

/// Sends the reason for closing the connection, then closes it. The remaining input is drained first, because closing a
/// socket with unread data resets the connection and loses the reason. Requires a tokio runtime.
pub(super) async fn close_with_reason(stream: std::net::TcpStream, cipher: Option<Cipher>, words: String) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let words = cipher.map_or_else(|| words.clone().into_bytes(), |mut cipher| cipher.encrypt_close_reason(&words));
    // Errors are ignored, because the remote end may already have closed the connection.
    let _ = timeout(CLOSE_REASON_TIMEOUT, async {
        stream.write_all(&words).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    })
    .await;
}

/// Appends a batch to `frames` as one frame. Each message is encoded directly into the buffer.
pub(super) fn encode(batch: &Batch, frames: &mut BytesMut) {
    frames.reserve(4 + batch.bytes);
    frames.put_u32(u32::try_from(batch.bytes).expect("options bound frames far below 4 GiB"));
    for waiting in &batch.messages {
        frames.put_u8(MESSAGE_TAG);
        waiting.message.encode_length_delimited(frames).expect("the buffer grows");
    }
}

/// Decodes received bytes into batches.
#[derive(Debug)]
pub(super) struct Frames(LengthDelimitedCodec);

impl Frames {
    pub(super) fn new(options: &GrpcOptions) -> Frames {
        Frames(LengthDelimitedCodec::builder().max_frame_length(options.frame_bytes_max()).new_codec())
    }

    /// Returns the next batch if `arrived` contains a complete frame.
    ///
    /// # Errors
    /// If the frame is too large or cannot be decoded.
    pub(super) fn next(&mut self, arrived: &mut BytesMut) -> Result<Option<BatchRaftMessage>, Status> {
        let frame = self.0.decode(arrived).map_err(|error| Status::out_of_range(error.to_string()))?;
        let batch = frame.map(|frame| BatchRaftMessage::decode(frame.freeze()));
        batch.transpose().map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Peer;
    use nokv_proto::raft_serverpb::RaftMessage;

    use super::super::queue::Queue;
    use super::*;

    #[test]
    fn encoded_batch_matches_prost_and_the_computed_size() {
        let options = GrpcOptions::default();
        let queue = Queue::new(&options);
        let messages: Vec<_> = [0, 1, 100, 127, 128, 20_000]
            .into_iter()
            .map(|length| RaftMessage {
                region_id: 7,
                to_peer: Some(Peer { id: 3, store_id: 2, ..Peer::default() }),
                message: vec![b'x'; length].into(),
                ..RaftMessage::default()
            })
            .collect();
        for message in &messages {
            queue.push(message.clone()).unwrap();
        }
        let batch = queue.take_batch().expect("six messages wait");
        let mut written = BytesMut::new();
        encode(&batch, &mut written);
        let expected = BatchRaftMessage { msgs: messages, ..BatchRaftMessage::default() };
        assert_eq!(written[4..], expected.encode_to_vec());
        assert_eq!(batch.bytes, written.len() - 4);

        let mut frames = Frames::new(&options);
        let mut arrived = written.split_to(1000);
        assert_eq!(frames.next(&mut arrived).unwrap(), None);
        arrived.unsplit(written);
        assert_eq!(frames.next(&mut arrived).unwrap(), Some(expected));
        assert!(arrived.is_empty());
    }
}
