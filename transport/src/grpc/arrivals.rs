//! Polls and reads all incoming Raft connections. The poller runs on a raft loop's thread, so an incoming message wakes
//! that thread directly, without a handoff from a network thread.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::BytesMut;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token, Waker};
use slog::{debug, info, warn};
use tonic::Status;

use super::cipher::Cipher;
use super::network::GrpcNetwork;
use super::or_unknown;
use super::receive::RaftTransportService;
use super::speakers::Speaker;
use super::wire::{Frames, close_with_reason};
use crate::tls::Peer;
use crate::{Inbox, Poller, StoreId};

/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;
/// The maximum number of connections that are read after one poll. The others are read after the next poll.
const EVENTS_MAX: usize = 256;
/// The token of the waker. Connection tokens start at 1.
const WAKER: Token = Token(0);

/// The poller of all incoming Raft connections. Dropping the poller closes the connections.
pub struct Arrivals {
    poll: Poll,
    events: Events,
    waker: Arc<Waker>,
    accepted: Receiver<Arrival>,
    accepted_count: usize,
    connections: BTreeMap<Token, Connection>,
    /// Buffer for reads.
    buffer: Box<[u8]>,
    service: RaftTransportService,
}

/// A notification to the poller.
#[derive(Debug)]
pub(super) enum Arrival {
    Accepted(Box<Accepted>),
    /// The certificates of some connections are no longer valid.
    Ended,
}

/// A connection that has passed the handshake.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) stream: std::net::TcpStream,
    /// The TLS state, if the connection is encrypted.
    pub(super) cipher: Option<Cipher>,
    /// The store that the sender named in its handshake. `None` for an older node that sends no handshake message. The
    /// messages of such a node are not checked against a store id.
    pub(super) speaker: Option<Speaker>,
    /// The identity of the remote end, if TLS is configured on this node.
    pub(super) peer: Option<Arc<Peer>>,
    /// The recovery number from the sender's handshake. The number rises with each recovery from lost stores, and a
    /// connection with an outdated number is closed.
    pub(super) recovery_number: u64,
}

/// An incoming connection and its partially received frame.
#[derive(Debug)]
struct Connection {
    speaker: Option<Speaker>,
    peer: Option<Arc<Peer>>,
    recovery_number: u64,
    stream: TcpStream,
    cipher: Option<Cipher>,
    arrived: BytesMut,
    frames: Frames,
    from: Option<StoreId>,
}

/// The sending end of the queue of notifications to the poller.
#[derive(Clone, Debug)]
pub(super) struct ArrivalSender {
    accepted: Sender<Arrival>,
    waker: Arc<Waker>,
}

impl ArrivalSender {
    /// Sends a notification to the poller and wakes it. If the poller was dropped, an accepted connection is closed.
    pub(super) fn notify(&self, arrival: Arrival) {
        if self.accepted.send(arrival).is_ok() {
            // The poller drains the queue whenever it is woken.
            let _ = self.waker.wake();
        }
    }
}

impl Arrivals {
    /// Creates the poller and the service that accepts connections. The service passes each connection to the poller,
    /// and the poller delivers the messages to `inbox`.
    pub(super) fn open(network: Arc<GrpcNetwork>, inbox: Arc<dyn Inbox>) -> io::Result<(RaftTransportService, Self)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let (sender, accepted) = channel();
        let service =
            RaftTransportService { network, inbox, arrivals: ArrivalSender { accepted: sender, waker: waker.clone() } };
        let arrivals = Arrivals {
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            waker,
            accepted,
            accepted_count: 0,
            connections: BTreeMap::new(),
            buffer: vec![0; READ_BYTES].into(),
            service: service.clone(),
        };
        Ok((service, arrivals))
    }

    fn take_over_accepted(&mut self) {
        while let Ok(arrival) = self.accepted.try_recv() {
            let Arrival::Accepted(accepted) = arrival else {
                self.end_outdated();
                continue;
            };
            let Accepted { stream, cipher, speaker, peer, recovery_number } = *accepted;
            self.accepted_count += 1;
            let token = Token(self.accepted_count);
            let mut stream = TcpStream::from_std(stream);
            match self.poll.registry().register(&mut stream, token, Interest::READABLE) {
                Ok(()) => {
                    let frames = Frames::new(&self.service.network.options);
                    let arrived = BytesMut::new();
                    let mut connection =
                        Connection { speaker, peer, recovery_number, stream, cipher, arrived, frames, from: None };
                    // Bytes that were read together with the handshake raise no poll event, so process them now.
                    match connection.take_bytes(&[], &self.service) {
                        Ok(()) => drop(self.connections.insert(token, connection)),
                        Err(end) => connection.end(end, &self.service),
                    }
                }
                Err(error) => {
                    warn!(self.service.network.logger, "failed to poll a raft connection; closed it"; "why" => %error)
                }
            }
        }
    }
}

