//! One subscription, from its registration to its end. The steps are in the picture in `mod.rs`.
//! Their order is what makes the feed complete.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_client::Client;
use nokv_engine::failpoint::{self, FEED_RESOLVES_EARLY, FEED_VIEW_BEFORE_REGISTERING};
use nokv_engine::{Cf, Engine, KeyRange, ReadView as _, WriteOp, raft_keys};
use nokv_percolator::{Key, Lock, Timestamp, WriteKind, WriteRecord};
use nokv_proto::errors;
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_raftstore::apply::{Observed, Observer};
use nokv_raftstore::marks::{MarksRecord, Span, Stage, StandbyMark, StandbyState, intersection};
use nokv_raftstore::{Raftstore, RegionError, RegionView, RequestContext};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::lock_table::{LockMemory, LockTable};
use super::outbox::{HEARTBEAT, Outbox};
use super::shared_stream::Work;
use super::{End, scan};
use crate::executor::{Executor, ResolvedTs};
use crate::service::lock_to_wire;

/// How long a stream waits for its region's first resolved timestamp.
const START_MAX: Duration = Duration::from_secs(3);
/// Batches that a busy region sends before the other subscriptions of its stream do.
const STEP_BATCHES: usize = 64;
/// How long after its time to live an undecided transaction is rolled back, unless commits wait for it.
const GRACE_MS: u64 = 10_000;
/// Locks that are looked at in a turn. A store that is told of many of one transaction resolves all in its region.
const RESOLVE_LOCKS_MAX: usize = 1_024;
/// The same for locks that delay a semi-synchronous commit, and the pause before the next ones.
const HURRIED_LOCKS_MAX: usize = 256;
const RESOLVE_PAUSE: Duration = Duration::from_millis(5);

/// What a stream is for.
pub(super) struct Subscription<E: Engine> {
    pub(super) executor: Executor<E>,
    /// Resolves locks that were left.
    pub(super) client: Option<Client>,
    /// With the term and epoch under which the stream began.
    pub(super) context: RequestContext,
    /// Encoded keys.
    pub(super) lower: Bytes,
    pub(super) upper: Bytes,
    pub(super) lag_bytes_max: usize,
    pub(super) lock_memory: LockMemory,
}

/// How far a stream has come.
#[derive(Default)]
struct Progress {
    /// The last entry whose changes are in the outbox, and whose locks are in the table.
    index: u64,
    /// The region's history number, and the lowest one in the range.
    history: u64,
    history_min: u64,
    /// Where a restore is writing.
    hidden: Vec<Span>,
    locks: LockTable,
    /// The locks as of a later entry, and its index.
    reloaded: Option<(u64, LockTable)>,
    /// The timestamp of the last pair whose entry has been reached.
    reached: Timestamp,
    /// The highest resolved timestamp that this stream has computed. The subscriber may have started above it.
    issued: Timestamp,
    /// A pair whose entry has not. It is not replaced, or a lagging stream would never reach one.
    awaited: Option<ResolvedTs>,
    resolving: Option<JoinHandle<()>>,
}

impl Progress {
    /// Takes in the region's marks, and returns the spans of `range`.
    fn set_marks(&mut self, marks: &MarksRecord, range: KeyRange<'_>) -> Result<Vec<Span>, End> {
        let (spans, is_hidden) = (marks.spans_to_copy(range)?, |span: &Span| span.stage == Stage::Hidden);
        if !self.hidden.iter().all(|span| marks.spans(span.range()).iter().all(is_hidden)) {
            // The next stream reports it, as to any subscriber that was away.
            return Err(End::retry("a restore has ended"));
        }
        self.hidden = spans.iter().filter(|span| is_hidden(span)).cloned().collect();
        self.history = marks.history;
        self.history_min = spans.iter().map(|span| span.history).min().unwrap_or(marks.history);
        Ok(spans)
    }

