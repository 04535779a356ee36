//! The first phase of two-phase commit: locks every key and writes its value, unless another transaction conflicts. See
//! section 2.2 of the Percolator paper. The key errors are TiKV's. As in TinyKV, a commit exactly *at* the start
//! timestamp is also a conflict.

use bytes::Bytes;
use nokv_engine::failpoint::{
    self, BOUND_FROM_CHECKED_KEYS, COMMIT_BLIND_WRITES_IN_ANY_ORDER, IGNORE_LOCK_CONSTRAINTS, OVERLOOK_NEWER_COMMITS,
    OVERLOOK_OTHER_HOLDERS, OVERLOOK_OTHER_VALUE, REPEAT_BLIND_WRITES, REPLACE_WRITE_BY_LOCK,
};
use nokv_engine::{Cf, ReadView, WriteBatch};

use super::{InlineValues, PrewriteOptions};
use crate::effects::user_key;
use crate::holders::exclusive_record;
use crate::versions::{TxnRecord, Versions, find_change, find_txn_record};
use crate::{
    Assertion, AssertionLevel, ConflictReason, Holders, Key, KeyError, KeyGuard, KnownRecords, Lock, LockKind,
    Mutation, MutationOp, Outcome, Reply, Result, SHORT_VALUE_BYTES_MAX, Timestamp, WriteKind, WriteRecord,
};

/// A prewrite stops checking keys when the total size of its errors exceeds this limit. The limit bounds the response,
/// in which each error may contain a long primary key. The client resolves the reported conflicts and retries.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Locks keys for a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prewrite {
    /// The mutations, in request order. If a key appears more than once, its last mutation wins, except that a `Lock`
    /// never replaces a write. A `CheckNotExists` is always checked.
    pub mutations: Vec<Mutation>,
    /// The transaction's primary key (a user key).
    pub primary: Bytes,
    /// The start timestamp, which identifies the transaction.
    pub start_ts: Timestamp,
    /// Time to live of the locks, in milliseconds after the physical part of `start_ts`.
    pub ttl_ms: u64,
    /// Number of the transaction's keys in this region, as a hint to resolvers; 0 = unknown.
    pub txn_size: u64,
    /// The lower bound of the commit timestamp.
    ///
    /// In async and one-phase commit, this is the value that [`crate::InMemoryLocks::lock_in_memory`] returned.
    ///
    /// In two-phase commit, a nonzero value allows a reader to raise the lock's bound instead of waiting. The client
    /// must then retry its commit after [`KeyError::CommitTsExpired`]. A client that cannot retry sends zero, and
    /// readers wait for its locks.
    pub min_commit_ts: Timestamp,
    /// The newest timestamp at which a pessimistic transaction locked a key; zero for an optimistic transaction. The
    /// commit timestamp must be greater.
    pub for_update_ts: Timestamp,
    /// Commit protocol of the transaction.
    pub commit_by: CommitBy,
    /// How strictly the assertions of the mutations are checked.
    pub assertion_level: AssertionLevel,
}

/// Commit protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommitBy {
    /// Two-phase commit: a second request commits, at a timestamp allocated after all prewrites.
    #[default]
    TwoPhases,
    /// Async commit: the transaction is committed as soon as all its keys are locked. The commit timestamp is the
    /// largest `min_commit_ts` of the locks.
    Async {
        /// All user keys of the transaction except the primary. Used only if the primary is among the mutations.
        secondaries: Vec<Bytes>,
    },
    /// One-phase commit: this prewrite contains all keys, and writes commit records at `min_commit_ts` instead of
    /// locks. If an earlier attempt has already prewritten one of the keys, the prewrite falls back to two-phase
    /// commit.
    OnePhase,
}

/// Result of a prewrite.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrewriteReply {
    /// The errors in key order: one per conflicting key or, for a shared lock, one for each of its oldest holders. The
    /// list is truncated after about 1 MiB. If there is any error, nothing was written.
    pub errors: Vec<KeyError>,
    /// The largest `min_commit_ts` of the locks, if all of them use async commit. Otherwise zero, and the client must
    /// use two-phase commit.
    pub min_commit_ts: Timestamp,
    /// The commit timestamp, if this request or an earlier one committed the transaction on these keys; otherwise zero.
    pub commit_ts: Timestamp,
}

