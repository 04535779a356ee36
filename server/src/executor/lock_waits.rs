//! The lock wait queues: for each key, the requests that wait for another transaction's lock, in arrival order. The
//! queues also form the wait-for graph, so a deadlock is detected when its cycle closes. A waiter holds only memory,
//! and neither a thread nor a latch.
//!
//! A waiter joins the queue and then checks the key again before it sleeps, so it cannot miss a release. Only the first
//! waiter of a key is woken. If that waiter leaves without the lock, it wakes the next waiter. The wake-up comes before
//! the release is applied, so that the release and the waiter's new lock can share one Raft log entry.
//!
//! As in TiKV, a single-key request that has waited gets a write conflict once the key is free, and its client retries.
//! Two kinds of request acquire the lock instead, and so keep their turn: a request that accepts the newest value
//! (`lock_newest`), and a request for several keys, which cannot use that option.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::poll_immediate;
use nokv_engine::failpoint::{self, FORGET_FORMER_LEADERS_LOCKS, LOCKING_READS_KEEP_MAX_TS, OVERLOOK_DEADLOCKS};
use nokv_engine::{Cf, Engine, WriteBatch, WriteOp, fail_point};
use nokv_percolator::{
    CloseSharedLocks, ConflictReason, Key, KeyError, LockInfo, LockMode, PessimisticLock, PessimisticRollback,
    Timestamp, WaitFor,
};
use nokv_raftstore::RequestContext;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::locked_values::{LimitedLock, LockRefusal, LockReply};
use super::write::encoded;
use super::{Authorized, ExecuteError, Executor};
use crate::response_memory::{CONTENT_BYTES_MAX, Growing};

/// The first waiter of a key checks the key again after this time, even if it is not woken. The lock may have expired,
/// or the region's leader or range may have changed.
const RECHECK: Duration = Duration::from_millis(200);

/// How long a blind write (a one-phase prewrite that has read nothing) waits for a lock. After that, the response
/// reports the lock, so that the client can resolve the lock if it has expired.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(500);
/// Blind writes do not wait if the store already has this many waiters. More waiting requests would fill the gRPC
/// streams, and block the commits that release the locks.
const WAITERS_BEFORE_WRITES_MAX: usize = 512;

/// How long a command that releases a lock delays its replication, so that the next waiter can join its log entry.
const HANDOVER_WAIT_MAX: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct LockWaits {
    next: AtomicU64,
    /// The length of `queue`, so that releasing a lock takes no mutex while there are no waiters.
    count: AtomicUsize,
    queue: Mutex<BTreeMap<(Bytes, u64), Entry>>,
    /// Resource group tags of the lock requests in progress, by transaction.
    tags: Mutex<BTreeMap<(Timestamp, u64), Bytes>>,
}

/// Removes a lock request's resource group tag from [`LockWaits::tags`] when it is dropped.
pub(crate) struct WaitTag<'a> {
    waits: &'a LockWaits,
    place: (Timestamp, u64),
}

impl Drop for WaitTag<'_> {
    fn drop(&mut self) {
        self.waits.tags.lock().remove(&self.place);
    }
}

#[derive(Debug)]
struct Entry {
    txn: Timestamp,
    /// The holders of the lock. Only a shared lock has several holders.
    holders: Vec<Timestamp>,
    woken: Arc<Notify>,
    /// The deadlock cycle, if the detector has rejected this wait.
    refused: Option<Vec<WaitFor>>,
    /// The highest `for_update_ts` of a pessimistic rollback of this key by `txn` since the wait began.
    rolled_back: Option<Timestamp>,
    /// The command that released the lock waits until this sender is dropped; see [`Handover`].
    handover: Option<oneshot::Sender<()>>,
}

/// Puts the release of a lock and the next waiter's lock into one Raft log entry. The releasing command queues its
/// proposal, but wakes the Raft loop only after the next command on the key is proposed, or the waiter has left.
#[derive(Default)]
pub(super) struct Handover {
    /// Dropping this sender resumes the earlier command that released the key and is waiting for this command.
    previous: Option<oneshot::Sender<()>>,
    next: Option<oneshot::Receiver<()>>,
}

impl Handover {
    /// Skips the wait for the next waiter. A command that keeps its latches until it is applied uses this, because the
    /// latches keep the waiter from joining the command's log entry.
    pub(super) fn without_next(self) -> Self {
        Self { next: None, ..self }
    }

    /// Resumes the command that released the lock before, and then waits briefly for the next waiter's proposal. Call
    /// this after the command has been proposed.
    pub(super) async fn wait(self) {
        drop(self.previous);
        if let Some(next) = self.next {
            let _ = Box::pin(timeout(HANDOVER_WAIT_MAX, next)).await;
        }
    }
}

