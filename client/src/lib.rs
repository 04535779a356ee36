//! The client of a NoKV cluster, and of any other that serves TinyKv: raw keys, snapshot reads, and transactions over
//! all regions by Percolator's two-phase commit. It follows leaders and splits, waits under one deadline, and never
//! calls failed what it does not know to have failed.
//!
//! ```text
//!   Client::{get, batch_get, scan, put, delete, mutate, two_phase_commit, raw_*}    Transaction::{get, put, commit, …}
//!        │ single keys               │ many keys                     │
//!        │                           ▼                               ▼
//!        │                 spread: batches by region ◀── two_phase: prewrite ─▶ commit primary ─▶ secondaries
//!        ▼                           ▼                                 └ on failure: rollback     (background)
//!   attempt: route, send once, learn ──── a lock in the way ──▶ resolve: ask its primary, roll forward or back, wait
//!        │            ▲
//!        ▼            │ region errors teach
//!   router: region cache + store health ──▶ RegionDirectory (asks placement, or the stores)
//!        ▼
//!   Rpc (gRPC, or memory in tests)                   TimestampOracle (placement, or `nokv tso`)
//! ```
//!
//! ```no_run
//! # async fn example() -> nokv_client::Result<()> {
//! use nokv_client::{Client, Options};
//!
//! let client = Client::connect_to_cluster(["127.0.0.1:20160".to_owned()], Options::default());
//! let mut transaction = client.begin().await?;
//! let visits = transaction.get("visits").await?.map_or(0, |value| value.len());
//! transaction.put("visits", vec![b'|'; visits + 1])?;
//! transaction.commit().await?;
//! client.drain().await;
//! # Ok(())
//! # }
//! ```
//!
//! | constructor | for |
//! | --- | --- |
//! | [`Client::connect_to_cluster`] | clusters that host placement, as `nokv serve` makes them: any node's address |
//! | [`Client::connect_to`] | addresses of stores, and a timestamp server (`nokv tso`) |
//! | [`Client::connect`] | a topology file, and a timestamp server |
//! | [`blocking::Client`] | programs without async |
//! | [`Client::new`] | your own network, map or clock |
//!
//! # Map
//! - Surface: `client` (state, making one), `options` with `options_builder`, `error` with `refusal` (reasons as
//!   values), `stats`; `get`, `batch_get`, `scan`, `scan_reverse`, `scan_stream`, `scan_keys`, `snapshot`,
//!   `named_snapshot`, `hold_versions`, `raw`, `autocommit`, `delete_range`, `two_phase`, `transaction` with
//!   `transaction_scan`, `run` (again, when others were first), `mutation`, `collect_garbage` (setting the safe point);
//!   `space` with `space_views` and `sweep_spaces` (keys of their own, times to live); `access` (users, for NoKV's own
//!   programs); `blocking`, the same without async.
//! - Interfaces: `rpc` with `grpc` (a call for each request; `tinykv_compat` for stores that know TinyKv only) and
//!   `stream_rpc` (many on a stream: `stream_link` is the queue and the pending requests, `stream_drive` keeps it open,
//!   `stream_call` converts requests and responses; `near_store` is one in the same process); `oracle` with
//!   `network_oracle` (a stream: `tso_stream`) and `http_oracle`, whose callers share requests in `oracle_queue`;
//!   `directory` with `topology` (fixed), `asking` (its stores are asked) and `discover` (from addresses alone).
//! - Placement, where the cluster has it: `placement_link` finds its leader, `placement_directory` and
//!   `placement_oracle` ask that for regions, stores and timestamps.
//! - Routing: `router` over `region_cache` and `store_health`; `attempt` (one try), `call` (common part of all
//!   requests), `spread` (many keys), `budget` (deadline, pauses, unknown outcomes), `pause`
//!   (what a store has just refused), `leader_watch` (a leader that hangs).
//! - Protocol: `prewrite`, `commit`, `own_timestamp` (one phase, asynchronous commit), `rollback`, `resolve` with
//!   `known_outcomes`, `key_error`, `background`.
//! - Pessimistic transactions: `pessimistic`, `lock_keys` (one or many, waiting), `held_locks` (kept alive, released).
//!
//! # Invariants
//! - One deadline for each operation; every retry pauses through [`Options`]-bounded, jittered back-off; nothing
//!   retries for ever.
//! - The commit timestamp is drawn after every prewrite was acknowledged, or chosen by the stores above every snapshot
//!   that they have read. In two phases the primary is committed before any secondary that does not share its request.
//!   Nothing is rolled back once a commit, or the last prewrite that commits, may have been executed, except by asking
//!   the primary and, where it names them, its secondaries.
//! - [`Error::Aborted`] and [`Error::Unavailable`] of a write mean that it has not happened and will not;
//!   [`Error::Undetermined`] is every outcome that cannot be known. A lost response is resolved by the next one where
//!   possible.
//! - A lock is rolled forward or back only as its primary says.
//! - Time and tasks are tokio's, randomness comes from [`Options::seed`]: the simulator replays a run from its seed.
//!
//! # Absent, on purpose
//! - Pushing a writer's commit timestamp. Heartbeats of optimistic transactions: their locks live for a time that grows
//!   with the transaction ([`Options::lock_ttl_ms`]).
//! - Logs of its own: what it does beyond one request and one response is an event of `tracing`, and counted in
//!   [`Client::stats`].

