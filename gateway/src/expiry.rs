//! The expiry runner: deletes expired entries and the data of dropped spaces, which reads already hide.
//! Every gateway and every node with a gateway's services runs one; the holder of one lease in the cluster works.
//!
//! ```text
//!   acquire the lease ──▶ renew it ─────────────────────────────────────▶ release it at shutdown
//!                         redis/sweep.rs   every interval       Redis databases
//!                         kv/sweep.rs      every ten intervals  buckets, spaces, idempotency records
//!                         kv/sweep.rs      every interval       index builds without an owner
//! ```
//!
//! The lease only avoids duplicate work. Entries are deleted in transactions that conflict with a write that renews
//! them, so two runners at once are safe, and so is a pass that is cancelled. The record is the one that Redis gateways
//! of release 0.2 take; HTTP gateways of that release ignore it and sweep buckets as well.
//! The record is written on a full disk too, because its holder frees space.
//! Earlier releases know no jobs, so the job in placement only shows the holder and its errors.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::ScanRange;
use nokv_client::jobs::{Owner, beside};
use nokv_proto::nokvpb::{Job, job};
use nokv_spaces::{RESERVED, RESERVED_END, Sweeper};
use slog::{debug, info, warn};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::kv::error::{KvError, Result};
use crate::{Gateway, kv, redis};