    /// True if a record of `Cf::Write` commits a lock at a timestamp that this stream has passed. An earlier
    /// stream may have passed it, up to `resolved`: the executor has raised the history number then.
    fn is_late(
        &self,
        versioned: &[u8],
        record: &[u8],
        next: Option<&WriteOp<'_>>,
        resolved: Timestamp,
    ) -> Result<bool, End> {
        let (key, commit_ts) = Key::split_ts(versioned)?;
        let passed = if self.history_min > resolved.0 { resolved } else { self.issued };
        if commit_ts > passed {
            return Ok(false);
        }
        let record = WriteRecord::decode(record)?;
        // The table may have forgotten the key. Unlike a rewritten record, a commit is followed by the lock's removal.
        let is_unlocked = matches!(next, Some(WriteOp::Delete { cf: Cf::Lock, key: unlocked }) if *unlocked == key);
        let is_change = matches!(record.kind, WriteKind::Put | WriteKind::Delete);
        Ok(is_change && is_unlocked && self.locks.may_be_held_by(key, record.start_ts))
    }
}

impl<E: Engine> Subscription<E> {
    /// Sends changes until the stream has to end.
    pub(super) async fn run(&self, outbox: &mut Outbox) -> Result<Infallible, End> {
        let (observer, mut progress) = self.start(outbox).await?;
        loop {
            let advanced = self.executor.resolved_ts_advanced().notified();
            let has_batches = observer.ready().now_or_never().is_some();
            let slot = if has_batches { Some(outbox.begin(Work::Batches).await?) } else { None };
            for _ in 0..STEP_BATCHES {
                let observed = if has_batches { observer.take() } else { Ok(None) };
                let observed = observed.map_err(|_| End::retry("the subscriber of the change feed is too slow"))?;
                self.advance(observed.as_deref(), &mut progress, outbox).await?;
                if observed.is_none() {
                    break;
                }
            }
            outbox.flush().await?;
            drop(slot);
            tokio::task::consume_budget().await;
            tokio::select! {
                biased;
                () = observer.ready() => {}
                _ = timeout(HEARTBEAT, advanced) => {}
            }
        }
    }

    /// Takes in a batch, if there is one, and the resolved timestamp that has been reached.
    async fn advance(
        &self,
        observed: Option<&Observed>,
        progress: &mut Progress,
        outbox: &mut Outbox,
    ) -> Result<(), End> {
        progress.awaited = progress.awaited.or_else(|| self.pair());
        // After both were taken: a peer that has led all the time has applied no snapshot in between.
        self.executor.raftstore().enter(&self.context)?;
        self.executor.old_disk_check().admit()?;
        if let Some(observed) = observed.filter(|observed| observed.index > progress.index) {
            self.apply(observed, progress, outbox).await?;
        }
        let is_reached = |pair: &mut ResolvedTs| pair.index <= progress.index || failpoint::is_on(FEED_RESOLVES_EARLY);
        if let Some(pair) = progress.awaited.take_if(is_reached).filter(|pair| pair.ts > progress.reached) {
            progress.reached = pair.ts;
            progress.locks.next_turn();
            self.resolve_lingering_locks(progress)?;
            self.reload_locks(progress).await?;
        }
        if let Some((index, locks)) = progress.reloaded.take_if(|(index, _)| *index <= progress.index)
            && index == progress.index
        {
            progress.locks.replace(locks);
        }
        progress.issued = progress.issued.max(progress.reached.min(progress.locks.bound()));
        outbox.resolve(progress.issued);
        Ok(())
    }

    /// Reads the locks again if those that the table has forgotten hold the feed back.
    async fn reload_locks(&self, progress: &mut Progress) -> Result<(), End> {
        if progress.reloaded.is_none() && progress.locks.needs_reload(progress.reached) {
            let view = self.view(progress.index)?;
            progress.locks.forget_all();
            let locks = scan::load_locks(&view.view, self.range(), &self.lock_memory).await?;
            progress.reloaded = Some((Raftstore::<E>::applied_index(&view)?, locks));
        }
        Ok(())
    }

