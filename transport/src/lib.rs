//! The network between nodes: raft messages from store to store, over TCP or in memory, behind one small trait.
//!
//! ```text
//!   raft loops ──send(to, message)──► Network                         Inbox ◄── raft_message(message)
//!   (never wait)  flush()               │                               ▲  ◄── unreachable(store)
//!                                       ▼                               │
//!   nodes:   queue (bounded) ► frame ► socket ═════ TCP ═════► RaftTransportService (checked envelopes)
//!            one of each for every store we send to; a driver task dials, watches, pauses, dials again
//!
//!   memory:  link (faults, seeded) ► events by (time, order) ► deliver_one / deliver_due by the simulator
//! ```
//!
//! # Map
//! | file | what it is |
//! | --- | --- |
//! | `address.rs` | the ids of stores, regions and peers |
//! | `address_book.rs` | addresses of stores, changeable at run time |
//! | `doorkeeper.rs` | admission of other nodes: [`Doorkeeper`] (feature `grpc`) |
//! | `rate.rs` | what one who asks may take in a second: [`Rate`] |
//! | `seldom.rs` | rate limit of repeated log lines: [`Seldom`] |
//! | `test_waits.rs` | fixed times that tests shorten |
//! | `buffered.rs` | TCP connections that gather small writes, for both ends of gRPC (feature `connect`) |
//! | `channel.rs` | a channel for gRPC that shows a token, if there is one, and its dialer (feature `connect`) |
//! | `recipient.rs` | the node that a gRPC call is meant for (feature `connect`) |
//! | `connections/` | the limit on accepted connections, for all ports of a process (feature `connect`) |
//! | `tls/` | certificates, and the connections that they protect (feature `connect`) |
//! | `unary.rs` | a channel for unary gRPC calls, directly on HTTP/2 (feature `connect`) |
//! | `unsent.rs` | the limit on what waits in the socket of such a channel, at both ends (feature `connect`) |
//! | `network.rs` | the interface: [`Network`], [`Inbox`], [`Poller`], [`SendRefused`] |
//! | `snapshot.rs` | snapshots: [`SnapshotSource`], [`SnapshotSink`], [`SnapshotReport`] |
//! | `memory.rs` | [`memory::MemoryNetwork`]: stores, partitions, clogs, crashes |
//! | `memory/faults.rs` | its settings: seed, bounds, faults of links |
//! | `memory/snapshot.rs` | snapshots through faulty links |
//! | `memory/link.rs` | one directed link and its random choices |
//! | `memory/send.rs` | an endpoint; the choice of a message's arrival or loss |
//! | `memory/deliver.rs` | the steps, and their results |
//! | `grpc.rs` | the network between nodes (feature `grpc`) |
//! | `grpc/options.rs` | all bounds and times |
//! | `grpc/wire.rs` | the protocol of a connection for raft messages |
//! | `grpc/accept.rs` | such connections distinguished from those for gRPC, on the same port |
//! | `grpc/network.rs` | `grpc::GrpcNetwork`: the links of one node |
//! | `grpc/link.rs` | one link: queue, counters, state, connection |
//! | `grpc/queue.rs` | the bounded queue, and its batches |
//! | `grpc/drive.rs` | the task of a link: dial, watch, pause |
//! | `grpc/backoff.rs` | pauses between attempts |
//! | `grpc/cipher.rs` | what encrypts raft's connections, without a runtime |
//! | `grpc/connect.rs` | setup of a channel and of a server |
//! | `grpc/arrivals.rs` | the receiving end of such connections, where a raft loop polls |
//! | `grpc/hello.rs` | a node's identity beside gRPC requests |
//! | `grpc/speakers.rs` | one process at a time speaks for a store |
//! | `grpc/receive.rs` | the service that receives other nodes' messages |
//! | `grpc/snapshot_send.rs`, `grpc/snapshot_receive.rs` | a snapshot's own connection, both ends |
//! | `grpc/snapshot_transfers.rs` | snapshots that are being received, and outlast a broken connection |
//! | `grpc/counters.rs` | the counters, and their names |
//!
//! # Invariants
//! 1. `send` and `flush` never wait: no dialling, and a socket that takes no more is left to the driver task.
//! 2. What waits for a store is bounded in messages and bytes. A full queue refuses; it does not grow. At most one
//!    frame waits anywhere but in the queue and in the kernel.
//! 3. A store's queue, task and connection are its own: a dead or slow store costs the others nothing.
//! 4. No loss without a trace: a refused message is an error; a lost one is counted, and the inbox is notified that the
//!    store is unreachable, once for each attempt. (A connection that breaks may lose what it was already given.)
//! 5. On one link, messages arrive in the order of sending, but for losses, unless a connection is replaced by another
//!    or the in-memory network was set to reorder. Raft needs none of this.
//! 6. A message is handed to the inbox only if its envelope is whole, names this store as the receiver, and comes on a
//!    connection whose node was admitted by its hello; nodes that send none are not checked.
//! 7. A snapshot has a connection of its own, so that it never delays a heartbeat; its sender gets exactly one result,
//!    at the latest after a deadline; at most a few chunks of it are in memory at either end.
//! 8. The in-memory network under one thread is a function of its seed and the calls made.
//!
//! # Deliberately absent
//! - Acknowledgements, resending, deduplication: raft has them.
//! - TinyKV's `Snapshot` call: its files are not ours; it is refused with a clear text.
//! - Compression: payloads are small or incompressible more often than not, and the CPU is the scarce part.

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

pub use address::{PeerId, RegionId, StoreId};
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
