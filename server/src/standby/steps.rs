//! A store's side of replication: it checks a step against the region and its standby mark, and proposes its writes.
//! The mark is checked again when they are applied; see [`nokv_raftstore::marks`].

use bytes::Bytes;
use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_EPOCH, STANDBY_APPLIES_BELOW_SAFE_POINT, STANDBY_SKIPS_TRIM};
use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_percolator::{Key, KeyError, ReadPoint, Scan, Timestamp};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::standby_step_request::{State, Step, Subject};
use nokv_proto::nokvpb::{StandbyChange, StandbyStepRequest, StandbyStepResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{self, Instruction, Span, Stage, StandbyMark, StandbyState};
use nokv_raftstore::{RegionError, RegionExt as _, RegionView, RequestContext};

use super::versions::{self, STEP_BYTES, SyncRange};
use crate::executor::{ExecuteError, Executor};
use crate::service::{lock_to_wire, request_context};
use crate::uncached::Uncached;

/// The most changes in a request, and the most keys that a step examines.
const KEYS_MAX: usize = 4_096;

/// Runs the steps of replicators on one store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StandbySteps<E: Engine> {
    executor: Executor<E>,
    cluster_id: u64,
}

/// Why a step was not done.
enum Failure {
    Region(RegionError),
    Fenced,
    Refused(ErrorCode, String),
}

type Result<T> = std::result::Result<T, Failure>;

/// A step under way.
struct Run<'a, E: Engine> {
    executor: &'a Executor<E>,
    request: &'a StandbyStepRequest,
    context: RequestContext,
    view: RegionView<E::View>,
    limit: usize,
    response: &'a mut StandbyStepResponse,
}

/// The part of a request's range that lies in the region, in encoded keys.
struct Part {
    lower: Bytes,
    upper: Bytes,
    /// The user key at which the rest begins.
    rest: Option<Bytes>,
}

impl<E: Engine> StandbySteps<E> {
    /// For the regions of `executor`, which belong to the cluster `cluster_id`.
    pub fn new(executor: Executor<E>, cluster_id: u64) -> Self {
        Self { executor, cluster_id }
    }

    /// Runs a step.
    pub async fn step(&self, request: &StandbyStepRequest) -> StandbyStepResponse {
        let mut response = StandbyStepResponse::default();
        match self.run(request, &mut response).await {
            Ok(()) => {}
            Err(Failure::Fenced) => response.fenced = true,
            Err(Failure::Refused(code, text)) => (response.code, response.refused) = (code.name().to_owned(), text),
            Err(Failure::Region(error)) => {
                response = StandbyStepResponse { region_error: Some(Box::new(error.into())), ..Default::default() };
            }
        }
        response
    }

    async fn run(&self, request: &StandbyStepRequest, response: &mut StandbyStepResponse) -> Result<()> {
        let (step, state) = self.check(request)?;
        let context = request_context(request.context.as_ref()).or_else(|status| invalid(status.message()))?;
        let context = RequestContext { replica_read: false, stale_read: false, ..context };
        let (executor, view) = (&self.executor, self.executor.view_for_step(&context).await?);
        if request.needs_room {
            executor.raftstore().check_room(&view.region, &context)?;
        }
        let limit = usize::try_from(request.limit).ok().filter(|it| (1..KEYS_MAX).contains(it)).unwrap_or(KEYS_MAX);
        let mut run = Run { executor, request, context, view, limit, response };
        let mark = run.report_mark()?;
        match step {
            Step::Inspect => match request.subject() {
                Subject::AnyKey => run.inspect(),
                Subject::RawKeys => run.find_raw_keys(),
                subject => run.list_changes(subject == Subject::Changes),
            },
            Step::Export => run.export().await,
            Step::Mark => run.mark(mark, state).await,
            Step::Apply => run.enter_epoch(mark).await?.apply().await,
            Step::Sync => run.enter_epoch(mark).await?.sync().await,
            Step::Trim => run.enter_epoch(mark).await?.trim().await,
        }
    }

