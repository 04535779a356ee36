//! Accepted connections of a node's port. The first byte shows what a connection speaks: raft's own protocol, TLS, or
//! HTTP; behind TLS, the protocol that was agreed does. Those for raft messages are handled here, the others are for
//! the gRPC server.

use std::io;
use std::net::SocketAddr;

use futures_util::StreamExt as _;
use slog::{debug, warn};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

use super::or_unknown;
use super::receive::RaftTransportService;
use super::wire::PREFACE;
use crate::tls::{self, Stream, Tls, TlsMode};

/// Name of this port where connections are counted.
const PORT: &str = "grpc";
/// Accepted connections that the server has not taken yet.
const WAITING_MAX: usize = 64;

/// Separates raft's connections from `incoming`, for `raft`; returns the others. Ends once nobody reads these any more.
/// To be called within a tokio runtime.
pub fn sort(mut incoming: TcpIncoming, raft: RaftTransportService) -> ReceiverStream<io::Result<Stream>> {
    let (others, waiting) = channel(WAITING_MAX);
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = incoming.next() => accepted,
                () = others.closed() => return,
            };
            match accepted {
                Some(Ok(stream)) => drop(tokio::spawn(raft.clone().take_or_pass_on(stream, others.clone()))),
                Some(Err(error)) => drop(others.send(Err(error)).await),
                None => return,
            }
        }
    });
    ReceiverStream::new(waiting)
}

impl RaftTransportService {
    async fn take_or_pass_on(self, stream: TcpStream, others: Sender<io::Result<Stream>>) {
        let mut first = [0];
        let speaks_at_once = self.network.tls().is_some_and(|tls| tls.mode() == TlsMode::Require);
        let peeked = tokio::select! {
            peeked = stream.peek(&mut first) => peeked,
            () = others.closed() => return,
            () = sleep(tls::HANDSHAKE_MAX), if speaks_at_once => return,
        };
        match peeked {
            Ok(1..) => {}
            // What was closed before it said anything is the server's, too: it counts as accepted there.
            Ok(_) => return drop(others.send(Ok(Stream::plain(stream))).await),
            Err(error) => return debug!(self.network.logger, "lost an incoming connection"; "why" => %error),
        }
        let from = stream.peer_addr().ok();
        let stream = match self.network.tls() {
            None => Stream::plain(stream),
            Some(tls) => match tls.receive(stream, PORT).await {
                Ok(stream) => stream,
                Err(error) if tls::is_lost(&error) => {
                    return debug!(self.network.logger, "lost an incoming connection"; "why" => %error);
                }
                Err(error) => return self.turned_away(from, &error.to_string()),
            },
        };
        let is_raft = if stream.is_encrypted() { Tls::is_raft(&stream) } else { first.first() == PREFACE.first() };
        if is_raft {
            drop(others);
            return self.receive_from(stream).await;
        }
        // Nobody waits for it any more.
        let _ = others.send(Ok(stream)).await;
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
