//! The steps of a recovery on a running store. Each runs in the raft loop that owns the region, between two of its
//! iterations, so that nothing else touches the replica meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use futures_channel::oneshot;
use nokv_engine::{Engine, LogBatch, WriteBatch};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::recovery_step::{self, Action};
use nokv_proto::nokvpb::{RecoveryStep, StoreReport};
use nokv_proto::version::Feature;
use nokv_transport::{PeerId, RegionId};

use super::doubt::{completion, is_settled, lagging_source};
use super::rewrite::Rewrite;
use super::{RecoveryError, Retirement, Stage, report, require, unapplied};
use crate::apply::replay;
use crate::merge::Source;
use crate::message::StoreMessage;
use crate::records::{ApplyRecord, Liveness, RegionRecord};
use crate::store::{Job, Store};
use crate::{Logged, MonotonicTime, Raftstore, RegionExt as _};

/// Attempts to read a report, during which a retired replica may be removed.
const REPORT_ATTEMPTS_MAX: usize = 3;

/// The result of one attempt at a step.
enum Attempt {
    Done,
    /// The log carries entries that this source of a merge must apply first.
    Carries(Box<Source>),
    /// The replica has not come to rest.
    Later,
    /// Another raft loop owns the region.
    Elsewhere,
}

impl<E: Engine> Raftstore<E> {
    /// Refuses the steps of every other claim from now on. A report waits for each raft loop, so the next one shows
    /// the steps that were being executed; only a retirement that has begun may reach the disk later.
    #[doc(hidden)]
    pub fn claim_for_recovery(&self, claim: u64) {
        self.delegates().retirements().claim.store(claim, Ordering::SeqCst);
    }

    /// Reports all replicas and tombstones. It reads the end of every log.
    ///
    /// # Errors
    /// The disk fails, or the store is stopping.
    pub async fn report_replicas(&self) -> Result<StoreReport, RecoveryError> {
        let (mut serving, mut log) = (BTreeSet::new(), None);
        for slot in 0..self.mailboxes().len() {
            let look = |store: &mut Store, _| {
                let serving = store.peers().filter(|peer| peer.is_serving()).map(|peer| peer.region().id);
                Ok(Some((serving.collect::<Vec<_>>(), store.context().log.clone())))
            };
            let (regions, of_store) = self.in_loop(slot, look).await?;
            serving.extend(regions);
            log = Some(of_store);
        }
        let log = log.ok_or(RecoveryError::Stopping)?;
        let read = || report::read(self.engine(), log.as_ref());
        let mut report = (1..REPORT_ATTEMPTS_MAX).fold(read(), |report, _| report.or_else(|_| read()))?;
        for replica in &mut report.replicas {
            replica.is_serving = replica.region.as_ref().is_some_and(|region| serving.contains(&region.id));
        }
        Ok(StoreReport { claim: self.delegates().retirements().claim.load(Ordering::SeqCst), ..report })
    }

    /// Executes a step, and returns when it is on disk. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// See [`RecoveryError`]. If the disk fails, the store stops.
    pub async fn execute_recovery_step(&self, step: RecoveryStep) -> Result<(), RecoveryError> {
        self.cluster_version().require(Feature::Recovery)?;
        let region = RegionId(step.region_id);
        require(step.store_id == self.store_id().0, region, "the step is for another store")?;
        let action = step.action.ok_or(RecoveryError::Refused { region, reason: "the step is unknown" })?;
        let execute = move |it: &mut Step<'_, E>| it.execute(&action, step.claim);
        while let Attempt::Carries(source) = self.at_owner(region, execute.clone()).await? {
            self.at_owner(source.region.region_id(), move |it| it.complete(&source)).await?;
        }
        Ok(())
    }