    fn check(&self, request: &StandbyStepRequest) -> Result<(Step, State)> {
        // Both are temporary: this store may not have heard from placement yet.
        let busy = |reason: String| RegionError::ServerIsBusy { reason, backoff_ms: 200 };
        self.executor.raftstore().cluster_version().require(Feature::Standby).map_err(|it| busy(it.to_string()))?;
        if self.cluster_id == 0 {
            return Err(busy("this node has not joined its cluster yet".to_owned()).into());
        }
        if request.cluster_id != self.cluster_id {
            let (ours, theirs) = (self.cluster_id, request.cluster_id);
            let text = format!("cluster id mismatch: this is cluster {ours}, but the request is for cluster {theirs}");
            return Err(Failure::Refused(ErrorCode::Refused, text));
        }
        let (Ok(step), Ok(state), Ok(_)) =
            (Step::try_from(request.step), State::try_from(request.state), Subject::try_from(request.subject))
        else {
            return invalid("unknown step, state or subject");
        };
        if request.epoch == 0 && !matches!(step, Step::Inspect | Step::Export) {
            return invalid("the step needs an epoch");
        }
        if request.timestamp == u64::MAX || request.timestamp == 0 && matches!(step, Step::Sync | Step::Export) {
            return invalid("the step needs a timestamp that the primary has allocated");
        }
        if request.changes.len() > KEYS_MAX {
            return invalid(&format!("{} changes exceed the limit of {KEYS_MAX}", request.changes.len()));
        }
        if request.changes.iter().any(|change| change.key.len() > Key::USER_KEY_BYTES_MAX) {
            return invalid(&format!("a key exceeds the limit of {} bytes", Key::USER_KEY_BYTES_MAX));
        }
        Ok((step, state))
    }
}