    fn view(&self, index_min: u64) -> Result<RegionView<E::View>, End> {
        let view = self.executor.raftstore().replica_view(&self.context, index_min)?;
        view.ok_or_else(|| End::retry("the replica has not applied its log yet"))
    }

    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.lower, &self.upper)
    }

    fn pair(&self) -> Option<ResolvedTs> {
        self.executor.follow_resolved_ts(self.context.region_id, self.context.epoch.unwrap_or_default().version)
    }

    /// Registers, and sends what was committed before. The first resolved timestamp is sent even if the observer has
    /// lagged meanwhile, so that a busy range makes progress with every attempt.
    async fn start(&self, outbox: &mut Outbox) -> Result<(Observer, Progress), End> {
        let (raftstore, from) = (self.executor.raftstore(), outbox.resolved());
        raftstore.enter(&self.context)?;
        self.executor.old_disk_check().is_accepted().await?;
        check_not_standby(&raftstore.standby_mark(self.context.region_id))?;
        let pair = self.first_pair(outbox).await?;
        let observe = || raftstore.observe(self.context.region_id, self.lag_bytes_max);
        let observer = (!failpoint::is_on(FEED_VIEW_BEFORE_REGISTERING)).then(observe);
        let view = self.view(pair.index)?;
        let mut progress =
            Progress { index: Raftstore::<E>::applied_index(&view)?, reached: pair.ts, ..Progress::default() };
        let spans = progress.set_marks(&view.marks_record()?, self.range())?;
        let mark = raftstore.standby_mark_of(&view)?;
        check_not_standby(&mark)?;
        let safe_point = self.executor.safe_point().max(Timestamp(mark.copied_at));
        if from < safe_point {
            return Err(Status::invalid_argument(errors::snapshot_too_old(from.0, safe_point.0)).into());
        }
        progress.locks = scan::load_locks(&view.view, self.range(), &self.lock_memory).await?;
        // The view is taken first, because garbage collection may pass `from` while others scan.
        let _slot = outbox.begin(Work::Scan).await?;
        for span in spans.iter().rev() {
            scan::send_changes(&view.view, span, outbox).await?;
        }
        drop(view);
        progress.issued = pair.ts.min(progress.locks.bound());
        outbox.resolve(progress.issued);
        outbox.flush().await?;
        Ok((observer.unwrap_or_else(observe), progress))
    }

    async fn first_pair(&self, outbox: &mut Outbox) -> Result<ResolvedTs, End> {
        let began = Instant::now();
        while began.elapsed() < START_MAX {
            let advanced = self.executor.resolved_ts_started().notified();
            self.executor.raftstore().enter(&self.context)?;
            outbox.check_permission()?;
            if let Some(pair) = self.pair() {
                return Ok(pair);
            }
            // After a turn that found no quorum, the next one is not asked for at once.
            if timeout(HEARTBEAT, advanced).await.is_ok() && self.executor.resolved_ts(self.context.region_id).is_none()
            {
                tokio::time::sleep(HEARTBEAT / 10).await;
            }
        }
        Err(End::retry("the region has no resolved timestamp yet"))
    }

    /// Sends the changes of a batch, and updates the lock table.
    async fn apply(&self, observed: &Observed, progress: &mut Progress, outbox: &mut Outbox) -> Result<(), End> {
        if observed.changes_range {
            return Err(End::retry("the region is being split or merged"));
        }
        let (range, marks_key) = (self.range(), raft_keys::marks_key(self.context.region_id.0));
        let mut ops = observed.batch.ops().peekable();
        while let Some(op) = ops.next() {
            let mut hidden = progress.hidden.iter().map(Span::range);
            let (op, next) = (op?, ops.peek().and_then(|next| next.as_ref().ok()));
            let is_hidden = match op {
                WriteOp::Put { cf: Cf::Write, key, .. } => hidden.any(|it| it.contains(key)),
                WriteOp::DeleteRange { cf: Cf::Write, start, end } => {
                    hidden.any(|it| intersection(it, KeyRange::new(start, end)).is_some())
                }
                _ => false,
            };
            match op {
                _ if is_hidden => {}
                WriteOp::Put { cf: Cf::Write, key, value }
                    if range.contains(key) && progress.is_late(key, value, next, outbox.resolved())? =>
                {
                    self.report_late_commit(progress, outbox).await;
                }
                WriteOp::Put { cf: Cf::Write, key, value } if range.contains(key) => {
                    // The view of the next stream tells a range deletion from garbage collection and from a move.
                    let added = outbox.add_record(&self.executor.raftstore().engine().view(), key, value)?;
                    added.map_err(|_| End::retry("the value of a change has been removed"))?;
                }
                WriteOp::Put { cf: Cf::Lock, key, value } if range.contains(key) => progress.locks.put(key, value)?,
                WriteOp::Delete { cf: Cf::Lock, key } => progress.locks.remove(key),
                // It precedes the range deletions of its entry.
                WriteOp::Put { cf: Cf::Raft, key, value } if *key == marks_key => {
                    let marks = MarksRecord::decode(value).ok_or_else(|| End::retry("unreadable region marks"))?;
                    check_not_standby(&marks.standby)?;
                    progress.set_marks(&marks, range)?;
                }
                WriteOp::DeleteRange { cf: Cf::Lock, start, end } => {
                    progress.locks.remove_range(KeyRange::new(start, end));
                }
                WriteOp::DeleteRange { cf: Cf::Write, start, end } => {
                    // A store that has not learned of the cluster version yet leaves the history number as it is.
                    let timestamp = progress.history.max(outbox.resolved().next().0);
                    outbox.add_range(Kind::RangeDeleted, KeyRange::new(start, end), timestamp);
                }
                _ => {}
            }
            if outbox.is_full() {
                outbox.next_step().await?;
            }
        }
        progress.index = observed.index;
        Ok(())
    }

    /// Tells the subscriber of a commit that it cannot be sent any more.
    async fn report_late_commit(&self, progress: &mut Progress, outbox: &mut Outbox) {
        // As a rule the executor has seen it coming, and has raised the history number for all copies.
        if progress.history_min <= outbox.resolved().0 {
            // If this fails, at least this subscriber is told.
            drop(self.executor.invalidate_copies(&self.context).await);
            progress.history_min = outbox.resolved().next().0;
        }
        outbox.add_range(Kind::Invalidated, self.range(), progress.history_min);
    }

    /// Resolves the locks of decided and of expired transactions in the background: their clients may be gone, or wait
    /// for the standby before they send the commits, and nobody else may ever read their keys.
    fn resolve_lingering_locks(&self, progress: &mut Progress) -> Result<(), End> {
        let is_idle = progress.resolving.as_ref().is_none_or(JoinHandle::is_finished);
        let Some(client) = self.client.as_ref().filter(|_| is_idle) else { return Ok(()) };
        let (is_hurried, now, mut locks) = (self.executor.is_hurried(), progress.reached, Vec::new());
        let (locks_max, expired_by) = match is_hurried {
            true => (HURRIED_LOCKS_MAX, now),
            false => (RESOLVE_LOCKS_MAX, Timestamp::compose(now.physical_ms().saturating_sub(GRACE_MS), 0)),
        };
        for key in progress.locks.lingering(now).take(locks_max) {
            if let Some(record) = self.executor.raftstore().engine().view().get(Cf::Lock, key)? {
                locks.push(lock_to_wire(Lock::decode(&record)?.info(&Key::from_encoded(key.clone()))?));
            }
        }
        if !locks.is_empty() {
            let client = client.clone();
            // What fails is tried again with a later pair.
            progress.resolving = Some(tokio::spawn(async move {
                client.finish_decided_locks(locks, expired_by).await;
                tokio::time::sleep(RESOLVE_PAUSE).await;
            }));
        }
        Ok(())
    }
}

/// A standby has changes that a promotion may remove again.
fn check_not_standby(mark: &StandbyMark) -> Result<(), RegionError> {
    if mark.state == StandbyState::Standby {
        return Err(RegionError::read_only("a standby has no change feed; subscribe to the primary cluster"));
    }
    Ok(())
}