    /// Repeats `work` in the raft loop that owns `region` until it is done.
    async fn at_owner(
        &self,
        region: RegionId,
        work: impl Fn(&mut Step<'_, E>) -> Result<Attempt, RecoveryError> + Clone + Send + 'static,
    ) -> Result<Attempt, RecoveryError> {
        loop {
            let (engine, work) = (self.engine().clone(), work.clone());
            let attempt = move |store: &mut Store, now| {
                let attempt = work(&mut Step { engine: &engine, store, region, now })?;
                Ok(Some(attempt).filter(|attempt| !matches!(attempt, Attempt::Later)))
            };
            match self.in_loop(self.router().slot_of(region), attempt).await? {
                Attempt::Elsewhere => {}
                done => return Ok(done),
            }
        }
    }

    /// The replicas that a recovery has released, and that still take up space.
    pub fn released_replicas(&self) -> Vec<Region> {
        let delegates = self.delegates();
        let table = delegates.table().read();
        let released =
            table.delegates.iter().filter(|(id, it)| it.is_retired() && delegates.retirements().is_released(**id));
        released.map(|(_, delegate)| Region::clone(&delegate.state().region)).collect()
    }

    /// Runs `work` in each iteration of a raft loop until it has a result.
    async fn in_loop<T: Send + 'static>(
        &self,
        slot: usize,
        mut work: impl FnMut(&mut Store, MonotonicTime) -> Result<Option<T>, RecoveryError> + Send + 'static,
    ) -> Result<T, RecoveryError> {
        let (done, result) = oneshot::channel();
        let mut done = Some(done);
        let job = Job::new(move |store, now| {
            let Some(result) = work(store, now).transpose() else { return Ok(false) };
            let failure = if let Err(RecoveryError::Store(error)) = &result { Err(error.clone()) } else { Ok(true) };
            // The caller may have given up.
            let _ = done.take().map(|done| done.send(result));
            failure
        });
        self.router().submit(slot, job);
        result.await.unwrap_or(Err(RecoveryError::Stopping))
    }
}

struct Step<'a, E> {
    engine: &'a E,
    store: &'a mut Store,
    region: RegionId,
    now: MonotonicTime,
}

