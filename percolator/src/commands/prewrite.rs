//! The first phase: locks every key for the transaction and writes its values, if no other transaction conflicts.
//! Percolator's paper, section 2.2; refusals as TiKV's, with TinyKV's stricter rule that a commit *at* the start
//! timestamp conflicts too.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::failpoint::{
    self, BOUND_FROM_CHECKED_KEYS, COMMIT_BLIND_WRITES_IN_ANY_ORDER, IGNORE_LOCK_CONSTRAINTS, OVERLOOK_NEWER_COMMITS,
    OVERLOOK_OTHER_HOLDERS, OVERLOOK_OTHER_VALUE, REPEAT_BLIND_WRITES, REPLACE_WRITE_BY_LOCK,
};
use nokv_engine::{Cf, ReadView, WriteBatch};

use crate::effects::user_key;
use crate::holders::exclusive_record;
use crate::versions::{TxnRecord, Versions, find_change, find_txn_record};
use crate::{
    Assertion, AssertionLevel, ConflictReason, Holders, INLINE_VALUE_BYTES_MAX, Key, KeyError, KeyGuard, KnownRecords,
    Lock, LockKind, Mutation, MutationOp, Outcome, Reply, Result, SHORT_VALUE_BYTES_MAX, Timestamp, WriteKind,
    WriteRecord,
};

/// Size of the errors at which the check of further keys ends: each error may name a long primary, and a client that
/// has dealt with these asks again.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Locks keys for a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prewrite {
    /// Mutations, in the client's order: where a key comes twice, the later one wins, or the only write. A check
    /// for absence applies in any case.
    pub mutations: Vec<Mutation>,
    /// The user key that decides the transaction.
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Time to live of the locks, in milliseconds after the physical part of `start_ts`.
    pub ttl_ms: u64,
    /// Number of the transaction's keys in this region, as a hint to resolvers; 0 = unknown.
    pub txn_size: u64,
    /// In two phases: not zero = the client agrees to commit at this timestamp or later and to be pushed further by
    /// readers (it handles [`KeyError::CommitTsExpired`]); zero = readers have to wait for it. Otherwise: the bound
    /// that [`crate::InMemoryLocks::lock_in_memory`] chose.
    pub min_commit_ts: Timestamp,
    /// Pessimistic transactions: the newest timestamp with which they locked a key; zero for others. They commit later.
    pub for_update_ts: Timestamp,
    /// Commit protocol of the transaction.
    pub commit_by: CommitBy,
    /// Strictness of the check of the mutations' assertions.
    pub assertion_level: AssertionLevel,
}

/// The `for_update_ts` with which the client believes each of these keys to be locked. A pessimistic lock with another
/// one was lost and then granted again to a delayed request, so the client has not seen the key's newest value.
pub type LockConstraints = BTreeMap<Key, Timestamp>;

/// Commit protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommitBy {
    /// A second request commits, with a timestamp that is drawn after all its prewrites.
    #[default]
    TwoPhases,
    /// Async commit: it is committed as soon as all its keys are locked, at the largest of their bounds.
    Async {
        /// All its keys but the primary, if that is among the mutations (user keys).
        secondaries: Vec<Bytes>,
    },
    /// One-phase commit by this prewrite, which has all its keys: records are written in place of locks, at the bound.
    /// If one of them is locked by the transaction already, an earlier try went otherwise, and this one follows it: two
    /// phases.
    OnePhase,
}

/// The longest values that a prewrite keeps within its records. Each saves an insert, and a lookup for its readers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineValues {
    one_phase_bytes: usize,
    /// The value of a lock is replicated again with its commit, and locks are kept in memory. So this limit is lower,
    /// and does not apply to two-phase commits, which may have any number of keys.
    async_commit_bytes: usize,
}

impl InlineValues {
    /// What every release can read.
    pub const SHORT: Self = Self { one_phase_bytes: SHORT_VALUE_BYTES_MAX, async_commit_bytes: SHORT_VALUE_BYTES_MAX };
    /// What releases from 0.4 on can read.
    pub const LONG: Self = Self { one_phase_bytes: INLINE_VALUE_BYTES_MAX, async_commit_bytes: 512 };
}