/// A waiter's entry in the queue of a key. Dropping this value removes the entry.
pub(super) struct Wait<'a> {
    waits: &'a LockWaits,
    key: Bytes,
    place: u64,
    woken: Arc<Notify>,
    /// The waiter has acquired the lock, so the next waiter need not be woken.
    has_lock: bool,
}

impl LockWaits {
    /// Enqueues `txn` as a waiter for the `holders` of the locks on `key`.
    ///
    /// # Errors
    /// The deadlock cycle, starting at `txn`, if a holder waits for `txn` directly or indirectly.
    fn enter(&self, txn: Timestamp, key: Key, holders: Vec<Timestamp>) -> Result<Wait<'_>, Vec<WaitFor>> {
        let key = key.into_encoded();
        let place = self.next.fetch_add(1, Ordering::Relaxed);
        let woken = Arc::new(Notify::new());
        let mut queue = self.queue.lock();
        let entry = Entry { txn, holders, woken: woken.clone(), refused: None, rolled_back: None, handover: None };
        let own = ((key.clone(), place), entry);
        let waits: Vec<WaitFor> = [(&own.0, &own.1)].into_iter().chain(queue.iter()).flat_map(waits_for).collect();
        let circle = WaitFor::find_circle(&waits, txn).filter(|_| !failpoint::is_on(OVERLOOK_DEADLOCKS));
        if let Some(circle) = circle {
            return Err(circle);
        }
        queue.insert(own.0, own.1);
        self.count.store(queue.len(), Ordering::SeqCst);
        Ok(Wait { waits: self, key, place, woken, has_lock: false })
    }

    /// Called each time a blind write (a one-phase prewrite that has read nothing) runs into `lock`. The first call
    /// joins the key's queue and stores the entry and a deadline in `wait`; later calls sleep. Returns true if the
    /// write should try again.
    pub(super) async fn wait_to_write<'w>(
        &'w self,
        txn: Timestamp,
        lock: &LockInfo,
        wait: &mut Option<(Wait<'w>, Instant)>,
    ) -> bool {
        let key = Key::encode(&lock.key);
        let Some((queued, deadline)) = wait else {
            let has_room = self.count.load(Ordering::SeqCst) < WAITERS_BEFORE_WRITES_MAX;
            let entered = has_room.then(|| self.enter(txn, key, vec![lock.start_ts]).ok()).flatten();
            *wait = entered.map(|entered| (entered, Instant::now() + WRITE_WAIT_MAX));
            return wait.is_some();
        };
        let goes_on = queued.key == key.as_encoded() && Instant::now() < *deadline;
        if goes_on {
            queued.sleep(*deadline).await;
        }
        goes_on
    }

    /// The current edges of the wait-for graph, each with its key.
    pub(super) fn all(&self) -> Vec<WaitFor> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return Vec::new();
        }
        self.queue.lock().iter().flat_map(waits_for).collect()
    }

    /// Breaks the deadlock cycle `circle` by waking its first transaction, whose request gets a deadlock error.
    pub(super) fn refuse(&self, circle: &[WaitFor]) {
        fail_point!(OVERLOOK_DEADLOCKS, return);
        let Some(first) = circle.first() else { return };
        let mut queue = self.queue.lock();
        for entry in queue.values_mut().filter(|entry| entry.txn == first.txn && entry.holders.contains(&first.holder))
        {
            entry.refused = Some(circle.to_vec());
            entry.woken.notify_one();
        }
    }

    /// Wakes the first waiter of each of a command's encoded `keys`, unless the command's `batch` is empty. If `batch`
    /// deletes a lock, the returned [`Handover`] lets the command wait for the proposal of one waiter.
    pub(super) fn wake_waiters<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, batch: &WriteBatch) -> Handover {
        let mut handover = Handover::default();
        let releases = || batch.ops().flatten().any(|op| matches!(op, WriteOp::Delete { cf: Cf::Lock, .. }));
        self.for_first_waiters(keys, |entry| {
            handover.previous = entry.handover.take().or(handover.previous.take());
            if !batch.is_empty() {
                entry.woken.notify_one();
            }
            if handover.next.is_none() && releases() {
                (entry.handover, handover.next) = Some(oneshot::channel()).unzip();
            }
        });
        handover
    }

    fn for_first_waiters<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>, mut wake: impl FnMut(&mut Entry)) {
        fail_point!(WAKE_NO_WAITER, return);
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut queue = self.queue.lock();
        for key in keys {
            let first = (Bytes::copy_from_slice(key), 0);
            if let Some((_, entry)) = queue.range_mut(first..).next().filter(|((at, _), _)| at == key) {
                wake(entry);
            }
        }
    }
}