impl Prewrite {
    /// The keys to latch.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.mutations.iter().map(|mutation| &mutation.key)
    }

    /// True if the prewrite has at least one mutation, and all its mutations are `CheckNotExists`, which writes no
    /// lock.
    pub fn only_checks(&self) -> bool {
        let checks = |mutation: &Mutation| mutation.op == MutationOp::CheckNotExists;
        self.mutations.iter().any(checks) && self.last_of_each_key().into_iter().all(checks)
    }

    /// Writes all locks, or none if any key conflicts. A key that this transaction has already prewritten or committed
    /// is left unchanged, so the request can be retried. A retry with a different value is a write conflict.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<PrewriteReply>> {
        self.execute_with(view, PrewriteOptions::default())
    }

    /// Like [`Prewrite::execute`], with options.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_with<V: ReadView>(&self, view: &V, options: PrewriteOptions<'_>) -> Result<Outcome<PrewriteReply>> {
        let PrewriteOptions { known, constraints, inline, copied_ts } = options;
        let mut findings = Vec::with_capacity(self.mutations.len());
        let mut reply = PrewriteReply::default();
        let mut error_bytes = 0;
        for mutation in self.last_of_each_key() {
            match self.check(view, mutation, known, constraints.get(&mutation.key))? {
                Err(error) => {
                    let errors = self.for_each_holder(view, &mutation.key, error)?;
                    error_bytes += errors.iter().map(KeyError::bytes).sum::<usize>();
                    reply.errors.extend(errors);
                    if error_bytes > ERROR_BYTES_MAX {
                        break;
                    }
                }
                Ok(finding) => findings.push((mutation, finding)),
            }
        }
        if !reply.errors.is_empty() {
            return Ok(Outcome::unchanged(reply));
        }
        Ok(self.write(&findings, inline, copied_ts))
    }

    /// Builds the batch and the reply after all keys have passed their checks.
    fn write(
        &self,
        findings: &[(&Mutation, Finding)],
        inline: InlineValues,
        copied_ts: Timestamp,
    ) -> Outcome<PrewriteReply> {
        let (mut batch, mut reply) = (WriteBatch::new(), PrewriteReply::default());
        // Readers may have pushed a pessimistic lock's `min_commit_ts` above the timestamp chosen for one-phase commit.
        // In that case the prewrite falls back to two-phase commit.
        let is_free = |finding: &Finding| match finding {
            Finding::Free { held, .. } => held.as_ref().is_none_or(|held| held.min_commit_ts <= self.bound()),
            Finding::Shared { .. } | Finding::Locked(_) | Finding::Committed(_) => false,
        };
        let is_one_phase = self.commit_by == CommitBy::OnePhase && findings.iter().all(|(_, finding)| is_free(finding));
        // The reply reports async commit only if every lock uses async commit. `self.commit_by` does not tell, because
        // an earlier attempt may have written some locks with a different protocol.
        let mut is_async = true;
        // A `CheckNotExists` writes no lock. Other clients compute the timestamp of an async commit from the locks
        // alone, and the transaction's own client must get the same result. So a `CheckNotExists` affects the reply
        // only if the request has no other mutations.
        let checks_count = self.only_checks() || failpoint::is_on(BOUND_FROM_CHECKED_KEYS);
        for (mutation, finding) in findings {
            match finding {
                Finding::Committed(at) => reply.commit_ts = *at,
                Finding::Locked(lock) => {
                    is_async &= lock.async_commit.is_some();
                    reply.min_commit_ts = reply.min_commit_ts.max(lock.min_commit_ts);
                }
                Finding::Shared { held, others } => {
                    is_async = false;
                    let lock = self.lock(LockKind::Lock, None, Some(held));
                    others.clone().write_with(&mut batch, &mutation.key, lock);
                }
                Finding::Free { has_rollback, held } if is_one_phase => {
                    if held.is_some() {
                        batch.delete(Cf::Lock, mutation.key.as_encoded());
                    }
                    self.write_commit(&mut batch, mutation, *has_rollback, inline);
                }
                Finding::Free { .. } if mutation.op == MutationOp::CheckNotExists && !checks_count => {}
                Finding::Free { held, .. } => {
                    is_async &= matches!(self.commit_by, CommitBy::Async { .. });
                    self.write_lock(&mut batch, mutation, held.as_ref(), inline, copied_ts);
                    let promised = held.as_ref().map_or(Timestamp::ZERO, |held| held.min_commit_ts);
                    reply.min_commit_ts = reply.min_commit_ts.max(self.bound()).max(promised);
                }
            }
        }
        if !is_async {
            reply.min_commit_ts = Timestamp::ZERO;
        }
        if is_one_phase {
            reply.commit_ts = self.bound();
        }
        Outcome { batch, reply }
    }

    /// Returns the batch that commits the transaction, and the commit timestamp, without checking for conflicts. The
    /// caller must ensure that the keys have never been written, are sorted, and contain no duplicates.
    pub fn commit_where_nothing_is(&self) -> (WriteBatch, Timestamp) {
        let mut batch = WriteBatch::new();
        for mutation in &self.mutations {
            self.write_commit(&mut batch, mutation, false, InlineValues::SHORT);
        }
        (batch, self.bound())
    }

    /// Returns the reply for a prewrite whose `start_ts` is below the safe point. Garbage collection may have removed
    /// records that the conflict check needs, so the prewrite is rejected. If a commit record of an earlier attempt
    /// still exists, the reply reports that commit instead.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn refuse_below<V: ReadView>(&self, view: &V, safe_point: Timestamp) -> Result<PrewriteReply> {
        for mutation in &self.mutations {
            if let TxnRecord::Committed(commit_ts) = find_txn_record(view, &mutation.key, self.start_ts)? {
                return Ok(PrewriteReply { commit_ts, ..PrewriteReply::default() });
            }
        }
        let error = KeyError::BelowSafePoint { ts: self.start_ts, safe_point };
        Ok(PrewriteReply { errors: vec![error], ..PrewriteReply::default() })
    }

    /// The earliest possible commit timestamp: at least `min_commit_ts`, and above `start_ts` and `for_update_ts`.
    fn bound(&self) -> Timestamp {
        self.min_commit_ts.max(self.start_ts.max(self.for_update_ts).next())
    }

    fn last_of_each_key(&self) -> Vec<&Mutation> {
        let mut mutations: Vec<&Mutation> = self.mutations.iter().rev().collect();
        // The list is reversed and the sort is stable, so `dedup_by` keeps the last mutation of each key. A `Lock`
        // sorts after the writes, so it never replaces a write. A `CheckNotExists` is kept in addition.
        let checks = |mutation: &Mutation| mutation.op == MutationOp::CheckNotExists;
        let keeps_writes = !failpoint::is_on(REPLACE_WRITE_BY_LOCK);
        mutations.sort_by_key(|it| (&it.key, checks(it), it.op == MutationOp::Lock && keeps_writes));
        mutations.dedup_by(|later, first| later.key == first.key && checks(later) == checks(first));
        mutations
    }

    fn check<V: ReadView>(
        &self,
        view: &V,
        mutation: &Mutation,
        known: KnownRecords<'_>,
        constraint: Option<&Timestamp>,
    ) -> Result<Reply<Finding>> {
        let key = &mutation.key;
        let mut others = Holders::load(view, key)?;
        let held = match (others.take(self.start_ts), others.locks().first()) {
            (None, Some(other)) => return self.check_other_lock(view, mutation, other),
            (Some(lock), _) if lock.kind != LockKind::Pessimistic => return self.check_own_lock(view, mutation, lock),
            (held, _) => held,
        };
        if held.as_ref().zip(constraint).is_some_and(|(held, expected)| held.for_update_ts != *expected)
            && !failpoint::is_on(IGNORE_LOCK_CONSTRAINTS)
        {
            return Ok(Err(self.lock_lost(key)?));
        }
        let was_shared = others.are_shared();
        let shares = was_shared && mutation.op == MutationOp::Lock && *key != Key::encode(&self.primary);
        if let Some(other) = others.locks().first().filter(|_| !shares && !failpoint::is_on(OVERLOOK_OTHER_HOLDERS)) {
            // Other transactions share the lock, but this mutation needs an exclusive lock. Fail instead of waiting for
            // them, because a deadlock between two such upgrades would not be detected.
            return self.check_other_lock(view, mutation, other);
        }
        let finding = self.check_records(view, mutation, known, held, was_shared && !shares)?;
        Ok(finding.map(|finding| match finding {
            Finding::Free { held: Some(held), .. } if shares => Finding::Shared { held, others },
            finding => finding,
        }))
    }

    /// Checks the write records of a key on which no other transaction holds a conflicting lock.
    fn check_records<V: ReadView>(
        &self,
        view: &V,
        mutation: &Mutation,
        known: KnownRecords<'_>,
        held: Option<Lock>,
        is_upgrade: bool,
    ) -> Result<Reply<Finding>> {
        let key = &mutation.key;
        let is_unchecked = mutation.guard == KeyGuard::OtherKey && failpoint::is_on(REPEAT_BLIND_WRITES);
        if is_unchecked || !self.needs_existence_check(mutation) && !known.may_reach(key, self.start_ts) {
            return Ok(Ok(Finding::Free { has_rollback: false, held }));
        }
        let mut versions = Versions::down_to(view, key, self.start_ts)?;
        let mut conflict = None;
        let mut has_rollback = false;
        while let Some((at, record)) = versions.record()? {
            if record.commits(self.start_ts) {
                return self.check_own_commit(view, mutation, at);
            }
            if record.rolls_back(at, self.start_ts) {
                return Ok(Err(self.rolled_back(key)?));
            }
            // Another transaction's rollback record is not a conflict, because it changed nothing.
            if record.kind != WriteKind::Rollback {
                conflict.get_or_insert((at, record.start_ts));
            }
            has_rollback |= at == self.bound();
            versions.older()?;
        }
        let counts = |at: Timestamp| match mutation.guard {
            // Every commit since `start_ts` is a conflict, even if this transaction has a leftover pessimistic lock on
            // the key. The client did not read the key when it took that lock.
            KeyGuard::Prewrite => true,
            KeyGuard::PessimisticLock if !is_upgrade => held.is_none(),
            KeyGuard::OtherKey if failpoint::is_on(COMMIT_BLIND_WRITES_IN_ANY_ORDER) => false,
            // A commit since `start_ts` is allowed here: it comes from another holder of a shared lock, or the key was
            // not locked. But if the store chooses the commit timestamp, that timestamp must be above the key's newest
            // commit.
            KeyGuard::PessimisticLock | KeyGuard::OtherKey => {
                self.commit_by != CommitBy::TwoPhases && at >= self.bound()
            }
        };
        if let Some((at, by)) = conflict.filter(|(at, _)| counts(*at) && !failpoint::is_on(OVERLOOK_NEWER_COMMITS)) {
            if mutation.guard == KeyGuard::PessimisticLock {
                return Ok(Err(self.lock_lost(key)?));
            }
            return Ok(Err(self.conflict(key, at, by, ConflictReason::Optimistic)?));
        }
        // If `conflict` is set, the key has a commit since `start_ts` that did not count as a conflict. The existence
        // check must then use the newest value instead of the value before `start_ts`.
        let version = if conflict.is_some() { Timestamp::MAX } else { Timestamp(self.start_ts.0.saturating_sub(1)) };
        Ok(self.check_existence(view, mutation, version)?.map(|()| Finding::Free { has_rollback, held }))
    }

    /// Checks a key that a transaction with the same `start_ts` has already committed, at timestamp `at`.
    fn check_own_commit<V: ReadView>(&self, view: &V, mutation: &Mutation, at: Timestamp) -> Result<Reply<Finding>> {
        let key = &mutation.key;
        let Some(record) = view.get(Cf::Write, &key.append_ts(at))? else { return Ok(Ok(Finding::Committed(at))) };
        let WriteRecord { kind, short_value, .. } = WriteRecord::decode(&record)?;
        let is_change = matches!(kind, WriteKind::Put | WriteKind::Delete);
        if is_change && self.differs(view, mutation, kind == WriteKind::Put, short_value)? {
            return Ok(Err(self.conflict(key, at, self.start_ts, ConflictReason::Optimistic)?));
        }
        Ok(Ok(Finding::Committed(at)))
    }

    /// Checks a key that a transaction with the same `start_ts` has already prewritten.
    fn check_own_lock<V: ReadView>(&self, view: &V, mutation: &Mutation, lock: Lock) -> Result<Reply<Finding>> {
        let is_put = lock.kind == LockKind::Put;
        if lock.kind.changes_value() && self.differs(view, mutation, is_put, lock.short_value.as_deref())? {
            return Ok(Err(self.conflict(&mutation.key, self.start_ts, self.start_ts, ConflictReason::Optimistic)?));
        }
        Ok(Ok(Finding::Locked(lock)))
    }

    /// True if `mutation` differs from the put or deletion that is already stored for this `start_ts`. A difference
    /// means that the client has reused the timestamp for another write. Callers skip the comparison for a stored
    /// record of kind `Lock`, because a range deletion converts puts and deletions to that kind.
    fn differs<V: ReadView>(&self, view: &V, mutation: &Mutation, is_put: bool, short: Option<&[u8]>) -> Result<bool> {
        Ok(match (mutation.op.value(), short) {
            _ if failpoint::is_on(OVERLOOK_OTHER_VALUE) => false,
            (None, _) => is_put && mutation.op == MutationOp::Delete,
            (Some(_), _) if !is_put => true,
            (Some(value), Some(short)) => *short != value[..],
            (Some(value), None) => {
                view.get(Cf::Default, &mutation.key.append_ts(self.start_ts))?.is_some_and(|large| large != value)
            }
        })
    }

    /// Checks a key that another transaction has locked.
    fn check_other_lock<V: ReadView>(&self, view: &V, mutation: &Mutation, lock: &Lock) -> Result<Reply<Finding>> {
        let key = &mutation.key;
        Ok(match find_txn_record(view, key, self.start_ts)? {
            TxnRecord::Committed(at) => self.check_own_commit(view, mutation, at)?,
            TxnRecord::RolledBack => Err(self.rolled_back(key)?),
            TxnRecord::None if mutation.guard == KeyGuard::PessimisticLock => Err(self.lock_lost(key)?),
            TxnRecord::None => Err(KeyError::Locked(lock.info(key)?)),
        })
    }

    /// Expands a `Locked` error for a shared lock into one error per reported holder. Other errors are unchanged.
    fn for_each_holder<V: ReadView>(&self, view: &V, key: &Key, error: KeyError) -> Result<Vec<KeyError>> {
        if !matches!(&error, KeyError::Locked(lock) if !lock.kind.changes_value()) {
            return Ok(vec![error]);
        }
        Ok(Holders::load(view, key)?.in_the_way(key, self.start_ts)?.into_iter().map(KeyError::Locked).collect())
    }

    /// True if the mutation requires a check of whether the key exists.
    fn needs_existence_check(&self, mutation: &Mutation) -> bool {
        let asserts = self.assertion_level != AssertionLevel::Off && mutation.assertion != Assertion::None;
        asserts || mutation.op.wants_absence()
    }

    /// Checks whether the key exists at `version`, if the mutation's operation or assertion requires that check.
    fn check_existence<V: ReadView>(&self, view: &V, mutation: &Mutation, version: Timestamp) -> Result<Reply<()>> {
        let asserts = match self.assertion_level {
            _ if mutation.assertion == Assertion::None => false,
            AssertionLevel::Off => false,
            AssertionLevel::Strict => true,
            // A `Lock` or `Rollback` record does not show whether the key exists. If the newest record is of such a
            // kind, skip the assertion instead of searching older records.
            AssertionLevel::Fast => {
                let newest = Versions::of(view, &mutation.key, version)?.record()?.map(|(_, record)| record.kind);
                !matches!(newest, Some(WriteKind::Lock | WriteKind::Rollback))
            }
        };
        if !asserts && !mutation.op.wants_absence() {
            return Ok(Ok(()));
        }
        let existing = match find_change(view, &mutation.key, version)? {
            Some(change) => {
                let record = WriteRecord::decode(&change.record)?;
                (record.kind == WriteKind::Put).then_some((Timestamp(change.commit_ts), record.start_ts))
            }
            None => None,
        };
        if mutation.op.wants_absence() && existing.is_some() {
            return Ok(Err(KeyError::AlreadyExists { key: user_key(&mutation.key)? }));
        }
        let holds = match mutation.assertion {
            Assertion::None => true,
            Assertion::Exist => existing.is_some(),
            Assertion::NotExist => existing.is_none(),
        };
        if asserts && !holds {
            let (existing_commit_ts, existing_start_ts) = existing.unwrap_or_default();
            return Ok(Err(KeyError::AssertionFailed {
                start_ts: self.start_ts,
                key: user_key(&mutation.key)?,
                assertion: mutation.assertion,
                existing_start_ts,
                existing_commit_ts,
            }));
        }
        Ok(Ok(()))
    }

    /// Writes the exclusive lock, which replaces the pessimistic lock `held`, if any.
    fn write_lock(
        &self,
        batch: &mut WriteBatch,
        mutation: &Mutation,
        held: Option<&Lock>,
        inline: InlineValues,
        copied_ts: Timestamp,
    ) {
        let kind = match mutation.op {
            MutationOp::Put(_) | MutationOp::Insert(_) => LockKind::Put,
            MutationOp::Delete => LockKind::Delete,
            MutationOp::Lock => LockKind::Lock,
            MutationOp::CheckNotExists => return,
        };
        let async_commit = match &self.commit_by {
            CommitBy::Async { secondaries } if mutation.key == Key::encode(&self.primary) => Some(secondaries.clone()),
            CommitBy::Async { .. } => Some(Vec::new()),
            CommitBy::TwoPhases | CommitBy::OnePhase => None,
        };
        let bytes_max = if async_commit.is_some() { inline.async_commit_bytes } else { SHORT_VALUE_BYTES_MAX };
        let short_value = self.store_value(batch, mutation, bytes_max).cloned();
        let lock = Lock { short_value, ..self.lock(kind, async_commit, held) };
        batch.put(Cf::Lock, mutation.key.as_encoded(), &exclusive_record(&lock, copied_ts));
    }

    /// Builds a lock without a value. Its TTL and `min_commit_ts` are at least those of the pessimistic lock `held`.
    fn lock(&self, kind: LockKind, async_commit: Option<Vec<Bytes>>, held: Option<&Lock>) -> Lock {
        let promised = held.map_or(Timestamp::ZERO, |held| held.min_commit_ts);
        let takes_pushes = async_commit.is_some() || !self.min_commit_ts.max(promised).is_zero();
        Lock {
            kind,
            primary: self.primary.clone(),
            start_ts: self.start_ts,
            ttl_ms: held.map_or(0, |held| held.ttl_ms).max(self.ttl_ms),
            for_update_ts: self.for_update_ts,
            txn_size: self.txn_size,
            min_commit_ts: if takes_pushes { self.bound().max(promised) } else { Timestamp::ZERO },
            short_value: None,
            async_commit,
        }
    }

    /// Writes the commit record of a one-phase commit.
    fn write_commit(&self, batch: &mut WriteBatch, mutation: &Mutation, has_rollback: bool, inline: InlineValues) {
        let kind = match mutation.op {
            MutationOp::Put(_) | MutationOp::Insert(_) => WriteKind::Put,
            MutationOp::Delete => WriteKind::Delete,
            MutationOp::Lock => WriteKind::Lock,
            MutationOp::CheckNotExists => return,
        };
        assert!(self.bound() > self.start_ts, "a transaction commits later than it begins, at {}", self.start_ts);
        let short_value = self.store_value(batch, mutation, inline.one_phase_bytes).map(|value| &value[..]);
        let mut record = WriteRecord::commit(kind, self.start_ts, short_value);
        record.has_overlapped_rollback = has_rollback;
        batch.put(Cf::Write, &mutation.key.append_ts(self.bound()), &record.encode());
    }

    /// Returns the value if it fits inline in `bytes_max`. Otherwise writes it to `Cf::Default` and returns `None`.
    fn store_value<'m>(&self, batch: &mut WriteBatch, mutation: &'m Mutation, bytes_max: usize) -> Option<&'m Bytes> {
        let value = mutation.op.value()?;
        if value.len() <= bytes_max {
            return Some(value);
        }
        batch.put(Cf::Default, &mutation.key.append_ts(self.start_ts), value);
        None
    }

    fn lock_lost(&self, key: &Key) -> Result<KeyError> {
        Ok(KeyError::PessimisticLockNotFound { start_ts: self.start_ts, key: user_key(key)? })
    }

    fn rolled_back(&self, key: &Key) -> Result<KeyError> {
        self.conflict(key, self.start_ts, self.start_ts, ConflictReason::SelfRolledBack)
    }

    fn conflict(&self, key: &Key, at: Timestamp, by: Timestamp, reason: ConflictReason) -> Result<KeyError> {
        Ok(KeyError::WriteConflict {
            start_ts: self.start_ts,
            conflict_start_ts: by,
            conflict_commit_ts: at,
            key: user_key(key)?,
            primary: self.primary.clone(),
            reason,
        })
    }
}

/// The state of a key that has passed the checks.
enum Finding {
    /// This transaction has already prewritten the key.
    Locked(Lock),
    /// This transaction has already committed the key.
    Committed(Timestamp),
    /// No conflict, and this transaction's lock `held` remains shared with the holders in `others`. The transaction
    /// must use two-phase commit, because the store could otherwise choose the same commit timestamp for two holders.
    Shared { held: Lock, others: Holders },
    /// No conflict.
    Free {
        /// True if another transaction's rollback record is at the timestamp that a one-phase commit would use. The
        /// commit record overwrites that record, and must preserve the rollback in `has_overlapped_rollback`.
        has_rollback: bool,
        /// This transaction's pessimistic lock.
        held: Option<Lock>,
    },
}
