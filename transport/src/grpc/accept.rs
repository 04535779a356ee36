//! Accepted connections of a node's port. The first byte shows what a connection speaks: raft's own protocol, TLS, or
//! HTTP; behind TLS, the protocol that was agreed does. Those for raft messages are handled here, the others are for
//! the gRPC server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use slog::{debug, warn};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

use super::or_unknown;
use super::receive::RaftTransportService;
use super::wire::{PREFACE, refuse};
use crate::connections::{ACCEPT_PAUSE, Gate, Slot};
use crate::tls::{self, Stream, Tls, TlsMode};
use crate::unsent::limit_unsent;

/// Name of this port where connections are counted.
const PORT: &str = "grpc";
/// Accepted connections that the server has not taken yet.
const WAITING_MAX: usize = 64;
/// Refused connections that are heard all the same, in case they are raft's, and for how long.
const SPARE_MAX: usize = 16;
const SPARE_TIME_MAX: Duration = Duration::from_secs(2);

/// Separates raft's connections from `incoming`, for `raft`; returns the others. Ends once nobody reads these any more.
/// To be called within a tokio runtime.
pub fn sort(mut incoming: TcpIncoming, raft: RaftTransportService) -> ReceiverStream<io::Result<Stream>> {
    let (others, waiting) = channel(WAITING_MAX);
    let (gate, spare) = (Gate::new(PORT), Arc::new(Semaphore::new(SPARE_MAX)));
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = incoming.next() => accepted,
                () = others.closed() => return,
            };
            let socket = match accepted {
                Some(Ok(socket)) => socket,
                Some(Err(error)) => {
                    debug!(raft.network.logger, "failed to accept a connection"; "why" => %error);
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
                None => return,
            };
            // A socket that was reset already has no address.
            let Ok(from) = socket.peer_addr() else { continue };
            if let Some(slot) = gate.admit(from.ip()).await {
                tokio::spawn(raft.clone().take_or_pass_on(socket, slot, others.clone()));
            } else if let Ok(permit) = spare.clone().try_acquire_owned() {
                tokio::spawn(raft.clone().take_if_raft(socket, permit));
            }
        }
    });
    ReceiverStream::new(waiting)
}

/// Refuses a connection for raft messages with `why`, and returns any other.
///
/// # Errors
/// `ConnectionAborted` if it was refused.
pub async fn refuse_raft(stream: Stream, why: &str) -> io::Result<Stream> {
    if !is_raft(&stream).await {
        return Ok(stream);
    }
    refuse(stream, why).await;
    Err(io::ErrorKind::ConnectionAborted.into())
}

/// Without TLS, it waits for the first byte.
async fn is_raft(stream: &Stream) -> bool {
    if stream.is_encrypted() {
        return Tls::is_raft(stream);
    }
    let mut first = [0];
    matches!(stream.tcp().peek(&mut first).await, Ok(1..)) && first.first() == PREFACE.first()
}

impl RaftTransportService {
    async fn take_or_pass_on(self, socket: TcpStream, slot: Slot, others: Sender<io::Result<Stream>>) {
        let from = socket.peer_addr().ok();
        let established = tokio::select! {
            established = slot.establish(self.begin(socket)) => established,
            () = others.closed() => return,
        };
        let stream = match established {
            Ok(stream) => stream,
            Err(error) if tls::is_lost(&error) => {
                return debug!(self.network.logger, "lost an incoming connection"; "why" => %error);
            }
            Err(error) => return self.turned_away(from, &error.to_string()),
        };
        if is_raft(&stream).await {
            drop(others);
            return self.receive_from(stream).await;
        }
        limit_unsent(stream.tcp());
        // Nobody waits for it any more.
        let _ = others.send(Ok(stream)).await;
    }

    /// Another node may have the address of the client that takes all slots.
    async fn take_if_raft(self, socket: TcpStream, permit: OwnedSemaphorePermit) {
        let Ok(Ok(stream)) = timeout(SPARE_TIME_MAX, self.begin(socket)).await else { return };
        if stream.peer().is_none_or(|peer| peer.may_act_as_node()) && is_raft(&stream).await {
            drop(permit);
            self.receive_from(stream).await;
        }
    }

    /// Waits for the first byte, and for the TLS handshake if there is one.
    async fn begin(&self, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        let speaks_at_once = self.network.tls().is_some_and(|tls| tls.mode() == TlsMode::Require);
        let has_spoken = tokio::select! {
            peeked = socket.peek(&mut first) => matches!(peeked, Ok(1..)),
            () = sleep(tls::HANDSHAKE_MAX), if speaks_at_once => false,
        };
        match self.network.tls() {
            _ if !has_spoken => Err(io::ErrorKind::UnexpectedEof.into()),
            Some(tls) => tls.receive(socket, PORT).await,
            None => Ok(Stream::plain(socket)),
        }
    }

    fn turned_away(&self, from: Option<SocketAddr>, why: &str) {
        self.network.counters.refused_insecure.increment();
        let whose = from.map_or_else(String::new, |from| from.ip().to_string());
        if self.network.refusals.is_due(&format!("{why} {whose}")) {
            warn!(self.network.logger, "TLS handshake failed; closed the incoming connection";
                "from" => or_unknown(from), "why" => why);
        }
    }
}