mod access;
mod asking;
mod attempt;
mod autocommit;
mod background;
mod batch_get;
pub mod blocking;
mod budget;
mod call;
mod client;
mod collect_garbage;
mod commit;
mod delete_range;
mod directory;
mod discover;
mod error;
mod get;
mod grpc;
mod held_locks;
mod hold_versions;
mod http_oracle;
mod key_error;
mod known_outcomes;
mod leader_watch;
mod lock_keys;
mod mutation;
mod named_snapshot;
mod near_store;
mod network_oracle;
mod options;
mod options_builder;
mod oracle;
mod oracle_queue;
mod own_timestamp;
mod pause;
mod pessimistic;
mod placement_directory;
mod placement_link;
mod placement_oracle;
mod prewrite;
mod raw;
mod refusal;
mod region_cache;
mod resolve;
mod rollback;
mod router;
mod rpc;
mod run;
mod scan;
mod scan_keys;
mod scan_reverse;
mod scan_stream;
mod snapshot;
mod space;
mod space_views;
mod spread;
mod stats;
mod store_health;
mod stream_call;
mod stream_drive;
mod stream_link;
mod stream_rpc;
mod sweep_spaces;
mod tinykv_compat;
mod topology;
mod transaction;
mod transaction_scan;
mod tso_stream;
mod two_phase;

#[doc(hidden)]
pub use access::Following;
pub use asking::AskingDirectory;
pub use client::Client;
pub use collect_garbage::GarbageReport;
pub use directory::{DirectoryError, Located, RegionDirectory, StaticDirectory};
pub use discover::DiscoveringDirectory;
pub use error::{AbortReason, Error, InvalidInput, Result};
pub use get::Versioned;
pub use grpc::{GrpcOptions, GrpcRpc};
pub use http_oracle::HttpOracle;
pub use mutation::{Mutation, Write};
pub use named_snapshot::NamedSnapshot;
pub use near_store::NearStore;
pub use network_oracle::NetworkOracle;
pub use nokv_percolator::{ShownKey, Timestamp};
pub use nokv_spaces::is_reserved;
pub use nokv_topology::{NotText, saved_text};
pub use nokv_transport::tls::{BadToken, CertFiles, Tls, TlsError, Token};
pub use nokv_transport::unary::ConnectionTimes;
pub use options::{Options, ReadFrom, Transport};
pub use options_builder::OptionsBuilder;
pub use oracle::{OracleError, TimestampOracle};
pub use placement_directory::PlacementDirectory;
pub use placement_link::{PlacementLeader, PlacementLink};
pub use placement_oracle::PlacementOracle;
pub use refusal::Refusal;
pub use rpc::{Reply, Rpc, RpcError};
pub use run::TransactionError;
pub use scan::{Pair, ScanRange};
pub use scan_stream::ScanStream;
pub use snapshot::Snapshot;
pub use space::{Space, WithTtl};
pub use space_views::{SpaceRange, SpaceSnapshot, SpaceTransaction};
pub use stats::Stats;
pub use stream_rpc::{StreamOptions, StreamRpc};
pub use topology::Topology;
pub use transaction::Transaction;

/// The programs in the README and in the manual must compile.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../../docs/clients.md")]
struct Manual;
