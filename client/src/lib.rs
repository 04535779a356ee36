//! The Rust client of NoKV, a distributed, transactional key-value database. The client finds the nodes, follows leader
//! changes and region splits, and retries each operation until its deadline. For this example, start a node with
//! `nokv serve --workdir data`.
//!
//! ```no_run
//! use nokv_client::{Client, Result};
//!
//! #[tokio::main]
//! async fn main() -> Result<()> {
//!     let client = Client::open(["127.0.0.1:20160"]);
//!     client.set("waiting/1", "paint the fence").await?;
//!
//!     // Commits both writes or neither, and runs again after a write conflict.
//!     client.update(async |txn| {
//!         let Some(job) = txn.get("waiting/1").await? else { return Ok(()) };
//!         txn.delete("waiting/1")?;
//!         txn.set("running/1", job)
//!     }).await?;
//!
//!     for (key, value) in client.scan_forward("running/".."running0", 10).await? {
//!         println!("{} = {}", key.escape_ascii(), value.escape_ascii());
//!     }
//!     client.drain().await;
//!     Ok(())
//! }
//! ```
//!
//! | task | see |
//! | --- | --- |
//! | Connect | [`Client::open`]; [`Client::open_with`] for [`Options`] such as the deadline and TLS |
//! | Read and write one key | [`Client::get`], [`Client::set`], [`Client::delete`] |
//! | Run a [`Transaction`] | [`Client::update`]; [`Client::transact`] with your own error type |
//! | Lock contended keys | [`Client::transact_pessimistic`], [`Transaction::get_for_update`] |
//! | Commit a list of [`Mutation`]s | [`Client::mutate_with`] |
//! | Read a range | [`Client::scan_forward`], [`Client::scan_reverse`], [`Client::scan_stream`] |
//! | Read at one timestamp | [`Client::snapshot`] |
//! | Let entries expire | [`Client::space`], [`Space::set_with_ttl`]; [`SpaceTransaction::insert_with_ttl`] (a lock) |
//! | Follow changes | [`Client::changes`] |
//! | Use raw keys | [`Client::raw_get`], [`Client::raw_batch_put`], [`Client::raw_compare_and_swap`] |
//! | Handle a failure | [`Error`] |
//! | Work without async | [`blocking::Client`] |
//!
//! A key or value is a `&str`, a `String`, an array, a slice, a `Vec<u8>` or [`Bytes`]. `set` copies the value; `put`
//! takes an owned value without a copy. A range is `"a".."b"`, any other Rust range, or [`ScanRange::prefix`].
//!
//! Create one [`Client`] for the program, and clone it or keep it in a `static`. Call [`Client::drain`] before the
//! program exits.
//!
//! # Ranges
//!
//! `changes`, `scan_at`, `raw_scan` and the `scan` of a client or transaction take only a [`ScanRange`]; write
//! `("a".."b").into()`. Ranges differ from the ranges of `nokv-embedded` in three cases:
//!
//! - A range without an end also returns the stored records of spaces, which sort after all text keys.
//!   [`ScanRange::without_reserved`] excludes those records.
//! - An empty end, as in `"a"..""`, means no end. In a space, such a range counts as reversed.
//! - A reversed range is empty for the methods named `range`. Other methods fail with [`InvalidInput::EmptyRange`].
//!
//! # Serializable transactions
//!
//! A commit with [`Isolation::Serializable`] repeats the transaction's reads at the commit timestamp, and fails with
//! [`Error::Aborted`] if a result differs. The isolation levels of the other transactions do not matter.
//!
//! - A scan that reaches its limit depends only on the range up to its last row.
//! - Values are compared by a 64-bit keyed hash. A key that is rewritten with the same value causes no conflict, unless
//!   its version was read with [`Transaction::get_committed`].
//! - Each space that is read counts as one key, and each shard that is scanned counts as one range.
//! - In a pessimistic transaction, `get` and `scan` read the snapshot even for locked keys. Read contended keys with
//!   [`Transaction::get_for_update`].
//!
//! # Retries
//!
//! - If a leader has not responded for 200 ms, the client asks the other replicas, and resends the request as soon as
//!   they have elected a new leader.
//! - Repeated retries at one store are limited to 500 a second, plus one for each successful request. Rollbacks,
//!   heartbeats and the last step of a commit are exempt.
//! - A raw write takes effect at most once. After a lost response or a timeout, the write fails with
//!   [`Error::Undetermined`] and is not resent.
//! - A client stays with its first cluster. Addresses of different clusters fail with the code `cluster_mismatch`.
//!
//! # Compatibility
//!
//! The crate has versions such as `0.1.5+0.5.0`, where the part after `+` names the release of NoKV. Released APIs stay
//! compatible, except that the generated messages of `nokv-proto` gain fields. Build those messages with
//! `..Default::default()`, and match them with `..`.
//!
#![doc = include_str!("../COSTS.md")]

