//! The receiving end of all connections for raft messages. A raft loop's thread polls here: a message wakes it and is
//! read by it, where another thread would have to be woken in between.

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
use super::wire::{Frames, say_goodbye};
use crate::tls::Peer;
use crate::{Inbox, Poller, StoreId};

/// Size of a read.
const READ_BYTES: usize = 64 << 10;
/// Maximum number of connections that are read after one poll; further ones are after the next.
const EVENTS_MAX: usize = 256;
/// Token of the waker. Connections count from one.
const WAKER: Token = Token(0);

/// Poller of all connections for raft messages. Dropping it closes them.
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

/// News for the poller.
#[derive(Debug)]
pub(super) enum Arrival {
    Accepted(Box<Accepted>),
    /// Certificates of connections are not valid any more.
    Ended,
}

/// An admitted connection.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) stream: std::net::TcpStream,
    /// What encrypts it, if anything does.
    pub(super) cipher: Option<Cipher>,
    /// The store that it speaks for; `None` for a node that sends no hello, which is not checked.
    pub(super) speaker: Option<Speaker>,
    /// Who is at the other end, if this node knows TLS.
    pub(super) peer: Option<Arc<Peer>>,
    /// The recovery number in its hello.
    pub(super) recovery_number: u64,
}

/// A connection, and the part of a frame that has arrived.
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

/// Queue of accepted connections.
#[derive(Clone, Debug)]
pub(super) struct Door {
    accepted: Sender<Arrival>,
    waker: Arc<Waker>,
}

impl Door {
    /// Passes a connection on, to be read from now on; without a reader it is closed. Or has those end that have to.
    pub(super) fn bring(&self, arrival: Arrival) {
        if self.accepted.send(arrival).is_ok() {
            // The poller checks for it whenever it is woken.
            let _ = self.waker.wake();
        }
    }
}

impl Arrivals {
    /// Creates the poller, which hands messages to `inbox`, and the service that brings connections to it.
    pub(super) fn open(network: Arc<GrpcNetwork>, inbox: Arc<dyn Inbox>) -> io::Result<(RaftTransportService, Self)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        let (sender, accepted) = channel();
        let service = RaftTransportService { network, inbox, door: Door { accepted: sender, waker: waker.clone() } };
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
                    // What came with the end of the handshake is not in the socket any more: no event is raised for it.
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
    /// Closes the connections whose certificates are not valid any more: their nodes come again with others.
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
        // An error is an interruption: the caller comes back.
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
        // The eventfd would have to be full of wake-ups for this to fail.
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
    /// The other end closed it, or it was lost.
    Closed(String),
    /// It sent a message that is refused.
    Refused(Status),
}

impl Connection {
    /// Reads all that has arrived, its end as well if it `is_ended`. It is not much: raft bounds what it sends
    /// unanswered.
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
            // No more is there, and what comes raises a new event; but an end that was signalled already does not.
            if read < buffer.len() && !is_ended {
                return Ok(());
            }
        }
    }

    /// Takes in what was read, and hands over the batches that are whole.
    fn take_bytes(&mut self, read: &[u8], service: &RaftTransportService) -> Result<(), End> {
        if self.recovery_number < service.network.recovery_number() {
            // The sender connects again, and is admitted or told why not.
            return Err(End::Closed("it was opened before a recovery".to_owned()));
        }
        match &mut self.cipher {
            None => self.arrived.extend_from_slice(read),
            Some(cipher) => {
                let taken = cipher.receive(read, &mut self.arrived).and_then(|()| {
                    // A change of keys is answered; if the socket is full, with the next one.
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
                service.network.runtime.spawn(say_goodbye(
                    self.stream.into(),
                    self.cipher,
                    status.message().to_owned(),
                ));
            }
        }
    }
}