fn waits_for<'e>(((key, _), entry): (&(Bytes, u64), &'e Entry)) -> impl Iterator<Item = WaitFor> + use<'e> {
    let key = Key::decode_encoded(key).map_or_else(|_| key.clone(), Bytes::from);
    // A transaction that upgrades its shared lock is one of the holders, but does not wait for itself.
    let others = entry.holders.iter().filter(|holder| **holder != entry.txn);
    others.map(move |holder| WaitFor { txn: entry.txn, holder: *holder, key: key.clone() })
}

impl Wait<'_> {
    /// Updates `holders` for all waiters of the key. If the detector has found this waiter in a deadlock, returns the
    /// cycle, unless the transaction that this waiter was waiting for has released the lock since.
    fn is_held_by(&self, holders: &[Timestamp]) -> Option<Vec<WaitFor>> {
        let mut queue = self.waits.queue.lock();
        let entry = queue.get_mut(&(self.key.clone(), self.place))?;
        let refused =
            entry.refused.take().filter(|circle| circle.first().is_some_and(|wait| holders.contains(&wait.holder)));
        let first = (self.key.clone(), 0);
        for (_, entry) in queue.range_mut(first..).take_while(|((key, _), _)| *key == self.key) {
            holders.clone_into(&mut entry.holders);
        }
        refused
    }

    /// Records that this waiter, `txn`, has acquired the lock.
    fn ends_with_lock(&mut self, txn: Timestamp) {
        self.is_held_by(&[txn]);
        self.has_lock = true;
    }

    /// Sleeps until the waiter is woken, or until `deadline`. The first waiter of a key also returns after [`RECHECK`].
    /// Later waiters keep sleeping, because they cannot acquire the lock before the first waiter leaves.
    async fn sleep(&self, deadline: Instant) {
        loop {
            let until = deadline.min(Instant::now() + RECHECK);
            let is_woken = timeout_at(until, self.woken.notified()).await.is_ok();
            if is_woken || until == deadline || self.is_first() {
                return;
            }
        }
    }

    fn is_rolled_back(&self, for_update_ts: Timestamp) -> bool {
        let queue = self.waits.queue.lock();
        queue.get(&(self.key.clone(), self.place)).is_some_and(|entry| entry.rolled_back >= Some(for_update_ts))
    }

    fn is_first(&self) -> bool {
        let queue = self.waits.queue.lock();
        let first = queue.range((self.key.clone(), 0)..).next();
        first.is_none_or(|((key, place), _)| (key, *place) == (&self.key, self.place))
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut queue = self.waits.queue.lock();
        queue.remove(&(self.key.clone(), self.place));
        self.waits.count.store(queue.len(), Ordering::SeqCst);
        drop(queue);
        if !self.has_lock {
            // This waiter may have consumed a wake-up that the next waiter needs.
            self.waits.for_first_waiters([&self.key[..]], |entry| entry.woken.notify_one());
        }
    }
}

impl<E: Engine> Executor<E> {
    /// The transactions that wait on this store for another transaction's lock.
    pub fn lock_waits(&self) -> Vec<WaitFor> {
        self.lock_waits.all()
    }

    /// Keeps the waiting lock requests that `rollback` cancels from acquiring their locks. Their client has given up
    /// and would never release such a lock. The key would stay locked until the lock expired, and could then pass to
    /// the next cancelled request.
    pub(crate) fn cancel_waits(&self, rollback: &PessimisticRollback) {
        if self.lock_waits.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut queue = self.lock_waits.queue.lock();
        for ((key, _), entry) in queue.iter_mut().filter(|(_, entry)| entry.txn == rollback.start_ts) {
            if rollback.keys.is_empty() || rollback.keys.iter().any(|it| *key == it.as_encoded()) {
                entry.rolled_back = entry.rolled_back.max(Some(rollback.for_update_ts));
            }
        }
    }

    /// Records the resource group tag of a lock request of `txn`, for reports of deadlocks.
    pub(crate) fn tag_wait(&self, txn: Timestamp, tag: Bytes) -> WaitTag<'_> {
        let place = (txn, self.lock_waits.next.fetch_add(1, Ordering::Relaxed));
        self.lock_waits.tags.lock().insert(place, tag);
        WaitTag { waits: &self.lock_waits, place }
    }

    /// The tag of the newest lock request of `txn` that is in progress on this store; empty if there is none.
    pub(crate) fn wait_tag(&self, txn: Timestamp) -> Bytes {
        let tags = self.lock_waits.tags.lock();
        tags.range((txn, 0)..=(txn, u64::MAX)).next_back().map(|(_, tag)| tag.clone()).unwrap_or_default()
    }
}

