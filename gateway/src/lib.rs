//! Redis, HTTP and gRPC servers for programs that do not use a cluster client. A gateway translates each request into
//! calls of `nokv-client`, and runs either as a separate process or inside a node. Gateways are stateless, so a cluster
//! can have any number of gateways, and a gateway can be stopped at any time.
//!
//! ```text
//!   redis-cli, redis-py, … ──▶ redis/ ──────────┐
//!   curl, any program ───────▶ http/ ──▶ kv/ ───┼──▶ Gateway ──▶ nokv-client ──▶ the cluster
//!   gRPC ────────────────────▶ grpc/ ──▶ kv/ ───┘
//! ```
//!
//! The gateway does not implement Redis Cluster, Redis replication, publish/subscribe or eviction.
//!
//! # Invariants
//!
//! 1. An acknowledged write is durable on a quorum of replicas.
//! 2. An unknown outcome is reported as unknown, never as a success or a failure.
//! 3. All durable state is in the cluster. A gateway can lose its caches and cursors without losing data.
//!
//! # Where new code belongs
//!
//! - A new Redis command goes in `redis/commands/`. The command also needs a row in `redis/commands/table.rs`, in
//!   `docs/redis.md` and in `sim/tests/redis_growth/rows.rs`.
//! - An operation that both HTTP and gRPC offer goes in `kv/`. The modules [`http`] and [`grpc`] translate its
//!   requests, responses and errors.
//! - A new HTTP route goes in `http/routes.rs` and in `http/openapi.json`. A test compares the two files.
//! - A new RPC is declared in `proto/proto/nokv_gateway.proto` and implemented in [`grpc`].
//! - Stored formats belong in `nokv-spaces`.
//!
//! The simulator runs the gateway, so new code must follow the rules for determinism in `testing.rs`.

mod accept;
mod bucket_catalog;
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
mod key_set_script;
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

#[doc(hidden)]
pub use bucket_catalog::{BucketInfo, create_bucket, list_buckets};
pub use bulk_load::{BulkLoad, LoadError};
pub use denials::Denial;
pub use expiry::ExpiryTask;
pub use gateway::Gateway;
#[doc(hidden)]
pub use key_set::{KeySet, ScanMode};
#[doc(hidden)]
pub use key_set_script::{Script, ScriptOutcome};
pub use limits::budget::limit_memory;
#[doc(hidden)]
pub use limits::budget::limit_requests;
pub use limits::{LimitOptions, PerSecond};
pub use listen::{ListenError, listen};