impl<E: Engine> Run<'_, E> {
    fn report_mark(&mut self) -> Result<StandbyMark> {
        let marks = self.view.marks()?;
        self.response.set_state(match marks.standby.state {
            StandbyState::Open => State::Open,
            StandbyState::Draining => State::Draining,
            _ => State::Standby,
        });
        (self.response.epoch, self.response.history) = (marks.standby.epoch, marks.history);
        self.response.safe_point = self.executor.safe_point().0;
        Ok(marks.standby)
    }

    async fn mark(&mut self, mark: StandbyMark, state: State) -> Result<()> {
        let StandbyStepRequest { epoch, timestamp, .. } = *self.request;
        let is_set = (epoch, state) == (mark.epoch, self.response.state());
        let (step, new_state) = match state {
            State::Open => (marks::Step::MarkOpen, StandbyState::Open),
            State::Draining => (marks::Step::MarkDraining, StandbyState::Draining),
            State::Standby => (marks::Step::MarkStandby, StandbyState::Standby),
        };
        let is_allowed = is_set
            || failpoint::is_on(STANDBY_ACCEPTS_OLD_EPOCH)
            || epoch > mark.epoch && self.executor.is_mark_due(epoch, new_state).await?;
        if !is_allowed {
            return Err(Failure::Fenced);
        }
        if !is_set || state == State::Open && timestamp > mark.opened_at {
            self.propose(step, timestamp, |_| WriteBatch::new()).await?;
            // Under the same epoch of the region, and with all that was written before the mark.
            let context = RequestContext { epoch: Some(self.view.epoch()), ..self.context.clone() };
            self.view = self.executor.view_for_step(&context).await?;
        }
        self.report_mark().map(drop)
    }

    /// Checks that the region is a standby's, and raises its epoch to the request's.
    async fn enter_epoch(mut self, mark: StandbyMark) -> Result<Self> {
        if mark.state != StandbyState::Standby && !failpoint::is_on(STANDBY_ACCEPTS_OLD_EPOCH) {
            return Err(Failure::Fenced);
        }
        if self.request.epoch > mark.epoch {
            self.mark(mark, State::Standby).await?;
        } else if self.request.epoch < mark.epoch && !failpoint::is_on(STANDBY_ACCEPTS_OLD_EPOCH) {
            return Err(Failure::Fenced);
        }
        Ok(self)
    }

    fn inspect(self) -> Result<()> {
        let part = Part::of(self.request, &self.view.region)?;
        let (found, resume_at) = self.executor.checked(versions::inspect(&self.view.view, part.range(), self.limit))?;
        (self.response.found, self.response.resume_key) = (found, part.resume_key(resume_at));
        Ok(())
    }

    fn find_raw_keys(self) -> Result<()> {
        let found = versions::has_raw_keys(&self.view.view, self.view.region.range());
        self.response.has_raw_keys = self.executor.checked(found)?;
        Ok(())
    }

    fn list_changes(self, with_values: bool) -> Result<()> {
        let (part, since) = (Part::of(self.request, &self.view.region)?, Timestamp(self.request.timestamp));
        let spans = self.view.marks_record()?.spans(part.range());
        let changed = versions::changed(&self.view.view, part.range(), &spans, since, self.limit, with_values);
        let changed = self.executor.checked(changed)?;
        (self.response.changes, self.response.previous) = changed.values.into_iter().unzip();
        (self.response.records, self.response.resume_key) = (changed.keys, part.resume_key(changed.resume_at));
        Ok(())
    }

    async fn export(self) -> Result<()> {
        let (part, version) = (Part::of(self.request, &self.view.region)?, Timestamp(self.request.timestamp));
        let context = RequestContext { epoch: Some(self.view.epoch()), ..self.context };
        drop(self.view);
        if !part.upper.is_empty() && part.lower >= part.upper {
            return Ok(());
        }
        let view = self.executor.view_to_copy(&context, (part.lower.clone(), part.upper.clone()), version).await??;
        // Restored keys have old commit timestamps, but belong to the copy that the feed asks for when they appear.
        let is_empty =
            |span: &Span| span.stage == Stage::Hidden || span.stage == Stage::Restored && version.0 < span.history;
        let (is_empty, end) = Executor::<E>::leading_spans(&view, part.range(), is_empty)?;
        let behind = (end != part.upper).then(|| Key::encode(&Key::first_from(&end)));
        let behind = behind.filter(|key| part.range().contains(key.as_encoded()));
        if is_empty {
            self.response.resume_key = part.resume_key(behind);
            return Ok(());
        }
        let (range, read) = (KeyRange::new(&part.lower, &end), ReadPoint::snapshot(version));
        let scan = Scan { range, read, limit: self.limit, bytes_max: STEP_BYTES, key_only: false, reverse: false };
        let reply = self
            .executor
            .report_missing_value(context.region_id, self.executor.checked(scan.execute(&Uncached(view.view))))?;
        let last = reply.pairs.last().filter(|_| reply.pairs.len() == self.limit);
        let next = last.map(|last| Key::encode(&[&last.key[..], &[0]].concat()));
        let resume_at = reply.resume_at.or(next).filter(|key| range.contains(key.as_encoded())).or(behind);
        let mut changes = Vec::with_capacity(reply.pairs.len());
        for pair in reply.pairs {
            match pair.result {
                Ok(found) => {
                    let (key, value, commit_ts) = (pair.key, found.value, found.commit_ts.0);
                    changes.push(StandbyChange { key, value, commit_ts, ..StandbyChange::default() });
                }
                Err(KeyError::Locked(lock)) => self.response.locks.push(lock_to_wire(lock)),
                Err(error) => return Err(error.into()),
            }
        }
        if self.response.locks.is_empty() {
            (self.response.changes, self.response.resume_key) = (changes, part.resume_key(resume_at));
        }
        Ok(())
    }

    async fn apply(mut self) -> Result<()> {
        let changes = &self.request.changes;
        if changes.iter().any(|it| it.start_ts == 0 || it.commit_ts < it.start_ts || it.commit_ts == u64::MAX) {
            return invalid("a change needs a start timestamp, and a commit timestamp that is not below it");
        }
        changes.iter().try_for_each(|change| self.view.region.check_key(Key::encode(&change.key).as_encoded()))?;
        // What lies at or below the safe point was applied before, and the deletion that hides it may be gone.
        let is_new = |change: &StandbyChange, safe_point: Timestamp| {
            change.commit_ts > safe_point.0 || failpoint::is_on(STANDBY_APPLIES_BELOW_SAFE_POINT)
        };
        self.write(marks::Step::Fenced, 0, changes, is_new).await
    }

    async fn sync(mut self) -> Result<()> {
        let StandbyStepRequest { ref changes, ref start_key, ref end_key, timestamp, after_ts, .. } = *self.request;
        let is_valid = |pair: &StandbyChange| {
            !pair.delete && pair.commit_ts <= timestamp && KeyRange::new(start_key, end_key).contains(&pair.key)
        };
        if !changes.iter().all(is_valid) || !changes.is_sorted_by(|one, next| one.key < next.key) {
            return invalid("the pairs must be in key order, within the range, and not above the timestamp");
        }
        if after_ts >= timestamp {
            return invalid("the timestamp must be above the resolved timestamp");
        }
        let part = Part::of(self.request, &self.view.region)?;
        let within = changes.partition_point(|pair| part.rest.as_ref().is_none_or(|rest| pair.key < *rest));
        let (pairs, at) = (changes.get(..within).unwrap_or_default(), Timestamp(timestamp));
        let (range, limit) = (part.range(), self.limit);
        let sync = SyncRange { range, pairs, timestamp: at, after_ts: Timestamp(after_ts), limit };
        let (differences, resume_at) = self.executor.checked(sync.differences(&self.view.view))?;
        // The versions in between are skipped: the mark refuses reads there, and the history number tells feeds and
        // backups not to continue across it.
        let step = if after_ts == 0 { marks::Step::Copy } else { marks::Step::Sync };
        self.write(step, timestamp, &differences, |_, safe_point| safe_point <= at).await?;
        let safe_point = self.executor.safe_point();
        if safe_point > at {
            return Err(KeyError::BelowSafePoint { ts: at, safe_point }.into());
        }
        self.response.resume_key = part.resume_key(resume_at);
        Ok(())
    }

    async fn trim(self) -> Result<()> {
        let StandbyStepRequest { timestamp, highest_ts, history_ts, .. } = *self.request;
        let part = Part::of(self.request, &self.view.region)?;
        let above = if failpoint::is_on(STANDBY_SKIPS_TRIM) { Timestamp::MAX } else { Timestamp(timestamp) };
        let trimmed = self.executor.checked(versions::trim(&self.view.view, part.range(), above, self.limit))?;
        self.response.highest_ts = trimmed.highest_ts;
        if highest_ts != 0 && trimmed.highest_ts > highest_ts {
            self.response.resume_key = Some(self.request.start_key.clone());
            return Ok(());
        }
        // Also where nothing is removed: the new primary's changes may lie below this cluster's last backup.
        if !trimmed.batch.is_empty() || history_ts > self.response.history {
            self.propose(marks::Step::Fenced, history_ts, |_| trimmed.batch).await?;
        }
        (self.response.records, self.response.resume_key) = (trimmed.records, part.resume_key(trimmed.resume_at));
        Ok(())
    }

    /// Writes the `changes` that `is_wanted` at the safe point, in proposals of a limited size.
    async fn write(
        &mut self,
        step: marks::Step,
        history: u64,
        mut changes: &[StandbyChange],
        is_wanted: impl Fn(&StandbyChange, Timestamp) -> bool,
    ) -> Result<()> {
        // A copy changes the marks also where there is nothing to write.
        let mut is_due = history != 0 && self.instruction(step, history).check(&self.view.marks()?)?.is_some();
        while is_due || !changes.is_empty() {
            let mut bytes = 0;
            let fitting = changes.iter().take_while(|change| {
                bytes += 2 * change.key.len() + change.value.len();
                bytes <= STEP_BYTES
            });
            let (now, later) = changes.split_at(fitting.count().max(1).min(changes.len()));
            if now.iter().any(|change| !change.delete) {
                let bytes = now.iter().map(|change| change.key.len() + change.value.len()).sum();
                self.executor.admit_data(&self.view.region, &self.context, bytes).await?;
            }
            let mut records = 0;
            let ops = |safe_point| {
                let mut batch = WriteBatch::new();
                for change in now.iter().filter(|change| is_wanted(change, safe_point)) {
                    versions::put(change, &mut batch);
                    records += 1;
                }
                batch
            };
            self.propose(step, history, ops).await?;
            self.response.records += records;
            (changes, is_due) = (later, false);
        }
        Ok(())
    }

    async fn propose(&self, step: marks::Step, ts: u64, ops: impl FnOnce(Timestamp) -> WriteBatch) -> Result<()> {
        Ok(self.executor.replicate_step(&self.view, self.instruction(step, ts), ops).await?)
    }

    fn instruction(&self, step: marks::Step, ts: u64) -> Instruction<'static> {
        let after_ts = if step == marks::Step::Sync { self.request.after_ts } else { 0 };
        Instruction { after_ts, ..Instruction::of_standby(step, self.request.epoch, ts) }
    }
}