/// Result of a prewrite.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrewriteReply {
    /// One error for each conflicting key, or for each of the oldest holders of its shared locks; in key order, but for
    /// those behind a megabyte of errors. If there is any, nothing has been written.
    pub errors: Vec<KeyError>,
    /// Bound of all these locks, if all of them are of async commit; else zero: commit in two phases.
    pub min_commit_ts: Timestamp,
    /// Commit timestamp, if the transaction is committed by this command or before; zero = it is not, or not on these
    /// keys.
    pub commit_ts: Timestamp,
}

impl Prewrite {
    /// The keys to latch.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.mutations.iter().map(|mutation| &mutation.key)
    }

    /// True if it has mutations, and none of them leaves a lock.
    pub fn only_checks(&self) -> bool {
        let checks = |mutation: &Mutation| mutation.op == MutationOp::CheckNotExists;
        self.mutations.iter().any(checks) && self.last_of_each_key().into_iter().all(checks)
    }

    /// Writes all locks or, if any key conflicts, none. This very transaction's own lock or commit is fine and left
    /// alone: the request came twice. With another value it is a write conflict.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<PrewriteReply>> {
        self.execute_knowing(view, KnownRecords::NONE)
    }

    /// As [`Prewrite::execute`], without lookups of records that are `known` not to exist.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_knowing<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> Result<Outcome<PrewriteReply>> {
        self.execute_constrained(view, known, &LockConstraints::new())
    }

    /// As [`Prewrite::execute_knowing`]. Replies [`KeyError::PessimisticLockNotFound`] for each pessimistic lock that
    /// violates `constraints`.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_constrained<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
    ) -> Result<Outcome<PrewriteReply>> {
        self.execute_inlining(view, known, constraints, InlineValues::SHORT)
    }

    /// As [`Prewrite::execute_constrained`], with other limits for the values within records.
    ///
    /// # Errors
    /// See [`crate::Error`].
    #[doc(hidden)]
    pub fn execute_inlining<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
        inline: InlineValues,
    ) -> Result<Outcome<PrewriteReply>> {
        self.execute_after_copy(view, known, constraints, inline, Timestamp::ZERO)
    }

    /// As [`Prewrite::execute_inlining`]. Its new exclusive locks record `copied_ts`.
    ///
    /// # Errors
    /// See [`crate::Error`].
    #[doc(hidden)]
    pub fn execute_after_copy<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        constraints: &LockConstraints,
        inline: InlineValues,
        copied_ts: Timestamp,
    ) -> Result<Outcome<PrewriteReply>> {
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

    /// The writes for keys that were all found without a conflict.
    fn write(
        &self,
        findings: &[(&Mutation, Finding)],
        inline: InlineValues,
        copied_ts: Timestamp,
    ) -> Outcome<PrewriteReply> {
        let (mut batch, mut reply) = (WriteBatch::new(), PrewriteReply::default());
        // A bound beyond the one that was chosen may have been promised to readers: then it takes two phases.
        let is_free = |finding: &Finding| match finding {
            Finding::Free { held, .. } => held.as_ref().is_none_or(|held| held.min_commit_ts <= self.bound()),
            Finding::Shared { .. } | Finding::Locked(_) | Finding::Committed(_) => false,
        };
        let at_once = self.commit_by == CommitBy::OnePhase && findings.iter().all(|(_, finding)| is_free(finding));
        // What counts is what the locks say: an earlier try may have been granted what this one does not ask for.
        let mut is_async = true;
        // Other clients compute the commit timestamp from the locks alone. The owner must arrive at the same one.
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
                Finding::Free { mark_at_bound, held } if at_once => {
                    if held.is_some() {
                        batch.delete(Cf::Lock, mutation.key.as_encoded());
                    }
                    self.commit_now(&mut batch, mutation, *mark_at_bound, inline);
                }
                Finding::Free { .. } if mutation.op == MutationOp::CheckNotExists && !checks_count => {}
                Finding::Free { held, .. } => {
                    is_async &= matches!(self.commit_by, CommitBy::Async { .. });
                    self.claim(&mut batch, mutation, held.as_ref(), inline, copied_ts);
                    let promised = held.as_ref().map_or(Timestamp::ZERO, |held| held.min_commit_ts);
                    reply.min_commit_ts = reply.min_commit_ts.max(self.bound()).max(promised);
                }
            }
        }
        if !is_async {
            reply.min_commit_ts = Timestamp::ZERO;
        }
        if at_once {
            reply.commit_ts = self.bound();
        }
        Outcome { batch, reply }
    }

    /// The batch that commits the transaction, and its commit timestamp, if nothing was ever written to its keys: that
    /// is the caller's to know. They stand in order, each once.
    pub fn commit_where_nothing_is(&self) -> (WriteBatch, Timestamp) {
        let mut batch = WriteBatch::new();
        for mutation in &self.mutations {
            self.commit_now(&mut batch, mutation, false, InlineValues::SHORT);
        }
        (batch, self.bound())
    }

    /// Reply once the safe point lies above its start. Records that it depends on may be gone, so it locks nothing any
    /// more; but an earlier try that committed is reported, if that can still be seen.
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

    /// The earliest timestamp at which the transaction can commit: a bound at or below the start has no effect.
    fn bound(&self) -> Timestamp {
        self.min_commit_ts.max(self.start_ts.max(self.for_update_ts).next())
    }

    fn last_of_each_key(&self) -> Vec<&Mutation> {
        let mut mutations: Vec<&Mutation> = self.mutations.iter().rev().collect();
        // Stable, so that of one key's mutations the last of the request comes first, and stays. Only a write
        // replaces a write, and a check stays beside it.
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
            // A prewrite does not wait for an upgrade: no deadlock among two such holders would be detected.
            return self.check_other_lock(view, mutation, other);
        }
        let finding = self.check_records(view, mutation, known, held, was_shared && !shares)?;
        Ok(finding.map(|finding| match finding {
            Finding::Free { held: Some(held), .. } if shares => Finding::Shared { held, others },
            finding => finding,
        }))
    }

    /// Checks the records of a key that no other transaction's lock keeps from this one.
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
        if is_unchecked || !self.asks_for_value(mutation) && !known.may_reach(key, self.start_ts) {
            return Ok(Ok(Finding::Free { mark_at_bound: false, held }));
        }
        let mut versions = Versions::down_to(view, key, self.start_ts)?;
        let mut conflict = None;
        let mut mark_at_bound = false;
        while let Some((at, record)) = versions.record()? {
            if record.commits(self.start_ts) {
                return self.check_repetition(view, mutation, at);
            }
            if record.rolls_back(at, self.start_ts) {
                return Ok(Err(self.rolled_back(key)?));
            }
            // Another transaction's rollback mark changed nothing and stands in nobody's way.
            if record.kind != WriteKind::Rollback {
                conflict.get_or_insert((at, record.start_ts));
            }
            mark_at_bound |= at == self.bound();
            versions.older()?;
        }
        let counts = |at: Timestamp| match mutation.guard {
            // Also under a leftover pessimistic lock: the client did not read the key when it took that.
            KeyGuard::Prewrite => true,
            KeyGuard::PessimisticLock if !is_upgrade => held.is_none(),
            KeyGuard::OtherKey if failpoint::is_on(COMMIT_BLIND_WRITES_IN_ANY_ORDER) => false,
            // A commit timestamp that is chosen here must lie above the key's newest commit. Other holders of a shared
            // lock may have committed since it was taken.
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
        // After a conflict, what is there now was committed after the start.
        let version = if conflict.is_some() { Timestamp::MAX } else { Timestamp(self.start_ts.0.saturating_sub(1)) };
        Ok(self.check_existence(view, mutation, version)?.map(|()| Finding::Free { mark_at_bound, held }))
    }

    /// Checks a key that was committed `at` with this start timestamp.
    fn check_repetition<V: ReadView>(&self, view: &V, mutation: &Mutation, at: Timestamp) -> Result<Reply<Finding>> {
        let key = &mutation.key;
        let Some(record) = view.get(Cf::Write, &key.append_ts(at))? else { return Ok(Ok(Finding::Committed(at))) };
        let WriteRecord { kind, short_value, .. } = WriteRecord::decode(&record)?;
        let is_change = matches!(kind, WriteKind::Put | WriteKind::Delete);
        if is_change && self.differs(view, mutation, kind == WriteKind::Put, short_value)? {
            return Ok(Err(self.conflict(key, at, self.start_ts, ConflictReason::Optimistic)?));
        }
        Ok(Ok(Finding::Committed(at)))
    }

    /// Checks a key that was prewritten with this start timestamp.
    fn check_own_lock<V: ReadView>(&self, view: &V, mutation: &Mutation, lock: Lock) -> Result<Reply<Finding>> {
        let is_put = lock.kind == LockKind::Put;
        if lock.kind.changes_value() && self.differs(view, mutation, is_put, lock.short_value.as_deref())? {
            return Ok(Err(self.conflict(&mutation.key, self.start_ts, self.start_ts, ConflictReason::Optimistic)?));
        }
        Ok(Ok(Finding::Locked(lock)))
    }

    /// True if the key has another put or deletion with this start timestamp: the program has used that twice. A mere
    /// lock cannot be compared, because a range deletion turns any write into one.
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
            TxnRecord::Committed(at) => self.check_repetition(view, mutation, at)?,
            TxnRecord::RolledBack => Err(self.rolled_back(key)?),
            TxnRecord::None if mutation.guard == KeyGuard::PessimisticLock => Err(self.lock_lost(key)?),
            TxnRecord::None => Err(KeyError::Locked(lock.info(key)?)),
        })
    }

    /// `error`, and if it is a shared lock, one for each further holder that is reported.
    fn for_each_holder<V: ReadView>(&self, view: &V, key: &Key, error: KeyError) -> Result<Vec<KeyError>> {
        if !matches!(&error, KeyError::Locked(lock) if !lock.kind.changes_value()) {
            return Ok(vec![error]);
        }
        Ok(Holders::load(view, key)?.in_the_way(key, self.start_ts)?.into_iter().map(KeyError::Locked).collect())
    }

    /// True if the mutation depends on the value before this transaction.
    fn asks_for_value(&self, mutation: &Mutation) -> bool {
        let asserts = self.assertion_level != AssertionLevel::Off && mutation.assertion != Assertion::None;
        asserts || mutation.op.wants_absence()
    }

    /// Checks the value before this transaction, that at `version`, if the mutation depends on it.
    fn check_existence<V: ReadView>(&self, view: &V, mutation: &Mutation, version: Timestamp) -> Result<Reply<()>> {
        let asserts = match self.assertion_level {
            _ if mutation.assertion == Assertion::None => false,
            AssertionLevel::Off => false,
            AssertionLevel::Strict => true,
            // At hand only if the newest record shows it.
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

    /// Writes the exclusive lock, in place of the pessimistic one that is `held`, if there is one.
    fn claim(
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
        let short_value = self.lay_down(batch, mutation, bytes_max).cloned();
        let lock = Lock { short_value, ..self.lock(kind, async_commit, held) };
        batch.put(Cf::Lock, mutation.key.as_encoded(), &exclusive_record(&lock, copied_ts));
    }

    /// A lock without a value. What the one that is `held` promised holds on.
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

    /// Writes the commit record of a key that never had a lock.
    fn commit_now(&self, batch: &mut WriteBatch, mutation: &Mutation, mark_at_bound: bool, inline: InlineValues) {
        let kind = match mutation.op {
            MutationOp::Put(_) | MutationOp::Insert(_) => WriteKind::Put,
            MutationOp::Delete => WriteKind::Delete,
            MutationOp::Lock => WriteKind::Lock,
            MutationOp::CheckNotExists => return,
        };
        assert!(self.bound() > self.start_ts, "a transaction commits later than it begins, at {}", self.start_ts);
        let short_value = self.lay_down(batch, mutation, inline.one_phase_bytes).map(|value| &value[..]);
        let mut record = WriteRecord::commit(kind, self.start_ts, short_value);
        record.has_overlapped_rollback = mark_at_bound;
        batch.put(Cf::Write, &mutation.key.append_ts(self.bound()), &record.encode());
    }

    /// Writes the value if it is longer than `bytes_max`, else returns it for the record.
    fn lay_down<'m>(&self, batch: &mut WriteBatch, mutation: &'m Mutation, bytes_max: usize) -> Option<&'m Bytes> {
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

/// State of a key whose mutation is not refused.
enum Finding {
    /// The key has this transaction's lock already.
    Locked(Lock),
    /// The key has this transaction's commit already.
    Committed(Timestamp),
    /// No conflict, and the lock that is `held` stays shared with `others`. The transaction commits in two phases: a
    /// store could choose the same commit timestamp for two holders.
    Shared { held: Lock, others: Holders },
    /// No conflict.
    Free {
        /// True if another transaction's rollback mark lies at the timestamp of this one's record in one phase.
        mark_at_bound: bool,
        /// This transaction's pessimistic lock.
        held: Option<Lock>,
    },
}