// # How the crate works
//
//   Client::{get, batch_get, scan, put, delete, mutate, two_phase_commit, raw_*}    Transaction::{get, put, commit, …}
//        │ single keys               │ many keys                     │
//        │                           ▼                               ▼
//        │                 spread: batches by region ◀── two_phase: prewrite ─▶ commit primary ─▶ secondaries
//        ▼                           ▼                                 └ on failure: rollback     (background)
//   attempt: route and send once ──── key is locked ──▶ resolve: check the primary, then commit, roll back or wait
//        │            ▲
//        ▼            │ region errors update the cache
//   router: region cache + store health ──▶ RegionDirectory (queries placement or the stores)
//        ▼
//   Rpc (gRPC, or in memory in tests)                TimestampOracle (placement, or `nokv tso`)
//
// # Invariants
// - Each operation has one deadline. Retries use exponential backoff with jitter and stop at that deadline.
// - The commit timestamp is above every read of the written keys that preceded their prewrite. Either the client
//   allocates it after all prewrites have succeeded, or the stores choose or check it during the prewrites.
// - In two-phase commit, no secondary key is committed before the primary key.
// - If a request that could commit the transaction may have been executed, the client rolls nothing back until the
//   primary key (and, for async commit, the secondary keys) has decided the outcome.
// - Another transaction's lock is committed or rolled back only according to the status of its primary key.
// - `Error::Aborted` and `Error::Unavailable` mean that a write has not taken effect and never will. After a lost
//   response the client tries to determine the outcome, and returns `Error::Undetermined` if it cannot.
// - A serializable transaction commits only at a timestamp at which its reads return the same results.
// - Time and tasks come from tokio, and jitter from `Options::seed`, so the simulator can replay a run.
//
// # Where new code belongs
// - A new operation is an `impl Client` block in its own file, in `read` for reads and in `txn` for transactional
//   writes. Add its synchronous form to `blocking`.
// - An operation creates one `Budget` and sends its requests with `Client::call` (one key) or `Client::spread` (many
//   keys). It does not handle region errors or sleep by itself: routing and backoff belong in `routing`.
// - A new store request needs a method of `Rpc`, an implementation in each transport, and a `call!` line in
//   `routing/call.rs`. Transports do not retry.
//
// # Deliberate omissions
// - Ordinary reads do not push a writer's commit timestamp. They wait for the lock.
// - Optimistic transactions send heartbeats only during validation. Their locks have a time to live that grows with
//   the size of the transaction (`Options::lock_ttl_ms`).
// - The client writes no log. It reports retries and conflicts as `tracing` events and in `Client::stats`.

mod access;
pub mod blocking;
mod changes;
mod client;
mod conversions;
mod error;
#[doc(hidden)]
pub mod expiry;
mod history_pin;
#[doc(hidden)]
pub mod jobs;
pub mod low_level;
mod options;
mod options_builder;
mod oracle;
mod per_runtime;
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
pub use bytes::Bytes;
pub use changes::Changes;
pub use changes::event::{Change, ChangeEvent};
pub use changes::named::NamedFeed;
pub use changes::position::FeedPosition;
pub use client::Client;
pub use error::{AbortReason, Error, InvalidInput, Result};
#[doc(hidden)]
pub use history_pin::HistoryPin;
#[doc(hidden)]
pub use low_level::*;
pub use nokv_percolator::Timestamp;
pub use nokv_proto::errors::ErrorCode;
pub use nokv_spaces::{ShardBy, ShardFunction, Sharding, ShardingError};
pub use nokv_transport::tls::{BadToken, CertFiles, Tls, TlsError, Token};
pub use options::{Options, ReadFrom, Transport};
pub use options_builder::OptionsBuilder;
#[doc(hidden)]
pub use oracle::confirmations::{Confirmations, MODE_LEASE_MS, Unconfirmed};
pub use read::get::Versioned;
pub use read::named_snapshot::NamedSnapshot;
#[doc(hidden)]
pub use read::read_limit::ReadLimit;
pub use read::scan::{Pair, ScanRange};
pub use read::scan_stream::ScanStream;
pub use read::snapshot::Snapshot;
pub use refusal::Refusal;
#[doc(hidden)]
pub use rpc::MEMBER_HEADER;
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
#[doc = include_str!("../../docs/spaces.md")]
struct SpacesManual;
