//! The network between nodes. This crate carries Raft messages and snapshots from store to store, over TCP in a real
//! cluster and in memory in the simulator. A store sends through the [`Network`] trait and receives through [`Inbox`].
//!
//! The feature `grpc` enables the TCP implementation, `grpc::GrpcNetwork`. The feature `connect` enables the parts that
//! clients use too: gRPC channels, TLS and connection limits. [`memory::MemoryNetwork`] is always available.
//!
//! ```text
//!   raft loops ──send(to, message)──► Network                         Inbox ◄── raft_message(message)
//!   (never block) flush()               │                               ▲  ◄── unreachable(store)
//!                                       ▼                               │
//!   nodes:   queue (bounded) ► frame ► socket ═════ TCP ═════► RaftTransportService (checked envelopes)
//!            one of each per destination store; a driver task connects, monitors, backs off and reconnects
//!
//!   memory:  link (faults, seeded) ► events by (time, order) ► deliver_one / deliver_due by the simulator
//! ```
//!
//! # Invariants
//! 1. `send` and `flush` never block. The driver task opens connections, and finishes writes to a full socket.
//! 2. The queue for each store is bounded in messages and bytes, and rejects messages when it is full. At most one
//!    frame per store is buffered outside the queue and the kernel.
//! 3. Each store has its own queue, task and connection, so a dead or slow store does not delay the others.
//! 4. Message loss is reported. A rejected message returns an error. A dropped message is counted, and the inbox is
//!    notified that the store is unreachable, once per connection attempt. A connection that breaks may also lose
//!    messages that were already written to it.
//! 5. Messages to one store arrive in the order in which they were sent, unless the connection is replaced or the
//!    in-memory network is set to reorder. Raft does not depend on this order.
//! 6. A message is delivered to the inbox only if its envelope is complete, it is addressed to this store, and the
//!    sender was admitted on the basis of its hello (handshake) message. Older nodes that send no hello skip admission.
//! 7. A snapshot uses its own connection, so it never delays a heartbeat. The sender receives exactly one result, at
//!    the latest at a deadline. Each end holds at most a few chunks in memory.
//! 8. On a single thread, the in-memory network is deterministic: the same seed and calls produce the same deliveries.
//!
//! # Where new code belongs
//! - Behaviour that replication relies on belongs in the traits in `network.rs`. Implement it in both networks, and
//!   test it in `tests/networks/contract.rs`, which runs against both.
//! - The format of a Raft connection is defined in `grpc/wire.rs`, and must stay compatible with released nodes. Limits
//!   and timeouts belong in `grpc/options.rs`.
//! - A new simulated fault belongs in [`memory`], and must take its random choices from the seed.
//! - Code that interprets the Raft message inside an envelope belongs in the raftstore crate.
//!
//! # Not provided
//! - Acknowledgements, retransmission and deduplication, because Raft provides them.
//! - TinyKV's `Snapshot` call, because its file format differs. The call is rejected with an explanation.
//! - Compression, because most payloads are small or incompressible, and CPU time is the scarcer resource.

mod address;
mod address_book;
#[cfg(feature = "connect")]
pub mod buffered;
#[cfg(feature = "connect")]
mod channel;
#[cfg(feature = "connect")]
#[doc(hidden)]
pub mod connections;
#[cfg(feature = "grpc")]
mod doorkeeper;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod memory;
mod network;
mod rate;
#[cfg(feature = "connect")]
mod recipient;
mod seldom;
mod snapshot;
#[doc(hidden)]
pub mod test_waits;
#[cfg(feature = "connect")]
pub mod tls;
#[cfg(feature = "connect")]
pub mod unary;
#[cfg(feature = "connect")]
mod unsent;

pub use address::{Logged, PLACEMENT_REGION, PeerId, RegionId, StoreId};
pub use address_book::{AddressBook, BadAddress};
#[cfg(feature = "connect")]
pub use channel::{Carrier, Channel, Dialer, Patience};
#[cfg(feature = "grpc")]
pub use doorkeeper::Doorkeeper;
pub use network::{Inbox, Network, Poller, SendRefused};
pub use rate::Rate;
#[cfg(feature = "connect")]
pub use recipient::Recipient;
pub use seldom::Seldom;
pub use snapshot::{OutgoingSnapshot, SnapshotReport, SnapshotSink, SnapshotSource};

/// In the trailers of a stream of requests that a store has ended: those without a response were not executed.
#[doc(hidden)]
pub const DRAINED_TRAILER: &str = "nokv-drained";
