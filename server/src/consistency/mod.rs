//! The consistency check between the replicas of a region.
//!
//! ```text
//!   leader:    propose Digest ──► ask each replica for its hash ──► compare ──► propose the result
//!   replicas:  take a view at that entry ──► hash it, rate-limited           store the result, report to placement
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `hash.rs` | hashes one view in steps, and verifies its commit records |
//! | `check.rs` | one check, on the leader |
//! | `compare.rs` | the verdict, by majority |
//! | `schedule.rs` | periodic checks; leader transfer and replacement after a mismatch |
//! | `missing_values.rs` | finds the records that lack their values, and notices their repair |
//! | `service.rs`, `metrics.rs` | `nokvpb.Consistency`; metrics |
//!
//! Invariants: only hashes of the same log entry are compared; a replica that does not respond is never called
//! inconsistent; without a majority, neither leader nor members change.

mod check;
mod compare;
mod hash;
mod metrics;
mod missing_values;
mod schedule;
mod service;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_proto::nokvpb::replica_digest::State;
use nokv_proto::nokvpb::{GetDigestRequest, ReplicaDigest};
use nokv_raftstore::digests::DigestId;
use nokv_raftstore::{Raftstore, RegionId, StoreId};
use parking_lot::Mutex;
use slog::Logger;

pub use self::metrics::CheckMetrics;

/// Number of hashes that are kept for their leaders to fetch.
const HASHES_MAX: usize = 256;

/// Settings of the consistency check.
#[derive(Clone, Copy, Debug)]
pub struct CheckOptions {
    /// Time between two checks of a region; zero disables periodic checks.
    pub interval: Duration,
    /// Bytes that a store hashes per second; 0 = no limit.
    pub bytes_per_s: u64,
    /// Bytes that are hashed without a pause.
    pub step_bytes: u64,
    /// Remove a replica that differs from the majority, so that placement creates a new one.
    pub replaces: bool,
    /// Periodic checks also verify that every commit record has its value.
    pub verifies_values: bool,
}

impl Default for CheckOptions {
    fn default() -> Self {
        let interval = Duration::from_hours(7 * 24);
        Self { interval, bytes_per_s: 16 << 20, step_bytes: 128 << 10, replaces: false, verifies_values: false }
    }
}

/// The other stores of the cluster.
pub trait Replicas: Send + Sync + 'static {
    /// Asks `store` for its hash; `None` if it does not respond.
    fn get_digest(&self, store: StoreId, request: GetDigestRequest) -> BoxFuture<'_, Option<ReplicaDigest>>;
}

/// A store's part in consistency checks, as leader and as replica.
pub struct Checker<E: Engine> {
    raftstore: Raftstore<E>,
    replicas: Arc<dyn Replicas>,
    options: CheckOptions,
    /// Milliseconds since the Unix epoch.
    wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    next_number: AtomicU64,
    hashes: Mutex<VecDeque<(DigestId, ReplicaDigest)>>,
    metrics: CheckMetrics,
    log: Logger,
}

impl<E: Engine> Checker<E> {
    /// A checker of the regions of `raftstore`. `wall_ms` returns the milliseconds since the Unix epoch.
    pub fn new(
        raftstore: Raftstore<E>,
        replicas: Arc<dyn Replicas>,
        options: CheckOptions,
        wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
        log: Logger,
    ) -> Arc<Self> {
        let (next_number, hashes, metrics) = Default::default();
        Arc::new(Self { raftstore, replicas, options, wall_ms, next_number, hashes, metrics, log })
    }

    /// Hashes, checks and repairs until the task is cancelled.
    pub async fn run(self: Arc<Self>) {
        let following = self.keep_following_missing_values();
        futures_util::future::join4(self.keep_hashing(), self.keep_checking(), self.keep_repairing(), following).await;
    }

    /// Its metrics.
    pub fn metrics(&self) -> &CheckMetrics {
        &self.metrics
    }

    /// This store's hash for a `Digest` entry.
    pub fn digest(&self, request: &GetDigestRequest) -> ReplicaDigest {
        let id = DigestId { region: RegionId(request.region_id), term: request.term, number: request.number };
        // In this order, because a hash is stored before its view is released.
        let is_pending = self.raftstore.digests().is_pending(id);
        let hash = self.hashes.lock().iter().find(|(known, _)| *known == id).map(|(_, hash)| hash.clone());
        let state = if is_pending { State::Hashing } else { State::Unknown };
        hash.unwrap_or_else(|| ReplicaDigest { state: state.into(), ..ReplicaDigest::default() })
    }

    async fn keep_hashing(&self) {
        loop {
            let (point, view) = self.raftstore.next_digest().await;
            let hash = self.hash(&point, view).await;
            if hash.missing_values > 0 {
                self.raftstore.digests().set_missing_values(point.id.region, true);
            }
            let mut hashes = self.hashes.lock();
            hashes.truncate(HASHES_MAX - 1);
            hashes.push_front((point.id, hash));
            self.raftstore.digests().finish();
        }
    }
}

impl<E: Engine> std::fmt::Debug for Checker<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checker").field("options", &self.options).finish_non_exhaustive()
    }
}