/// What a lock request returns for its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Existence,
    Values,
    NewestValue,
}

/// Reserves memory for the response. If none is available yet, leaves the lock wait queue before waiting, so that later
/// waiters are not delayed.
async fn wait_for_room(answer: &mut Growing, wait: &mut Option<Wait<'_>>) -> Result<(), ExecuteError> {
    let mut room = pin!(answer.room());
    if let Some(outcome) = poll_immediate(&mut room).await {
        return Ok(outcome?);
    }
    *wait = None;
    Ok(room.await?)
}

/// A pessimistic lock command, with its mode and its timeout.
pub(crate) struct LockRequest {
    pub(crate) command: PessimisticLock,
    pub(crate) mode: LockMode,
    /// The longest wait for the locks of other transactions.
    pub(crate) wait_max: Duration,
}

impl LockRequest {
    pub(super) fn exclusive(command: PessimisticLock, wait_max: Duration) -> Self {
        Self { command, mode: LockMode::Exclusive, wait_max }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Locks keys for a transaction. If a single-key request waits, and the key is released in time, the reply is
    /// [`KeyError::WriteConflict`].
    pub(crate) async fn lock_keys(
        &self,
        context: &RequestContext,
        mut request: LockRequest,
    ) -> Result<LockReply, ExecuteError> {
        let (mut answer, returns_values) = (self.response_memory(), request.command.returns_values);
        let counted = returns_values.then_some(&mut answer);
        let mut reply = self.lock_in_turn(context, &mut request, Wanted::Values, counted).await?;
        if let (true, Ok(values)) = (returns_values, &mut reply) {
            answer.add(values.iter().flatten().count(), values.iter().flatten().map(Bytes::len).sum())?;
            answer.finish(values.iter_mut().flatten().next_back());
        }
        Ok(reply)
    }

    /// As [`Authorized::lock_keys`], but existing values are returned as empty, and may have any size.
    pub(crate) async fn lock_keys_without_values(
        &self,
        context: &RequestContext,
        mut request: LockRequest,
    ) -> Result<LockReply, ExecuteError> {
        self.lock_in_turn(context, &mut request, Wanted::Existence, None).await
    }

    /// Locks one key. Does not return a write conflict after a wait, or for a commit above `for_update_ts`, because the
    /// retry would start at the back of the queue. Returns the newest value and the `for_update_ts` of the lock, which
    /// may be higher than requested.
    pub(crate) async fn lock_newest(
        &self,
        context: &RequestContext,
        mut request: LockRequest,
    ) -> Result<Result<(Option<Bytes>, Timestamp), LockRefusal>, ExecuteError> {
        let reply = self.lock_in_turn(context, &mut request, Wanted::NewestValue, None).await?;
        let Ok(values) = reply else { return Ok(reply.map(|_| (None, Timestamp::ZERO))) };
        // Wait until the oracle has reached the lock's `for_update_ts`, so that the commit timestamp is not below it.
        self.commit_order.wait_until_passed(request.command.for_update_ts).await?;
        // Keep a commit timestamp that this store chooses above the lock's `for_update_ts`. The prewrite cannot ensure
        // that, because client-go sends the `for_update_ts` that it requested, which may be lower.
        self.commit_order.raise_max_ts(request.command.for_update_ts);
        Ok(Ok((values.into_iter().next().flatten(), request.command.for_update_ts)))
    }

    async fn lock_in_turn(
        &self,
        context: &RequestContext,
        request: &mut LockRequest,
        wanted: Wanted,
        mut answer: Option<&mut Growing>,
    ) -> Result<LockReply, ExecuteError> {
        let (deadline, mode) = (Instant::now() + request.wait_max, request.mode);
        let (mut wait, mut woken_from): (Option<Wait<'_>>, Option<LockInfo>) = (None, None);
        let command = &request.command;
        if let Err(error) = self.check_not_ahead(context, command.start_ts.max(command.for_update_ts)).await {
            return Ok(Err(error.into()));
        }
        let reads = command.returns_values || command.keys.iter().any(|(_, must_not_exist)| *must_not_exist);
        if reads
            && !failpoint::is_on(LOCKING_READS_KEEP_MAX_TS)
            && let Err(error) = self.commit_order.record_latched_read(encoded(command), command.for_update_ts).await
        {
            return Ok(Err(error.into()));
        }
        loop {
            if let Some(answer) = &mut answer {
                wait_for_room(answer, &mut wait).await?;
            }
            let reply = self.try_lock(context, request, wanted, woken_from.is_some()).await?;
            let command = &request.command;
            let Err(refusal) = reply else {
                if let Some(released) = &woken_from {
                    return Ok(Err(ask_again(command, released).into()));
                }
                // With `only_if_exists`, a key without a value may have been left unlocked.
                if let Some(wait) = wait.as_mut().filter(|_| !command.only_if_exists && mode == LockMode::Exclusive) {
                    wait.ends_with_lock(command.start_ts);
                }
                return Ok(reply);
            };
            let locks = refusal.locks();
            // Never wait for the transaction's own lock, which is reported only if the user may not change that lock.
            let awaited = locks.first().filter(|lock| Instant::now() < deadline && lock.start_ts != command.start_ts);
            let Some(lock) = awaited else { return Ok(Err(refusal)) };
            answer.iter_mut().for_each(|answer| answer.release_room());
            let (key, holders) = (Key::encode(&lock.key), locks.iter().map(|lock| lock.start_ts).collect::<Vec<_>>());
            let Some(queued) = wait.as_ref().filter(|wait| wait.key == key.as_encoded()) else {
                // Leave the queue of the previous key first, because a request waits in only one queue.
                drop(wait.take());
                match self.lock_waits.enter(command.start_ts, key, holders) {
                    Ok(entered) => wait = Some(entered),
                    Err(chain) => return Ok(Err(deadlock(lock, locks, chain).into())),
                }
                continue;
            };
            if let Some(chain) = queued.is_held_by(&holders) {
                return Ok(Err(deadlock(lock, locks, chain).into()));
            }
            if mode == LockMode::Exclusive && !refusal.shared.is_empty() {
                self.write(context, &CloseSharedLocks { key }).await?;
            }
            queued.sleep(deadline).await;
            if queued.is_rolled_back(command.for_update_ts) {
                return Ok(Err(refusal));
            }
            woken_from = (wanted != Wanted::NewestValue && command.keys.len() == 1).then(|| lock.clone());
        }
    }

    /// Locks the keys if no other transaction holds them. With `only_checks`, it checks the keys but takes no locks.
    async fn try_lock(
        &self,
        context: &RequestContext,
        LockRequest { command, mode, .. }: &mut LockRequest,
        wanted: Wanted,
        only_checks: bool,
    ) -> Result<LockReply, ExecuteError> {
        let bytes_max = self.options.answer_bytes_max.min(CONTENT_BYTES_MAX);
        loop {
            fail_point!(FORGET_FORMER_LEADERS_LOCKS, self.remember_locks(command));
            let limit = (wanted != Wanted::Existence).then_some(bytes_max);
            let takes_newest = wanted == Wanted::NewestValue;
            let limited = LimitedLock { command, bytes_max: limit, mode: *mode, only_checks, takes_newest };
            let (reply, for_update_ts) =
                self.write(context, &limited).await?.ok_or(ExecuteError::AnswerTooLarge { bytes_max })?;
            match reply.as_ref().map_err(|refusal| &refusal.error) {
                Ok(_) => {
                    command.for_update_ts = for_update_ts;
                    return Ok(reply);
                }
                Err(KeyError::Locked(lock))
                    if failpoint::is_on(FORGET_FORMER_LEADERS_LOCKS) && self.forgets_lock(context, lock).await? => {}
                _ => return Ok(reply),
            }
        }
    }
}

/// Builds the deadlock error for a request that waits for `locks`. The error reports the lock whose holder is in the
/// cycle `chain`, or else `oldest`.
fn deadlock(oldest: &LockInfo, locks: &[LockInfo], chain: Vec<WaitFor>) -> KeyError {
    let in_circle = locks.iter().find(|lock| chain.first().is_some_and(|wait| wait.holder == lock.start_ts));
    KeyError::Deadlock { lock: in_circle.unwrap_or(oldest).clone(), chain }
}

/// The write conflict that makes the client retry after the awaited lock was `released` without a conflicting commit.
fn ask_again(command: &PessimisticLock, released: &LockInfo) -> KeyError {
    KeyError::WriteConflict {
        start_ts: command.start_ts,
        conflict_start_ts: released.start_ts,
        conflict_commit_ts: Timestamp::ZERO,
        key: released.key.clone(),
        primary: command.primary.clone(),
        reason: ConflictReason::PessimisticRetry,
    }
}