impl Arrivals {
    /// Closes the connections whose certificates are no longer valid. The senders reconnect with new certificates.
    fn end_outdated(&mut self) {
        self.connections.retain(|_, connection| {
            let has_ended = connection.peer.as_ref().is_some_and(|peer| peer.has_ended());
            if has_ended {
                info!(self.service.network.logger, "closed a raft connection: its certificate is no longer valid";
                      "from" => or_unknown(connection.from));
            }
            !has_ended
        });
    }
}

impl Poller for Arrivals {
    fn sleep(&mut self, timeout: Duration) {
        // An error means that the poll was interrupted. The caller polls again.
        let _ = self.poll.poll(&mut self.events, Some(timeout));
    }

    fn take_in(&mut self) {
        let mut is_woken = false;
        for event in &self.events {
            is_woken |= event.token() == WAKER;
            let Some(mut connection) = self.connections.remove(&event.token()) else { continue };
            match connection.take_in(event.is_read_closed(), &mut self.buffer, &self.service) {
                Ok(()) => drop(self.connections.insert(event.token(), connection)),
                Err(end) => connection.end(end, &self.service),
            }
        }
        self.events.clear();
        if is_woken {
            self.take_over_accepted();
        }
        if *self.service.network.stopping.borrow() {
            self.connections.clear();
        }
    }

    fn waker(&self) -> Box<dyn Fn() + Send + Sync> {
        let waker = self.waker.clone();
        // This can fail only if the eventfd's counter overflows.
        Box::new(move || drop(waker.wake()))
    }
}

impl fmt::Debug for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Arrivals").field("connections", &self.connections.len()).finish_non_exhaustive()
    }
}

/// Reason for the end of a connection.
enum End {
    /// The connection was closed or lost.
    Closed(String),
    /// The sender sent an invalid message.
    Refused(Status),
}

impl Connection {
    /// Reads all available bytes. `is_ended` means that the sender has closed the connection, so the read continues to
    /// the end of the stream. The loop cannot run indefinitely, because Raft limits the messages in flight.
    fn take_in(&mut self, is_ended: bool, buffer: &mut [u8], service: &RaftTransportService) -> Result<(), End> {
        loop {
            let read = match self.stream.read(buffer) {
                Ok(0) => return Err(End::Closed("the sender closed it".to_owned())),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(End::Closed(error.to_string())),
            };
            self.take_bytes(buffer.get(..read).unwrap_or_default(), service)?;
            // After a short read, the socket is empty, and new data will raise a new poll event. A close that the poll
            // has already reported raises no further event, so in that case keep reading until the end of the stream.
            if read < buffer.len() && !is_ended {
                return Ok(());
            }
        }
    }

    /// Buffers the bytes that were read, and delivers every complete batch to the inbox.
    fn take_bytes(&mut self, read: &[u8], service: &RaftTransportService) -> Result<(), End> {
        if self.recovery_number < service.network.recovery_number() {
            // The cluster has been recovered since the handshake, and the sender may be a store that was declared lost.
            // Closing the connection forces a new handshake, which admits the sender or rejects it with a reason.
            return Err(End::Closed("it was opened before a recovery".to_owned()));
        }
        match &mut self.cipher {
            None => self.arrived.extend_from_slice(read),
            Some(cipher) => {
                let taken = cipher.receive(read, &mut self.arrived).and_then(|()| {
                    // Respond to a TLS key update. If the socket is full, a later call sends the response.
                    match cipher.send(&mut BytesMut::new(), &mut self.stream) {
                        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
                        _ => Ok(()),
                    }
                });
                taken.map_err(|error| End::Closed(error.to_string()))?;
            }
        }
        let counters = &service.network.counters;
        let refuse = |status| {
            counters.refused_malformed.increment();
            End::Refused(status)
        };
        while let Some(batch) = self.frames.next(&mut self.arrived).map_err(refuse)? {
            counters.received_batches.increment();
            let speaks_for = self.speaker.as_ref().map(|speaker| speaker.store);
            service.accept(batch.msgs, speaks_for, &mut self.from).map_err(End::Refused)?;
        }
        Ok(())
    }

    fn end(self, end: End, service: &RaftTransportService) {
        let logger = &service.network.logger;
        match end {
            End::Closed(why) => {
                debug!(logger, "a raft connection was closed"; "from" => or_unknown(self.from), "why" => why);
            }
            End::Refused(status) => {
                warn!(logger, "rejected a raft message"; "from" => or_unknown(self.from), "why" => status.message());
                service.network.runtime.spawn(close_with_reason(
                    self.stream.into(),
                    self.cipher,
                    status.message().to_owned(),
                ));
            }
        }
    }
}