impl Part {
    fn of(StandbyStepRequest { start_key, end_key, .. }: &StandbyStepRequest, region: &Region) -> Result<Self> {
        if !end_key.is_empty() && end_key < start_key {
            return invalid("the range ends before it starts");
        }
        let lower = Key::encode(start_key).into_encoded();
        region.check_key(&lower)?;
        // A region that was split among raw keys has bounds that encode no key.
        let end = (!region.end_key.is_empty()).then(|| Bytes::from(Key::first_from(&region.end_key)));
        let rest = end.filter(|end| end_key.is_empty() || end < end_key);
        let upper = match &rest {
            Some(_) => region.end_key.clone(),
            None if end_key.is_empty() => Bytes::new(),
            None => Key::encode(end_key).into_encoded(),
        };
        Ok(Self { lower, upper, rest })
    }

    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.lower, &self.upper)
    }

    fn resume_key(&self, resume_at: Option<Key>) -> Option<Bytes> {
        resume_at.map(|key| Key::first_from(key.as_encoded()).into()).or_else(|| self.rest.clone())
    }
}

fn invalid<T>(why: &str) -> Result<T> {
    Err(Failure::Refused(ErrorCode::InvalidInput, format!("invalid replication step: {why}")))
}

impl From<RegionError> for Failure {
    fn from(error: RegionError) -> Self {
        Self::Region(error)
    }
}

impl From<ExecuteError> for Failure {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::Region(error) => Self::Region(error),
            error => Self::Region(RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 }),
        }
    }
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::BelowSafePoint { ts, safe_point } => {
                Self::Refused(ErrorCode::SnapshotTooOld, errors::snapshot_too_old(ts.0, safe_point.0))
            }
            error => Self::Refused(ErrorCode::Refused, error.to_string()),
        }
    }
}