/// Default time between two passes over the Redis databases.
const INTERVAL: Duration = Duration::from_secs(60);
/// Intervals between two passes over buckets and spaces.
const BUCKET_INTERVALS: u32 = 10;
const LEASE: Duration = Duration::from_secs(60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// Shortest wait for a lease that is about to expire.
const RETRY_MIN: Duration = Duration::from_millis(10);
/// Pause after permission was denied: each attempt is a line in the cluster's audit log.
const DENIED_PAUSE: Duration = Duration::from_secs(3_600);
/// Time that a runner has at shutdown to release its lease.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);

/// What the clones of a gateway share about expiry.
#[derive(Debug)]
pub(crate) struct Expiry {
    interval: Duration,
    /// Held by the task that runs. Each listener starts one, and the others stand by.
    running: Mutex<()>,
}

impl Default for Expiry {
    fn default() -> Self {
        Self::every(INTERVAL)
    }
}

impl Expiry {
    pub(crate) fn every(interval: Duration) -> Self {
        Self { interval, running: Mutex::default() }
    }
}

/// A running expiry task. Dropping it stops the task without waiting for it.
#[derive(Debug)]
#[must_use = "the task stops when this is dropped"]
pub struct ExpiryTask {
    stopping: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl ExpiryTask {
    /// Stops the task, and waits up to two seconds for it to release its lease.
    pub async fn stop(mut self) {
        drop(self.stopping);
        if timeout(STOP_TIME_MAX, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

impl Gateway {
    /// Deletes expired entries in the background, beginning after one [interval](Self::with_expiry_interval), unless
    /// another process does. [`http::serve`](crate::http::serve) and [`redis::serve`] do this by themselves; call it in
    /// a process that serves only the [gRPC services](crate::grpc).
    pub fn start_expiry(&self) -> ExpiryTask {
        self.start_expiry_after(self.expiry().interval)
    }

    pub(crate) fn start_expiry_after(&self, delay: Duration) -> ExpiryTask {
        let (stopping, stopped) = watch::channel(());
        let (start_key, end_key) = (Bytes::from_static(RESERVED), Bytes::from_static(RESERVED_END));
        let (kind, subject, owner) = (job::Kind::Expiry.into(), "expired entries".to_owned(), "gateway".to_owned());
        let job = self.client().job_owner(Job { kind, start_key, end_key, subject, owner, ..Job::default() });
        let errors = parking_lot::Mutex::default();
        // Zero is not a holder.
        let runner = Runner { gateway: self.clone(), holder: fastrand::u64(1..), job, errors, stopped };
        ExpiryTask { stopping, task: tokio::spawn(runner.run(delay)) }
    }
}

struct Runner {
    gateway: Gateway,
    holder: u64,
    job: Owner,
    /// The errors of the passes that keep failing, and whether they are permanent.
    errors: parking_lot::Mutex<BTreeMap<&'static str, (String, bool)>>,
    /// Closed at shutdown.
    stopped: watch::Receiver<()>,
}

/// The result of an attempt to acquire or renew the lease.
enum Lease {
    Held,
    /// Another runner holds it for this long.
    Taken(Duration),
    /// Nothing is written: the cluster is a standby, or has no spaces, so that its users may own the whole key space.
    NotNeeded,
}

impl Runner {
    async fn run(self, delay: Duration) {
        let (expiry, log) = (self.gateway.expiry(), self.gateway.log());
        let turn = async {
            sleep(delay).await;
            expiry.running.lock().await
        };
        let Some(_running) = self.until_stopped(turn).await else { return };
        loop {
            // Not cancelled at shutdown: a lease that was acquired must be released.
            let pause = match self.hold_lease().await {
                Ok(pause) => pause,
                Err(error) if error.is_forbidden() => {
                    warn!(
                        log,
                        "permission denied to delete expired entries; unless a node or another gateway deletes them, \
                         run `nokv role grant ROLE readwrite --start hex:ff4e4b --end hex:ff4e4c` for this gateway";
                        "error" => %error
                    );
                    DENIED_PAUSE
                }
                // An incomplete standby has no timestamps, and runners that start together conflict.
                Err(_) if self.gateway.client().is_standby() => expiry.interval,
                Err(KvError::Client(nokv_client::Error::Aborted { .. })) => expiry.interval,
                Err(error) => {
                    warn!(log, "failed to acquire the expiry lease"; "error" => %error);
                    expiry.interval
                }
            };
            if self.until_stopped(sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// `None` if shutdown comes first.
    async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            biased;
            _ = stopped.changed() => None,
            done = work => Some(done),
        }
    }

    /// Works for as long as this runner has the lease, and returns the time until its next attempt.
    async fn hold_lease(&self) -> Result<Duration> {
        let interval = self.gateway.expiry().interval;
        match self.acquire().await? {
            Lease::Held => {}
            Lease::Taken(left) => {
                // The holder may be of an earlier release, and have replaced one that was killed.
                self.until_stopped(self.job.end_if_abandoned()).await;
                // A gateway of release 0.2 lets its lease lapse only briefly, and does not sweep buckets under it.
                return Ok(left.max(RETRY_MIN).min(interval));
            }
            Lease::NotNeeded => return Ok(interval),
        }
        let ended = self.until_stopped(beside(std::slice::from_ref(&self.job), Box::pin(self.work()))).await;
        if let Err(error) = self.release().await {
            debug!(self.gateway.log(), "failed to release the expiry lease"; "error" => %error);
        }
        self.errors.lock().clear();
        self.job.finish("").await;
        ended.unwrap_or(Ok(())).map(|()| interval)
    }

    /// Runs the passes until the lease is lost, or permission is denied.
    async fn work(&self) -> Result<()> {
        let (client, log, expiry) = (self.gateway.client(), self.gateway.log(), self.gateway.expiry());
        let databases =
            self.repeat("redis", expiry.interval, move || async move { Ok(redis::sweep_databases(client).await?) });
        let bucket_interval = expiry.interval.saturating_mul(BUCKET_INTERVALS);
        let buckets = self.repeat("buckets", bucket_interval, || kv::sweep::sweep_buckets(client, log));
        let resume = move || async move { kv::sweep::resume_indexes(client, log).await.map(|()| 0) };
        tokio::select! {
            biased;
            lost = self.renew() => lost,
            Err(denied) = databases => Err(denied),
            Err(denied) = buckets => Err(denied),
            Err(denied) = self.repeat("indexes", expiry.interval, resume) => Err(denied),
        }
    }

    /// Runs `pass` again and again, until permission is denied.
    async fn repeat<F>(&self, name: &'static str, pause: Duration, pass: impl Fn() -> F) -> Result<Infallible>
    where
        F: Future<Output = Result<u64>>,
    {
        let (log, mut has_failed) = (self.gateway.log(), false);
        loop {
            let outcome = pass().await;
            let error = outcome.as_ref().err().filter(|_| !self.gateway.client().is_standby());
            // An error stays until the next pass, so a single one that may not recur would become a problem.
            self.report(name, error.filter(|error| has_failed || error.is_permanent()));
            has_failed = error.is_some();
            let pause = match outcome {
                Ok(entries @ 1..) => {
                    info!(log, "deleted expired entries"; "kind" => name, "entries" => entries);
                    pause
                }
                Err(error) if error.is_forbidden() => return Err(error),
                Err(error) if has_failed => {
                    warn!(log, "failed to delete expired entries, will retry"; "kind" => name, "error" => %error);
                    if error.is_permanent() { pause } else { self.gateway.expiry().interval }
                }
                _ => pause,
            };
            sleep(pause).await;
        }
    }

    /// Sets or clears the error of one pass. The job shows one of those that remain.
    fn report(&self, name: &'static str, error: Option<&KvError>) {
        let mut errors = self.errors.lock();
        errors.remove(name);
        errors.extend(error.map(|error| (name, (format!("{name}: {}", error.without_keys()), error.is_permanent()))));
        let (text, is_permanent) = errors.values().next().cloned().unwrap_or_default();
        self.job.set_error(text, is_permanent);
    }

    /// Renews the lease until another runner has it, or permission is denied.
    async fn renew(&self) -> Result<()> {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            match self.acquire().await {
                Ok(Lease::Held) => {}
                Ok(Lease::Taken(_) | Lease::NotNeeded) => return Ok(()),
                Err(error) if error.is_forbidden() => return Err(error),
                Err(_) if self.gateway.client().is_standby() => return Ok(()),
                Err(error) => warn!(self.gateway.log(), "failed to renew the expiry lease"; "error" => %error),
            }
        }
    }

    async fn acquire(&self) -> Result<Lease> {
        let mut transaction = self.gateway.client().with_disk_reserve().begin().await?;
        if self.gateway.client().is_standby() {
            return Ok(Lease::NotNeeded);
        }
        let now_ms = transaction.start_ts().physical_ms();
        let record = transaction.get(Sweeper::lease_key()).await?;
        let other = record.as_ref().and_then(Sweeper::decode).filter(|lease| lease.holder != self.holder);
        if let Some(lease) = other.filter(|lease| lease.until_ms > now_ms) {
            return Ok(Lease::Taken(Duration::from_millis(lease.until_ms - now_ms)));
        }
        let reserved = ScanRange { start: Bytes::from_static(RESERVED), end: Bytes::from_static(RESERVED_END) };
        if record.is_none() && transaction.scan(reserved, 1).await?.is_empty() {
            return Ok(Lease::NotNeeded);
        }
        let lease = Sweeper { holder: self.holder, until_ms: now_ms + LEASE.as_secs() * 1_000 };
        transaction.put(Sweeper::lease_key(), lease.record())?;
        Ok(transaction.commit().await.map(|_| Lease::Held)?)
    }

    /// Lets another runner take over without waiting for the lease to expire.
    async fn release(&self) -> nokv_client::Result<()> {
        let mut transaction = self.gateway.client().with_disk_reserve().begin().await?;
        let lease = transaction.get(Sweeper::lease_key()).await?.as_ref().and_then(Sweeper::decode);
        if lease.is_some_and(|lease| lease.holder == self.holder) {
            transaction.put(Sweeper::lease_key(), Sweeper { holder: self.holder, until_ms: 0 }.record())?;
        }
        transaction.commit().await.map(drop)
    }
}
