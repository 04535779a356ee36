//! The gateway: a cluster for programs that have no client of it. It is a client of the cluster itself and keeps
//! nothing of its own, so run as many as you like, and stop any at any time.
//!
//! ```text
//!   redis-cli, redis-py, … ──▶ redis/ ──────────┐
//!   curl, any program ───────▶ http/ ──▶ kv/ ───┼──▶ Gateway ──▶ nokv-client ──▶ the cluster
//!   gRPC ────────────────────▶ grpc/ ──▶ kv/ ───┘
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `gateway.rs` | what all protocols share: the client, the log, the limits |
//! | `callers.rs` | what is kept for each of those who show a token |
//! | `contention.rs` | serializable transactions, which take locks when they keep losing |
//! | `denials.rs` | requests that the gateway denies by itself, for an audit log |
//! | `entrance.rs` | who connects: TLS, and what is known of them |
//! | `limits/` | rate limits, and the deadline and memory of each request |
//! | `listen.rs` | addresses to listen on: loopback only, unless it is asked for |
//! | `accept.rs` | the accept loop of all protocols: connection limit, handshake, graceful shutdown |
//! | `readiness.rs` | whether the gateway can read |
//! | `metrics.rs` | what is counted of connections and requests |
//! | `expiry.rs` | deletes expired entries, under one lease for the cluster |
//! | `waits.rs` | how long caches are trusted, and the waits that outlast them |
//! | `threads.rs`, `testing.rs` | threads for scripts; entry points and failpoints for the simulator |
//! | `records/` | reads the files that users load: NDJSON, JSON arrays, CSV and exports |
//! | `bulk_load.rs` | writes such records to a cluster, for `nokv load` |
//! | `key_set.rs` | plain keys, a space or a bucket, for `nokv export`, `count` and `delete` |
//! | `redis/` | the Redis protocol |
//! | `http/` | HTTP |
//! | `grpc/` | the gRPC services of `nokv.gateway.v1` |
//! | `kv/` | what HTTP and gRPC have in common: conditions, small transactions, ranges, repetitions |
//!
//! # Invariants
//! 1. What was answered is on the disks of a quorum; an unknown outcome is never called a success or a failure.
//! 2. No state but caches, and cursors that may be lost.
//!
//! # Deliberately absent
//! Redis Cluster and replication, publish and subscribe, eviction: what is written stays.

mod accept;
mod bulk_load;
mod callers;
mod contention;
mod denials;
mod entrance;
mod expiry;
mod gateway;
pub mod grpc;
pub mod http;
mod key_set;
mod kv;
mod limits;
mod listen;
mod metrics;
mod readiness;
pub mod records;
pub mod redis;
#[doc(hidden)]
pub mod testing;
mod threads;
mod waits;

pub use bulk_load::{BulkLoad, LoadError, bucket_layout};
pub use denials::Denial;
pub use expiry::ExpiryTask;
pub use gateway::Gateway;
#[doc(hidden)]
pub use key_set::KeySet;
pub use limits::budget::limit_memory;
#[doc(hidden)]
pub use limits::budget::limit_requests;
pub use limits::{LimitOptions, PerSecond};
pub use listen::{ListenError, listen};
