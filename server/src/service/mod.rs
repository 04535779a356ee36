//! The gRPC side of a node: `tinykvpb.TinyKv`, `tikvpb.Tikv` with its streams of batches, `nokvpb.Admin`, the raft
//! streams of other nodes, health and reflection. It checks what a request must carry, turns protobuf into commands and
//! replies into protobuf, and knows no rule of either core.
//!
//! ```text
//!   request ──► context.rs ──► txn_read / txn_write / raw ──► executor
//!                                       │
//!   response ◄── answer.rs: a region error OR an answer, never both ◄── key_error.rs, region_error.rs
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `tinykv.rs` | TinyKV's service: one line a call |
//! | `tinykv_compat.rs` | its own messages, turned into kvproto's and back |
//! | `tikv.rs` | TiKV's service |
//! | `tikv_calls.rs` | the table of its calls: what serves each, which are refused |
//! | `tikv_dispatch.rs`, `tikv_refusal.rs` | one request of a batch; how it is refused |
//! | `tikv_stream.rs` | a stream of batches: many requests side by side, answers as they become ready |
//! | `near_store.rs` | the same requests from clients in this process |
//! | `split_region.rs`, `read_index.rs` | its calls about regions |
//! | `go_client.rs`, `go_placement.rs` | what NoKV's client in Go asks of stores, and of placement |
//! | `go_words.rs` | its messages, turned into kvproto's and back |
//! | `node_calls.rs`, `permissions/` | which calls only nodes make; who may call what, and with which keys |
//! | `serve_each.rs` | serving connections that may each have to end |
//! | `admin.rs` | our own service: what is asked of regions, and done to them |
//! | `context.rs` | what every request must carry; limits of keys |
//! | `cluster_check.rs` | requests that are meant for another cluster |
//! | `txn_read.rs`, `txn_write.rs`, `txn_lock.rs`, `raw.rs`, `raw_range.rs`, `gc.rs`, `delete_range.rs` | the calls |
//! | `raw_api.rs` | where raw keys are kept, by the API's version |
//! | `key_error.rs`, `region_error.rs` | errors in the wire's words |
//! | `answer.rs` | what all responses have in common |
//! | `calls.rs` | counters and latencies of each call |
//! | `router.rs` | which service a request goes to |
//! | `server.rs` | everything put together, with its limits |
//!
//! Invariants: a gRPC status other than OK means that the request itself is wrong or too large, or that this node is
//! going down; everything that the cluster's state decides stands in the response. In a batch each request has its own
//! answer under its own id, whatever becomes of the others.
//!
//! Deliberately absent: pushed-down computation (`Coprocessor` is answered `Unimplemented`), TinyKV's snapshots, and
//! those of TiKV's calls that the cores have no command for.

mod admin;
mod answer;
mod calls;
mod cluster_check;
mod context;
mod delete_range;
mod gc;
mod go_client;
mod go_placement;
mod go_words;
mod key_error;
mod near_store;
mod node_calls;
mod permissions;
mod raw;
mod raw_api;
mod raw_range;
mod read_index;
mod region_error;
mod router;
mod serve_each;
mod server;
mod split_region;
mod tikv;
mod tikv_calls;
mod tikv_dispatch;
mod tikv_refusal;
mod tikv_stream;
#[cfg(test)]
mod tikv_stream_tests;
mod tinykv;
mod tinykv_compat;
mod txn_lock;
mod txn_read;
mod txn_write;

pub use self::admin::AdminService;
pub use self::calls::Calls;
pub use self::near_store::ThisStore;
pub use self::server::{GrpcServer, MESSAGE_BYTES_MAX, SERVICE_NAMES};
pub use self::tikv::{Answers, TikvService};
pub use self::tinykv::TinyKvService;
pub(crate) use key_error::{wait_from_wire, wait_to_wire};
pub(crate) use permissions::{Asker, Place};
