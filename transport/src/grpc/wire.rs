//! Protocol of the connection that carries raft messages, one for each direction. It arrives on the port that serves
//! gRPC, where its first byte distinguishes it from HTTP and TLS; gRPC itself would take longer over a message than
//! raft does.
//!
//! ```text
//!   sender     PREFACE, length, Hello                length, BatchRaftMessage    length, BatchRaftMessage   …
//!   receiver                           WELCOME                                            why it ends, as text
//!                                   or REFUSAL, why, as text
//! ```
//!
//! Behind TLS the same passes through an encrypted stream, whose handshake names the protocol `nokv-raft`.
//!
//! Older nodes send no hello, and close each connection that begins with one: after a few of those a sender without a
//! cluster id connects as they do, with `OLDER_PREFACE`. One closed connection proves nothing, since a node that stops
//! closes its connections, too.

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

/// First bytes of a connection; the first one distinguishes it from all others on this port, the last ones are the
/// version.
pub(super) const PREFACE: [u8; 8] = *b"\0NoKV\0r2";
/// First bytes of a connection from a node that sends no hello.
const OLDER_PREFACE: [u8; 8] = *b"\0NoKV\0r1";
/// Response of a receiver that accepts messages from now on.
const WELCOME: u8 = 6;
/// Response of a receiver that rejects this node.
const REFUSAL: u8 = 21;
/// Maximum size of a hello.
const HELLO_BYTES_MAX: usize = 4096;
/// Maximum size of the text by which a connection ends, and timeout of sending it.
const LAST_WORDS_BYTES_MAX: usize = 1024;
const LAST_WORDS_TIMEOUT: Duration = Duration::from_secs(1);
/// The tag of `BatchRaftMessage.msgs`: field 1, length-delimited.
const MESSAGE_TAG: u8 = 1 << 3 | 2;

/// Reason why there is no connection.
#[derive(Debug)]
pub(super) enum NotWelcome {
    /// No response, or not one of a node.
    Unreachable(io::Error),
    /// The node there rejects this one; the reason.
    Refused(String),
    /// The connection was closed instead of answered: the node there is older than hellos, or is about to stop.
    Closed,
}

impl From<io::Error> for NotWelcome {
    fn from(error: io::Error) -> Self {
        NotWelcome::Unreachable(error)
    }
}

/// Connects to `address` (`host:port`), and waits for the node's response. The caller bounds the time.
pub(super) async fn dial(
    address: &str,
    hello: &Hello,
    options: &GrpcOptions,
    tls: Option<&Tls>,
) -> Result<Stream, NotWelcome> {
    let mut opening = BytesMut::from(PREFACE.as_slice());
    opening.put_u32(u32::try_from(hello.encoded_len()).expect("a hello is short"));
    hello.encode(&mut opening).expect("the buffer grows");
    dial_with(address, &opening, options, tls).await
}

/// As [`dial`], to a node that knows no hello, and no encryption either.
pub(super) async fn dial_older(address: &str, options: &GrpcOptions) -> Result<Stream, NotWelcome> {
    dial_with(address, &OLDER_PREFACE, options, None).await
}

async fn dial_with(
    address: &str,
    opening: &[u8],
    options: &GrpcOptions,
    tls: Option<&Tls>,
) -> Result<Stream, NotWelcome> {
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
        Ok(REFUSAL) => Err(NotWelcome::Refused(reason(stream).await)),
        Ok(_) => Err(io::Error::other("the remote end is not a NoKV node of a compatible version").into()),
        Err(error) if is_closed(&error) => Err(NotWelcome::Closed),
        Err(error) => Err(error.into()),
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}

/// Reads the first bytes of an accepted connection, and its hello, unless the node is older than that.
pub(super) async fn hear(stream: &mut Stream, options: &GrpcOptions) -> io::Result<Option<Hello>> {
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

/// Sends the response that accepts messages.
pub(super) async fn welcome(stream: &mut Stream) -> io::Result<()> {
    stream.write_u8(WELCOME).await?;
    stream.flush().await
}

/// Sends a node the reason why it is rejected.
pub(super) async fn refuse(mut stream: Stream, why: &str) {
    // The other end may be gone, and is free to say so.
    let _ = timeout(LAST_WORDS_TIMEOUT, async {
        stream.write_u8(REFUSAL).await?;
        stream.write_all(why.as_bytes()).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    })
    .await;
}

/// Sets the socket's options: small messages leave at once, and the kernel probes the other end.
fn set_up(stream: &TcpStream, options: &GrpcOptions) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let (interval, timeout) = (options.keepalive_interval, options.keepalive_timeout);
    // The kernel counts in seconds.
    let interval = interval.max(Duration::from_secs(1));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(interval).with_interval(interval))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(interval + timeout))?;
    Ok(())
}

/// Reason that follows a rejection.
async fn reason(stream: Stream) -> String {
    let mut words = Vec::new();
    // What has come by the time of an error is worth more than the error.
    let _ = stream.take(LAST_WORDS_BYTES_MAX as u64).read_to_end(&mut words).await;
    String::from_utf8_lossy(&words).into_owned()
}

/// Reason that the other end sent when it ended the connection.
pub(super) async fn last_words(stream: &TcpStream, cipher: Option<&Mutex<Cipher>>) -> String {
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
        words.truncate(LAST_WORDS_BYTES_MAX);
    }
}

fn take_in(cipher: &mut Cipher, received: &[u8], words: &mut BytesMut, stream: &TcpStream) -> io::Result<()> {
    cipher.receive(received, words)?;
    // A change of keys is answered. If the socket is full, the next message takes it along.
    match cipher.send(&mut BytesMut::new(), &mut NonBlocking(stream)) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

/// Sends the other end the reason why its connection ends, and closes it. Closed before all is read, it would be reset,
/// and the text lost with it. To be called within a tokio runtime.
pub(super) async fn say_goodbye(stream: std::net::TcpStream, cipher: Option<Cipher>, words: String) {
    let Ok(mut stream) = TcpStream::from_std(stream) else { return };
    let words = cipher.map_or_else(|| words.clone().into_bytes(), |mut cipher| cipher.last_words(&words));
    // The other end may be gone, and is free to say so.
    let _ = timeout(LAST_WORDS_TIMEOUT, async {
        stream.write_all(&words).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    })
    .await;
}

/// Writes a batch behind what is in `frames`, each message encoded once, in place.
pub(super) fn encode(batch: &Batch, frames: &mut BytesMut) {
    frames.reserve(4 + batch.bytes);
    frames.put_u32(u32::try_from(batch.bytes).expect("options bound frames far below 4 GiB"));
    for waiting in &batch.messages {
        frames.put_u8(MESSAGE_TAG);
        waiting.message.encode_length_delimited(frames).expect("the buffer grows");
    }
}

/// Splits received bytes into batches again.
#[derive(Debug)]
pub(super) struct Frames(LengthDelimitedCodec);

impl Frames {
    pub(super) fn new(options: &GrpcOptions) -> Frames {
        Frames(LengthDelimitedCodec::builder().max_frame_length(options.frame_bytes_max()).new_codec())
    }

    /// The next batch, once all of it is in `arrived`.
    ///
    /// # Errors
    /// It is too large, or no batch.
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
    fn a_batch_is_what_the_generated_code_would_write_and_as_long_as_it_said() {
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
