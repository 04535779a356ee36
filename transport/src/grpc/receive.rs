//! Validates each message from another store and delivers it to this store's inbox. The sender of an invalid message
//! receives the reason, so that it can log the error and back off.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use nokv_proto::nokvpb::raft_transport_server::{RaftTransport, RaftTransportServer};
use nokv_proto::nokvpb::{Hello, SnapshotChunk};
use nokv_proto::raft_serverpb::{Done, RaftMessage};
use slog::{debug, warn};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::arrivals::{Accepted, Arrival, ArrivalSender};
use super::cipher::Cipher;
use super::connect::whole_story;
use super::hello::heard;
use super::network::GrpcNetwork;
use super::or_unknown;
use super::speakers::Speaker;
use super::wire::{read_hello, refuse, welcome};
use crate::tls::{Peer, Stream as Connection, TlsMode};
use crate::{Inbox, StoreId};

/// The service `nokvpb.RaftTransport`, and the node-to-node part of `tinykvpb.TinyKv`. Clones share their state.
#[derive(Clone, Debug)]
pub struct RaftTransportService {
    pub(super) network: Arc<GrpcNetwork>,
    pub(super) inbox: Arc<dyn Inbox>,
    pub(super) arrivals: ArrivalSender,
}

impl RaftTransportService {
    /// Wraps the service, with its message size limit, for use in a `tonic` server.
    #[must_use]
    pub fn into_server(self) -> RaftTransportServer<RaftTransportService> {
        let frame_bytes_max = self.network.options.frame_bytes_max();
        RaftTransportServer::new(self).max_decoding_message_size(frame_bytes_max)
    }

