//! The network between nodes (feature `grpc`). Raft messages use dedicated TCP connections and snapshots use gRPC, both
//! on the gRPC port.
//!
//! A *link* is the outgoing queue and connection to one store. `network` owns the links, `drive` keeps each link
//! connected, and `receive` and `arrivals` handle incoming connections.

mod accept;
mod arrivals;
mod backoff;
mod cipher;
mod connect;
mod counters;
mod drive;
mod hello;
mod link;
mod network;
mod options;
mod outages;
mod queue;
mod receive;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_transfers;
mod speakers;
mod wire;

#[doc(hidden)]
pub use accept::refuse_raft;
pub use accept::sort;
pub use arrivals::Arrivals;
pub use connect::server;
pub use counters::Sample;
pub use hello::{heard, say_hello};
pub use link::LinkState;
pub use network::{GrpcNetwork, LinkStatus};
pub use options::GrpcOptions;
pub use receive::RaftTransportService;

/// A peer's address or store id, for the log.
fn or_unknown(peer: Option<impl std::fmt::Display>) -> String {
    peer.map_or_else(|| "unknown".to_owned(), |peer| peer.to_string())
}