impl<E: Engine> Step<'_, E> {
    fn execute(&mut self, action: &Action, claim: u64) -> Result<Attempt, RecoveryError> {
        let context = self.store.context().clone();
        let retirements = context.delegates.retirements();
        // A bar that is in force must reach the disk, whoever has claimed the store since.
        let is_barred = matches!(action, Action::Retire(retire) if retirements.bars(self.region, retire.peer_floor));
        let is_claimed = claim == 0 || claim == retirements.claim.load(Ordering::SeqCst);
        require(is_claimed || is_barred, self.region, "the store has restarted, or another run has taken over")?;
        if let Action::Retire(retire) = action
            && !is_barred
        {
            // First, since a split in another loop looks here after it has created the replica.
            let retirement = Retirement { stage: Stage::Retired, peer_floor: PeerId(retire.peer_floor) };
            retirements.set(self.region, retirement);
        }
        if context.mailboxes.slot_of(self.region) != context.slot {
            return Ok(Attempt::Elsewhere);
        }
        if !self.store.retire_if_barred(self.region) {
            return Ok(Attempt::Later);
        }
        let retired = self.retired()?;
        if retired.is_some() && !self.store.has_peer(self.region) && !matches!(action, Action::Retire(_)) {
            // Its parent's split is applied, but not reported to the raft loop yet.
            return Ok(Attempt::Later);
        }
        match action {
            Action::Retire(_) => self.record(retirements.get(self.region))?,
            Action::ApplyLog(step) => return self.apply_log(step, retired),
            Action::Rewrite(step) => self.rewrite(step, retired)?,
            Action::Create(step) => self.create(step)?,
            Action::Release(_) => self.record(retired.map(|(_, it)| Retirement { stage: Stage::Released, ..it }))?,
            Action::Discard(_) => {
                let is_released = retired.is_none_or(|(_, retirement)| retirement.stage == Stage::Released);
                require(is_released, self.region, "the replica is not released")?;
                self.store.give_way(self.region);
            }
        }
        Ok(Attempt::Done)
    }

    /// The region as this store has it, if it has the data.
    fn replica(&self, region: RegionId) -> Result<Option<Region>, RecoveryError> {
        let view = self.engine.view();
        if !RegionRecord::exists(&view, region)? {
            return Ok(None);
        }
        let RegionRecord { liveness, region } = RegionRecord::load(&view, region)?;
        Ok(matches!(liveness, Liveness::Normal | Liveness::Merging(_)).then_some(region))
    }

    /// The replica, if it is durably retired.
    fn retired(&self) -> Result<Option<(Region, Retirement)>, RecoveryError> {
        let store = self.store.context().delegates.store();
        let both = self.replica(self.region)?.zip(Retirement::load(&self.engine.view(), self.region)?);
        Ok(both.filter(|(region, retirement)| region.peer_on(store).is_some_and(|peer| retirement.bars(peer.id))))
    }

    fn expect_retired(&self, retired: Option<(Region, Retirement)>) -> Result<(Region, Retirement), RecoveryError> {
        let refused = RecoveryError::Refused { region: self.region, reason: "this store has no retired replica of it" };
        retired.filter(|(_, retirement)| retirement.stage == Stage::Retired).ok_or(refused)
    }

    fn record(&self, retirement: Option<Retirement>) -> Result<(), RecoveryError> {
        let Some(retirement) = retirement else { return Ok(()) };
        let mut batch = WriteBatch::new();
        retirement.put(self.region, &mut batch);
        self.engine.write(&batch, true)?;
        self.store.context().delegates.retirements().set(self.region, retirement);
        Ok(())
    }

    fn apply_log(
        &mut self,
        step: &recovery_step::ApplyLog,
        retired: Option<(Region, Retirement)>,
    ) -> Result<Attempt, RecoveryError> {
        let (_, retirement) = self.expect_retired(retired)?;
        let (context, view) = (self.store.context().clone(), self.engine.view());
        let tail = unapplied(context.log.as_ref(), self.region, &ApplyRecord::load(&view, self.region)?)?;
        match lagging_source((&view, context.log.as_ref()), context.delegates.store(), &tail)? {
            Some(source) => Ok(Attempt::Carries(Box::new(source))),
            None => self.replay(retirement, None, &step.rolled_back_source_ids),
        }
    }

    fn replay(
        &mut self,
        retirement: Retirement,
        committed: Option<u64>,
        rolled_back: &[u64],
    ) -> Result<Attempt, RecoveryError> {
        let (context, view) = (self.store.context().clone(), self.engine.view());
        let (delegates, record) = (&context.delegates, |region| Retirement::load(&view, region));
        let may_take = |source: RegionId, peer: PeerId| {
            let is_retired = matches!(record(source), Ok(Some(it)) if it.stage == Stage::Retired && it.bars(peer.0));
            let is_split_off = RegionRecord::exists(&view, source).is_ok_and(|exists| !exists);
            (is_retired || is_split_off) && !rolled_back.contains(&source.0)
        };
        let store = (delegates.store(), delegates.safe_point().clone());
        let mut done = replay((&view, context.log.as_ref()), store, self.region, committed, &may_take)?;
        for id in &done.regions {
            let floor = record(*id)?.map_or(PeerId(0), |known| known.peer_floor);
            let retirement = Retirement { peer_floor: retirement.peer_floor.max(floor), ..retirement };
            retirement.put(*id, &mut done.batch);
            delegates.retirements().set(*id, retirement);
        }
        self.engine.write(&done.batch, true)?;
        slog::info!(context.logger, "recovery applied the rest of the log"; "region" => Logged(self.region));
        self.store.reload(&self.engine.view(), self.region, &done.regions, self.now)?;
        for (source, successor) in done.merged {
            self.store.notify(source, StoreMessage::Merged(source, successor));
        }
        Ok(Attempt::Done)
    }

    /// Brings a merge's source up to the entry that froze it. That needs no claim, since the entries are committed.
    fn complete(&mut self, source: &Source) -> Result<Attempt, RecoveryError> {
        let (context, view) = (self.store.context().clone(), self.engine.view());
        if context.mailboxes.slot_of(self.region) != context.slot {
            return Ok(Attempt::Elsewhere);
        }
        let missing = completion((&view, context.log.as_ref()), context.delegates.store(), source)?;
        let Some(append) = missing else { return Ok(Attempt::Done) };
        if !self.store.has_peer(self.region) || !self.store.retire_if_barred(self.region) {
            return Ok(Attempt::Later);
        }
        let (_, retirement) = self.expect_retired(self.retired()?)?;
        context.log.write(&LogBatch { ops: vec![append], ..LogBatch::default() }, true)?;
        self.replay(retirement, Some(source.commit), &[])
    }

    fn rewrite(
        &mut self,
        step: &recovery_step::Rewrite,
        retired: Option<(Region, Retirement)>,
    ) -> Result<(), RecoveryError> {
        if self.is_written(step.regions.first())? {
            return Ok(());
        }
        let (old, retirement) = self.expect_retired(retired)?;
        let (context, view) = (self.store.context().clone(), self.engine.view());
        let (log, store) = (context.log.as_ref(), context.delegates.store());
        let tail = unapplied(log, self.region, &ApplyRecord::load(&view, self.region)?)?;
        let is_applied = is_settled((&view, log), store, &old, &tail)?;
        require(is_applied, self.region, "its log is not applied")?;
        require(step.epoch == old.region_epoch, self.region, "its epoch has changed")?;
        let is_barred = step.regions.iter().flat_map(|region| &region.peers).any(|peer| retirement.bars(peer.id));
        require(!is_barred, self.region, "the new peer id is too low")?;
        let rewrite = Rewrite {
            old: Some(&old),
            regions: &step.regions,
            term: step.term,
            timestamp: Some(step.timestamp),
            standby: Default::default(),
            unfinished_restore: step.unfinished_restore,
        };
        rewrite.check(&view, store, self.region)?;
        self.write(&rewrite, retirement.peer_floor)
    }

    fn create(&mut self, step: &recovery_step::Create) -> Result<(), RecoveryError> {
        let regions = step.region.as_slice();
        if self.is_written(regions.first())? {
            return Ok(());
        }
        let delegates = self.store.context().delegates.clone();
        let standby = delegates.marks().newest_standby();
        let rewrite = Rewrite {
            old: None,
            regions,
            term: step.term,
            timestamp: Some(step.timestamp),
            standby,
            unfinished_restore: None,
        };
        rewrite.check(&self.engine.view(), delegates.store(), self.region)?;
        let admit =
            |new: &Region| new.id == self.region.0 && delegates.admit(self.region, &new.start_key, &new.end_key);
        require(regions.iter().all(admit), self.region, "another replica on this store overlaps its range")?;
        self.write(&rewrite, PeerId(0))?;
        delegates.end_coming(self.region);
        Ok(())
    }

    /// True if the step that writes `first` was executed before.
    fn is_written(&self, first: Option<&Region>) -> Result<bool, RecoveryError> {
        let Some((first, peer)) = first.and_then(|first| Some((first, first.peers.first()?))) else { return Ok(false) };
        let is_same = |now: Region| now.peer(PeerId(peer.id)).is_some() && now.epoch().version >= first.epoch().version;
        Ok(self.replica(first.region_id())?.is_some_and(is_same))
    }

    fn write(&mut self, rewrite: &Rewrite<'_>, peer_floor: PeerId) -> Result<(), RecoveryError> {
        let context = self.store.context().clone();
        let ids: Vec<_> = rewrite.regions.iter().map(Region::region_id).collect();
        let (survivor, mut records) = (Retirement { stage: Stage::Survivor, peer_floor }, WriteBatch::new());
        ids.iter().for_each(|id| survivor.put(*id, &mut records));
        context.delegates.digests().remove_result(self.region, &mut records);
        rewrite.write(self.engine, context.log.as_ref(), records)?;
        for region in rewrite.regions {
            slog::warn!(context.logger, "recovery made this replica the only member";
                "region" => region.id, "version" => region.epoch().version);
            context.delegates.retirements().set(region.region_id(), survivor);
        }
        Ok(self.store.reload(&self.engine.view(), self.region, &ids, self.now)?)
    }
}
