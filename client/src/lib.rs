//! The client of a NoKV cluster, and of any other that serves TinyKv: raw keys, snapshot reads, and transactions over
//! all regions by Percolator's two-phase commit. It follows leaders and splits, waits under one deadline, and never
//! reports a write as failed unless it is known to have failed.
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
//! | module | what |
//! | --- | --- |
//! | `client`, `options`, `options_builder` | the client, its constructors and its settings |
//! | `error`, `refusal`, `stats` | errors; refusals that a program can act on; counters |
//! | `read/`, `txn/`, `raw`, `space/` | reads at a timestamp; transactions; raw keys; spaces, shards, times to live |
//! | `expiry/` | finds expired entries by what has changed |
//! | `changes/` | the change feed |
//! | `history_pin` | clients that stay in one history of the cluster, for callers that cache ids |
//! | `routing/` | finds regions and leaders, retries under a deadline |
//! | `rpc/`, `oracle/`, `placement/` | connections to stores, to the timestamp oracle and to placement |
//! | `access`, `standby` | users, roles and tokens, and steps of replication, for NoKV's own programs |
//! | `jobs/` | retries, walks over regions and owners of long operations, also for NoKV's own programs |
//! | `blocking/` | the same API without async |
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
//! - A serializable transaction commits only at a timestamp at which its reads have the same results.
//! - A lock is rolled forward or back only as its primary says.
//! - Time and tasks are tokio's, randomness comes from [`Options::seed`]: the simulator replays a run from its seed.
//!
//! # Absent, on purpose
//! - Pushing a writer's commit timestamp. Heartbeats of optimistic transactions, except during validation: their locks
//!   live for a time that grows with the transaction ([`Options::lock_ttl_ms`]).
//! - Logs of its own: what it does beyond one request and one response is an event of `tracing`, and counted in
//!   [`Client::stats`].

mod access;
pub mod blocking;
mod changes;
mod client;
mod error;
#[doc(hidden)]
pub mod expiry;
mod history_pin;
#[doc(hidden)]
pub mod jobs;
mod options;
mod options_builder;
mod oracle;
mod placement;
mod raw;
mod read;
mod refusal;
mod routing;
mod rpc;
mod space;
mod standby;
mod stats;
mod txn;

#[doc(hidden)]
pub use access::Following;
pub use changes::Changes;
pub use changes::event::{Change, ChangeEvent};
pub use changes::named::NamedFeed;
pub use changes::position::FeedPosition;
pub use client::Client;
pub use error::{AbortReason, Error, InvalidInput, Result};
#[doc(hidden)]
pub use history_pin::HistoryPin;
pub use nokv_percolator::{ShownKey, Timestamp};
pub use nokv_proto::errors::ErrorCode;
pub use nokv_proto::version::{Feature, Version};
pub use nokv_spaces::{ShardBy, ShardFunction, Sharding, ShardingError, is_reserved};
pub use nokv_topology::{NotText, saved_text};
pub use nokv_transport::tls::{BadToken, CertFiles, Tls, TlsError, Token};
pub use nokv_transport::unary::ConnectionTimes;
pub use options::{Options, ReadFrom, Transport};
pub use options_builder::OptionsBuilder;
pub use oracle::confirmations::ConfirmationSource;
#[doc(hidden)]
pub use oracle::confirmations::{Confirmations, MODE_LEASE_MS, Unconfirmed};
pub use oracle::http::HttpOracle;
pub use oracle::network::NetworkOracle;
pub use oracle::{OracleError, TimestampOracle};
pub use placement::directory::PlacementDirectory;
pub use placement::link::{ClusterChoice, Listed, PlacementLeader, PlacementLink, names_a_port};
pub use placement::oracle::PlacementOracle;
pub use read::get::Versioned;
pub use read::named_snapshot::NamedSnapshot;
#[doc(hidden)]
pub use read::read_limit::ReadLimit;
pub use read::scan::{Pair, ScanRange};
pub use read::scan_stream::ScanStream;
pub use read::snapshot::Snapshot;
pub use refusal::Refusal;
pub use routing::asking::AskingDirectory;
pub use routing::directory::{DirectoryError, Located, RegionDirectory, StaticDirectory};
pub use routing::discover::DiscoveringDirectory;
pub use routing::topology::Topology;
#[doc(hidden)]
pub use rpc::MEMBER_HEADER;
pub use rpc::grpc::{GrpcOptions, GrpcRpc};
pub use rpc::near_store::NearStore;
pub use rpc::stream_rpc::{StreamOptions, StreamRpc};
pub use rpc::{FeedStream, FollowRequests, FollowStream, Reply, Rpc, RpcError};
pub use space::locate::{KeyLocation, Replica};
pub use space::views::{SpaceRange, SpaceSnapshot, SpaceTransaction};
pub use space::{Space, WithTtl};
pub use stats::Stats;
pub use txn::collect_garbage::GarbageReport;
pub use txn::isolation::{Isolation, UnknownIsolation};
#[doc(hidden)]
pub use txn::mutate::MUTATE_SOURCE;
pub use txn::mutation::{Mutation, Write};
#[doc(hidden)]
pub use txn::run::ConflictRetry;
pub use txn::run::TransactionError;
pub use txn::transaction::Transaction;
#[doc(hidden)]
pub use txn::validate::failpoints;

/// The programs in the manual must compile.
#[cfg(doctest)]
#[doc = include_str!("../../docs/clients.md")]
struct Manual;

#[cfg(doctest)]
#[doc = include_str!("../../docs/changes.md")]
struct ChangeFeedManual;

#[cfg(doctest)]
#[doc = include_str!("../../docs/sharding.md")]
struct ShardingManual;
