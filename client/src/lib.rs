//! The Rust client of NoKV, and of any other cluster that serves the TinyKv protocol. It provides raw key access,
//! snapshot reads, change feeds, and transactions across regions with Percolator's two-phase commit. The client follows
//! leader changes and region splits, and retries each operation until its deadline.
//!
//! ```text
//!   Client::{get, batch_get, scan, put, delete, mutate, two_phase_commit, raw_*}    Transaction::{get, put, commit, …}
//!        │ single keys               │ many keys                     │
//!        │                           ▼                               ▼
//!        │                 spread: batches by region ◀── two_phase: prewrite ─▶ commit primary ─▶ secondaries
//!        ▼                           ▼                                 └ on failure: rollback     (background)
//!   attempt: route and send once ──── key is locked ──▶ resolve: check the primary, then commit, roll back or wait
//!        │            ▲
//!        ▼            │ region errors update the cache
//!   router: region cache + store health ──▶ RegionDirectory (queries placement or the stores)
//!        ▼
//!   Rpc (gRPC, or in memory in tests)                TimestampOracle (placement, or `nokv tso`)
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
//! | [`Client::connect_to_cluster`] | a cluster with placement (`nokv serve`), given the address of any node |
//! | [`Client::connect_to`] | addresses of stores, and a timestamp server (`nokv tso`) |
//! | [`Client::connect`] | a topology file, and a timestamp server |
//! | [`blocking::Client`] | programs without async |
//! | [`Client::new`] | a custom transport, region directory or timestamp oracle |
//!
//! # Invariants
//! - Each operation has one deadline. Retries use exponential backoff with jitter and stop at that deadline.
//! - The commit timestamp is above every read of the written keys that preceded their prewrite. Either the client
//!   allocates it after all prewrites have succeeded, or the stores choose or check it during the prewrites.
//! - In two-phase commit, no secondary key is committed before the primary key.
//! - If a request that could commit the transaction may have been executed, the client rolls nothing back until the
//!   primary key (and, for async commit, the secondary keys) has decided the outcome.
//! - Another transaction's lock is committed or rolled back only according to the status of its primary key.
//! - [`Error::Aborted`] and [`Error::Unavailable`] mean that a write has not taken effect and never will. After a lost
//!   response the client tries to determine the outcome, and returns [`Error::Undetermined`] if it cannot.
//! - A serializable transaction commits only at a timestamp at which its reads return the same results.
//! - Time and tasks come from tokio, and jitter from [`Options::seed`], so the simulator can replay a run.
//!
//! # Where new code belongs
//! - A new operation is an `impl Client` block in its own file, in `read` for reads and in `txn` for transactional
//!   writes. Add its synchronous form to [`blocking`].
//! - An operation creates one `Budget` and sends its requests with `Client::call` (one key) or `Client::spread` (many
//!   keys). It does not handle region errors or sleep by itself: routing and backoff belong in `routing`.
//! - A new store request needs a method of [`Rpc`], an implementation in each transport, and a `call!` line in
//!   `routing/call.rs`. Transports do not retry.
//!
//! # Deliberate omissions
//! - Ordinary reads do not push a writer's commit timestamp. They wait for the lock.
//! - Optimistic transactions send heartbeats only during validation. Their locks have a time to live that grows with
//!   the size of the transaction ([`Options::lock_ttl_ms`]).
//! - The client writes no log. It reports retries and conflicts as `tracing` events and in [`Client::stats`].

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