    /// Whether TLS is configured on this node.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        self.network.tls().is_some()
    }

    /// Serves TinyKv's `Raft` stream, which carries one message per frame. Returns when the sender closes the stream or
    /// the node stops.
    ///
    /// # Errors
    /// If a message is incomplete or addressed to another store. The rest of the stream is not read.
    pub async fn accept_raft_stream<S>(&self, mut stream: S) -> Result<Done, Status>
    where
        S: Stream<Item = Result<RaftMessage, Status>> + Unpin,
    {
        if self.network.tls().is_some_and(|tls| tls.mode() == TlsMode::Require) {
            // This stream does not prove that its sender is a node. NoKV nodes use dedicated connections instead.
            return Err(Status::permission_denied("this call does not accept raft messages with --tls require"));
        }
        let mut stopping = self.network.stopping.subscribe();
        let mut from = None;
        self.network.counters.streams_accepted.increment();
        loop {
            let item = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return Ok(Done {}),
                item = stream.next() => item,
            };
            let message = match item {
                None => return Ok(Done {}),
                Some(Ok(message)) => message,
                Some(Err(status)) => return Err(self.ended(from, status)),
            };
            self.network.counters.received_batches.increment();
            if let Err(status) = self.accept([message], None, &mut from) {
                warn!(self.network.logger, "rejected a raft message"; "from" => or_unknown(from),
                      "why" => status.message());
                return Err(status);
            }
        }
    }

    /// Error for TinyKv's `Snapshot` stream, which is not supported.
    #[must_use]
    pub fn refuse_snapshot_stream(&self) -> Status {
        self.network.counters.snapshots_refused.increment();
        Status::unimplemented("this call does not accept raft snapshots: TinyKV's snapshot format is not supported")
    }

    /// Performs the handshake of an incoming Raft connection, and passes the connection to the poller if the doorkeeper
    /// admits the node.
    pub(super) async fn receive_from(self, mut stream: Connection) {
        let GrpcNetwork { options, counters, logger, .. } = self.network.as_ref();
        if let Some(user) = stream.peer().filter(|peer| !peer.may_act_as_node()) {
            warn!(logger, "rejected a raft connection: its certificate is not a node certificate";
                  "from" => or_unknown(stream.tcp().peer_addr().ok()), "name" => user.common_name());
            return refuse(
                stream,
                "the certificate is not a node certificate; create one with `nokv cert create-node`",
            )
            .await;
        }
        let heard = timeout(options.connect_timeout, read_hello(&mut stream, options)).await;
        let heard = heard.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let recovery_number = heard.iter().flatten().next().map_or(0, |hello| hello.recovery_number);
        let speaker = match heard {
            Ok(None) => None,
            Ok(Some(hello)) => match self.admit_node(hello, stream.tcp().peer_addr().ok()).await {
                Ok(speaker) => Some(speaker),
                Err(why) => return refuse(stream, &why).await,
            },
            Err(error) => return debug!(logger, "the handshake of a raft connection failed"; "why" => %error),
        };
        let welcomed = welcome(&mut stream).await;
        let peer = stream.peer().cloned();
        let (stream, connection) = stream.into_parts();
        match welcomed.and_then(|()| stream.into_std()) {
            Ok(stream) => {
                counters.streams_accepted.increment();
                let ended = peer.as_ref().map(|peer| peer.ended());
                let accepted = Accepted { stream, cipher: connection.map(Cipher::new), speaker, peer, recovery_number };
                self.arrivals.notify(Arrival::Accepted(Box::new(accepted)));
                if let Some(ended) = ended
                    && ended.await.is_some()
                {
                    self.arrivals.notify(Arrival::Ended);
                }
            }
            Err(error) => debug!(logger, "the handshake of a raft connection failed"; "why" => %error),
        }
    }

    /// Checks that the node that sent `hello` may send messages. Otherwise, logs and returns the reason.
    async fn admit_node(&self, hello: Hello, from: Option<SocketAddr>) -> Result<Speaker, String> {
        let (store, process, address) = (StoreId(hello.store_id), hello.process_id, hello.address.clone());
        let mut admitted = self.check_hello(hello).await;
        if admitted.is_ok() {
            let timeout = self.network.options.connect_timeout / 2;
            match self.network.speakers.wait_for(store, process, timeout).await {
                Some(speaker) => return Ok(speaker),
                None => admitted = Err(two_processes(store)),
            }
        }
        let why = admitted.err().unwrap_or_default();
        self.network.counters.refused_strangers.increment();
        if self.network.refusals.is_due(&format!("{store} {address} {why}")) {
            warn!(self.network.logger, "rejected the raft connection of a node";
                  "says_it_is" => format!("store {store}"), "listens_on" => address, "from" => or_unknown(from),
                  "why" => &why);
        }
        Err(why)
    }

    async fn check_hello(&self, hello: Hello) -> Result<(), String> {
        let doorkeeper = self.network.doorkeeper();
        spawn_blocking(move || doorkeeper.admit(&hello)).await.unwrap_or_else(|error| Err(error.to_string()))
    }

    /// Validates the messages and delivers them to the inbox. If `speaks_for` is set, every message must come from that
    /// store. `from` is set to the sender of the first message.
    pub(super) fn accept(
        &self,
        messages: impl IntoIterator<Item = RaftMessage>,
        speaks_for: Option<StoreId>,
        from: &mut Option<StoreId>,
    ) -> Result<(), Status> {
        let counters = &self.network.counters;
        let mut count = 0;
        for message in messages {
            let sender = self.check(&message)?;
            if speaks_for.is_some_and(|store| store != sender) {
                counters.refused_malformed.increment();
                return Err(Status::failed_precondition(format!(
                    "a raft message on this connection has a different sender: store {sender}"
                )));
            }
            if from.is_none() {
                *from = Some(sender);
                debug!(self.network.logger, "receiving raft messages from a store"; "from" => sender.0);
                self.network.store_is_up(sender);
            }
            self.inbox.raft_message(message);
            count += 1;
        }
        counters.received_messages.add(count);
        Ok(())
    }

    /// Checks that the envelope is complete and addressed to this store, and returns the sender's store. The region's
    /// peer validates the Raft message inside.
    pub(super) fn check(&self, message: &RaftMessage) -> Result<StoreId, Status> {
        let counters = &self.network.counters;
        let (Some(from), Some(to)) = (&message.from_peer, &message.to_peer) else {
            counters.refused_malformed.increment();
            return Err(Status::invalid_argument("a raft message requires from_peer and to_peer"));
        };
        if message.region_id == 0 {
            counters.refused_malformed.increment();
            return Err(Status::invalid_argument("a raft message requires a region_id"));
        }
        let this = self.network.store;
        if to.store_id != this.0 {
            counters.refused_other_store.increment();
            let text = format!("this is store {this}, but a raft message is for store {}", to.store_id);
            return Err(Status::failed_precondition(text));
        }
        Ok(StoreId(from.store_id))
    }

    fn ended(&self, from: Option<StoreId>, status: Status) -> Status {
        match status.code() {
            tonic::Code::OutOfRange | tonic::Code::Internal | tonic::Code::ResourceExhausted => {
                self.network.counters.refused_malformed.increment();
                warn!(self.network.logger, "rejected a raft message"; "from" => or_unknown(from),
                      "why" => status.message());
            }
            // The connection was lost. The sender logs and counts the failure.
            _ => debug!(self.network.logger, "a raft stream ended"; "from" => or_unknown(from),
                        "why" => whole_story(&status)),
        }
        status
    }
}

#[tonic::async_trait]
impl RaftTransport for RaftTransportService {
    async fn image(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Done>, Status> {
        Peer::check_node(request.extensions())?;
        if let Some(hello) = heard(&request)? {
            self.check_hello(hello).await.map_err(Status::failed_precondition)?;
        }
        self.receive_snapshot(request.into_inner()).await
    }
}

fn two_processes(store: StoreId) -> String {
    format!(
        "another process is already connected as store {store}: one of the two directories is a copy; stop the node \
         with the copy, move the copy aside, and start that node with an empty directory"
    )
}
