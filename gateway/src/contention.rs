//! The gateway's transactions under contention. They are serializable, and optimistic at first. One that keeps losing
//! write conflicts locks its keys before it reads them, so that shorter transactions of any gateway cannot starve it.
//!
//! A transaction that fails to get a lock is abandoned, so its primary key never changes. Clients of release 0.2
//! resolve the pessimistic locks of such a transaction correctly.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{
    AbortReason, Client, ConflictRetry, Error, Isolation, Refusal, Result, Timestamp, Transaction, TransactionError,
};
use tokio::time::{Instant, timeout_at};

/// Lost attempts after which keys are locked, and after which other writers are asked to pause.
const LOSSES_TO_LOCK: u32 = 2;
const LOSSES_TO_PAUSE: u32 = 3;
/// An attempt that lost after this time is not repeated optimistically.
const SLOW: Duration = Duration::from_millis(100);
/// Attempts that were denied permission, after which no keys are locked. After the first, only written keys are.
const DENIALS_TO_STOP_LOCKING: u32 = 2;
/// Keys that are locked one by one, in order. The store queues such requests, and they cannot deadlock.
const ORDERED_KEYS_MAX: usize = 32;

/// The attempts of one request.
pub(crate) struct Contention {
    client: Client,
    retry: ConflictRetry,
    deadline: Instant,
    attempt_began: Instant,
    /// Attempts lost to other transactions.
    losses: u32,
    denials: u32,
}

/// How one attempt begins its transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Strategy {
    /// If it locks keys: the time at which it stops waiting for them.
    locks_until: Option<Instant>,
    /// False once permission was denied: a lock needs write permission.
    pub(crate) may_lock_reads: bool,
}

/// The transaction of one attempt.
pub(crate) struct Serializable {
    pub(crate) transaction: Transaction,
    strategy: Strategy,
    locked: BTreeSet<Bytes>,
    read_ts: Timestamp,
    /// The time before which it has to commit, in milliseconds.
    pub(crate) first_expiry_ms: Option<u64>,
}

impl Contention {
    /// Starts the client's deadline.
    pub(crate) fn new(client: &Client) -> Self {
        let (retry, now) = (ConflictRetry::new(client), Instant::now());
        Self {
            client: client.clone(),
            retry,
            deadline: now + client.deadline(),
            attempt_began: now,
            losses: 0,
            denials: 0,
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Starts an attempt.
    pub(crate) fn next_attempt(&mut self) -> Strategy {
        self.attempt_began = Instant::now();
        Strategy { locks_until: self.takes_locks().then_some(self.deadline), may_lock_reads: self.denials == 0 }
    }

    fn takes_locks(&self) -> bool {
        self.losses >= LOSSES_TO_LOCK && self.denials < DENIALS_TO_STOP_LOCKING
    }

    /// True if a transaction that reads ranges, which cannot be locked, should pause other writers.
    pub(crate) fn needs_pause(&self) -> bool {
        self.losses >= LOSSES_TO_PAUSE
    }

    /// True, after a backoff, if `error` is a conflict and the deadline has not passed. Also true if fewer locks may
    /// avoid a permission error. `first_expiry_ms` is that of the failed transaction, if it reached its commit.
    pub(crate) async fn may_run_again(&mut self, error: &impl TransactionError, first_expiry_ms: Option<u64>) -> bool {
        let Some(error) = error.client_error() else { return false };
        if self.takes_locks() && matches!(error.refusal(), Some(Refusal::NotPermitted { .. })) {
            self.denials += 1;
            return true;
        }
        let is_slow = self.attempt_began.elapsed() >= SLOW;
        // No lock keeps a key from expiring.
        if !self.is_expiry_loss(error, first_expiry_ms).await {
            let least = if is_slow { LOSSES_TO_PAUSE } else { 0 };
            self.losses = least.max(self.losses + 1);
        }
        self.retry.may_run_again(error).await
    }

    /// True if validation failed and a key that was read has expired. Validation checks expiry first.
    async fn is_expiry_loss(&self, error: &Error, first_expiry_ms: Option<u64>) -> bool {
        let (Error::Aborted { reason: AbortReason::Refused(_), .. }, Some(at_ms)) = (error, first_expiry_ms) else {
            return false;
        };
        self.client.timestamp().await.is_ok_and(|now| at_ms <= now.physical_ms())
    }

    /// Deletes `keys` in one transaction, whatever their values.
    pub(crate) async fn delete(mut self, keys: &[Bytes]) -> Result<()> {
        loop {
            let strategy = self.next_attempt();
            let attempt = async {
                let mut deleting = strategy.begin(&self.client).await?;
                keys.iter().try_for_each(|key| deleting.transaction.delete(key))?;
                deleting.commit().await.map(drop)
            };
            match attempt.await {
                Err(error) if self.may_run_again(&error, None).await => {}
                outcome => return outcome,
            }
        }
    }
}

impl Strategy {
    pub(crate) fn takes_locks(self) -> bool {
        self.locks_until.is_some()
    }

    /// Begins a transaction that ends before its request is answered.
    pub(crate) async fn begin(self, client: &Client) -> Result<Serializable> {
        let client = client.with_isolation(Isolation::Serializable);
        let transaction =
            if self.takes_locks() { client.begin_pessimistic().await? } else { client.begin_within_request().await? };
        let read_ts = transaction.start_ts();
        Ok(Serializable { transaction, strategy: self, locked: BTreeSet::new(), read_ts, first_expiry_ms: None })
    }
}

impl Serializable {
    /// The timestamp to read at: the start, or a later one at which all locked keys have their newest values.
    pub(crate) fn read_ts(&self) -> Timestamp {
        self.read_ts
    }

    /// Locks `keys` and advances [`Self::read_ts`], if this attempt takes locks.
    pub(crate) async fn lock(&mut self, client: &Client, keys: impl Iterator<Item = Bytes>) -> Result<()> {
        let Some(until) = self.strategy.locks_until else { return Ok(()) };
        let keys: BTreeSet<Bytes> = keys.filter(|key| !self.locked.contains(key)).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let locking = async {
            if keys.len() > ORDERED_KEYS_MAX {
                return self.transaction.lock_keys(keys.clone()).await;
            }
            for key in &keys {
                self.transaction.lock_keys([key.clone()]).await?;
            }
            Ok(())
        };
        timeout_at(until, locking).await.unwrap_or_else(|_| Err(self.lock_timeout()))?;
        self.locked.extend(keys);
        self.read_ts = client.timestamp().await?;
        Ok(())
    }

    /// Notes that `key` was read before it expired, so that the transaction has to commit before that too.
    pub(crate) fn expires(&mut self, key: &[u8], at_ms: u64) {
        self.transaction.commit_before_expiry(key, at_ms);
        self.first_expiry_ms = Some(self.first_expiry_ms.map_or(at_ms, |first_ms| first_ms.min(at_ms)));
    }

    /// Commits, and returns the version of its writes. Keys that were only locked are committed too, which shows that
    /// no lock was lost.
    pub(crate) async fn commit(mut self) -> Result<Timestamp> {
        if let Some(until) = self.strategy.locks_until {
            // Elements and index entries may have been written between the start and the locks on their keys.
            timeout_at(until, self.transaction.lock_writes()).await.unwrap_or_else(|_| Err(self.lock_timeout()))?;
        }
        self.transaction.commit().await
    }

    fn lock_timeout(&self) -> Error {
        let reason = AbortReason::Refused("timed out waiting for locks".to_owned());
        Error::Aborted { start_ts: self.transaction.start_ts(), reason }
    }
}
