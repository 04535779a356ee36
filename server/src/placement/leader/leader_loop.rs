//! The one task that decides. What has arrived while the last batch was replicated is the next batch: all of it is
//! decided in order on the state in memory, proposed as one batch, and answered when that is applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_access::Caller;
use nokv_engine::{Engine, WriteBatch};
use nokv_placement::regions::Report;
use nokv_placement::state::{Command, IDS_MAX, LoadError, Reply, Settings, State};
use nokv_proto::accesspb::AccessChange;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::pdpb::RegionHeartbeatResponse;
use nokv_proto::version::Version;
use nokv_raftstore::{Proposal, RegionExt as _, Role, StoreError, StoreId};
use parking_lot::Mutex;
use slog::{info, warn};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use super::clock::Clock;
use super::history::Witness;
use super::leader_state::LeaderState;
use super::settings::StateWork;
use super::upgrade::Finished;
use crate::placement::host::StatedSetting;
use crate::placement::host::context;
use crate::placement::{PLACEMENT_REGION, Placement, PlacementError};

/// How often it is looked whether this node leads, and whether a bound or ids run out.
const LOOK: Duration = Duration::from_millis(100);
/// How often the cluster is looked at as a whole, in milliseconds.
const TICK_MS: u64 = 2_000;
/// Requests decided in one batch.
const JOBS_MAX: usize = 256;
/// Fewer ids for new peers than this are added to.
const PEER_IDS_MIN: u64 = 256;
/// How many are added.
const PEER_IDS_MORE: u32 = 1_024;

type Answer<R> = oneshot::Sender<Result<R, PlacementError>>;

/// What is to be decided.
#[derive(Debug)]
pub(crate) enum Job {
    /// A command; answered when it is applied.
    Decide(Box<Command>, Answer<Reply>),
    /// Reads or changes what has no command; answered when the batch is applied.
    Work(StateWork, Answer<Reply>),
    /// A region's leader is heard of; answered at once with what it is to do.
    Heartbeat(Box<Report>, Answer<Option<RegionHeartbeatResponse>>),
    /// Raises the cluster version, given the stores whose directories are fenced; answered when it is applied.
    FinishUpgrade(BTreeMap<StoreId, Version>, Answer<Finished>),
}

/// A reply that is sent when the batch is applied.
enum PendingReply {
    Decided(Answer<Reply>, Result<Reply, PlacementError>),
    Finished(Answer<Finished>, Finished),
}

/// What becomes true of the leader's memory when the batch is applied, and what regions' leaders are sent then.
#[derive(Default)]
struct Durable {
    peer_ids: Option<(u64, u32)>,
    next_steps: Vec<RegionHeartbeatResponse>,
}

/// The task that decides while this node leads placement.
pub(crate) struct LeaderLoop<E: Engine> {
    placement: Placement<E>,
    witness: Mutex<Witness>,
    on_failure: Arc<dyn Fn(StoreError) + Send + Sync>,
}

impl<E: Engine> LeaderLoop<E> {
    pub(crate) fn new(placement: Placement<E>, on_failure: Arc<dyn Fn(StoreError) + Send + Sync>) -> Self {
        Self { placement, witness: Mutex::default(), on_failure }
    }

    /// Runs until the last handle is gone, which is when the node ends.
    pub(crate) async fn run(self, mut jobs: mpsc::Receiver<Job>) {
        let mut look = interval(LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut batch = Vec::new();
            // What has arrived goes first: each batch does the background tasks as well.
            tokio::select! {
                biased;
                job = jobs.recv() => match job {
                    Some(job) => batch.push(job),
                    None => return,
                },
                _ = look.tick() => {}
            }
            while batch.len() < JOBS_MAX {
                let Ok(job) = jobs.try_recv() else { break };
                batch.push(job);
            }
            let is_full = batch.len() == JOBS_MAX;
            self.decide_all(batch).await;
            if is_full {
                // Requests for timestamps may share this thread.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn decide_all(&self, jobs: Vec<Job>) {
        if let Err(error) = self.lead().await {
            self.placement.set_leader(None);
            jobs.into_iter().for_each(|job| job.refuse(&error));
            return;
        }
        let mut batch = WriteBatch::new();
        let mut pending = Vec::new();
        let members = || self.placement.replica_stores();
        let (heartbeats, commands): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| matches!(job, Job::Heartbeat(..)));
        let Ok(Ok((term, durable, checked))) = self.placement.look(|leader| {
            let now_ms = self.placement.now_ms();
            let present_ms = self.placement.with_clock(|clock| {
                let present_ms = leader.allocator.lock().present_ms(self.placement.reading());
                self.placement.keep_history(leader, &mut batch);
                // A new leader below cluster version 0.4 has no jobs until now.
                leader.state.derive_jobs(present_ms, &mut batch);
                for job in commands {
                    decide(leader, job, (now_ms, present_ms), members, &mut batch, &mut pending);
                }
                leader.state.derive_jobs(present_ms, &mut batch);
                self.bootstrap(leader, now_ms, &mut batch);
                self.placement.keep_history(leader, &mut batch);
                clock.follow(&leader.state);
                present_ms
            })?;
            for job in heartbeats {
                decide(leader, job, (now_ms, present_ms), members, &mut batch, &mut pending);
            }
            let durable = self.background_tasks(leader, now_ms, &mut batch);
            leader.record_events(&self.placement.inner.health, (now_ms, self.placement.reading().wall_ms), &mut batch);
            leader.state.date_receipts(leader.allocator.lock().lowest_next(0), &mut batch);
            Ok::<_, PlacementError>((leader.term, durable, leader.state.check_records(&batch)))
        }) else {
            return;
        };
        let applied = match checked {
            Ok(()) => self.propose(term, batch).await,
            Err(disabled) => Err(PlacementError::Refused(disabled.into())),
        };
        if applied.is_ok() {
            // If the term has ended meanwhile, whoever leads now has read it.
            let _ = self
                .placement
                .look(|leader| self.placement.with_clock(|clock| note_durable(leader, clock, term, &durable)));
            self.placement.publish_terms(term);
            self.placement.push(durable.next_steps);
        } else {
            self.placement.set_leader(None);
        }
        for pending in pending {
            // Whoever asked may have gone away.
            match pending {
                PendingReply::Decided(answer, reply) => drop(answer.send(applied.clone().and(reply))),
                PendingReply::Finished(answer, finished) => drop(answer.send(applied.clone().map(|()| finished))),
            }
        }
    }

    /// Makes sure that this node leads, and that what it knows is of this term.
    async fn lead(&self) -> Result<(), PlacementError> {
        let placement = &self.placement;
        let status = placement.inner.raftstore.region(PLACEMENT_REGION).ok_or(PlacementError::NotLeader)?;
        let led_term = status.state.leader.map(|_| status.state.term);
        let follows_since = self.witness.lock().observe(led_term, status.last_index, placement.now_ms());
        if status.state.role != Role::Leader {
            return Err(PlacementError::NotLeader);
        }
        if placement.look(|leader| leader.term == status.state.term).unwrap_or(false) {
            return Ok(());
        }
        let view = placement.inner.raftstore.view(&context()).await?;
        let term = view.term;
        let loaded = if placement.inner.machine.has_slow_disk {
            let loading = tokio::task::spawn_blocking(move || State::load(&view.view)).await;
            loading.map_err(|_| PlacementError::Stopping)?
        } else {
            State::load(&view.view)
        };
        let state = loaded.map_err(|error| self.fail(error))?;
        info!(placement.inner.log, "this node became the placement leader";
            "term" => term, "regions" => state.regions().len());
        if state.cluster_id() != 0 {
            self.warn_of_ignored_flags(state.settings());
        }
        placement.set_leader(Some(LeaderState { follows_since, ..LeaderState::begin(term, state, placement) }));
        Ok(())
    }

    /// Who gives a flag to a cluster that has begun without it would wait for its effect.
    fn warn_of_ignored_flags(&self, cluster: &Settings) {
        let inner = &self.placement.inner;
        let differs = |(flag, value): &StatedSetting| {
            let (stated, stays) = (value(&inner.options.settings), value(cluster));
            (stated != stays).then(|| format!("{flag} {stated} (current value: {stays})"))
        };
        let ignored: Vec<String> = inner.options.stated.iter().filter_map(differs).collect();
        if !ignored.is_empty() {
            warn!(inner.log, "ignoring flags that apply only to a new cluster: the cluster is already initialized";
                  "flags" => ignored.join(", "),
                  "change" => "use `nokv cluster set NAME VALUE`");
        }
    }

    /// The state cannot be read: this node must not go on as if nothing were wrong.
    fn fail(&self, error: LoadError) -> PlacementError {
        let what = match error {
            LoadError::Engine(error) => StoreError::Engine(error),
            LoadError::Unreadable { .. } => {
                StoreError::Unreadable { region: PLACEMENT_REGION, what: "a placement record" }
            }
        };
        (self.on_failure)(what);
        PlacementError::Stopping
    }

    async fn propose(&self, term: u64, batch: WriteBatch) -> Result<(), PlacementError> {
        if batch.is_empty() {
            return Ok(());
        }
        let epoch = self.placement.region_epoch();
        let proposal = Proposal { region_id: PLACEMENT_REGION, term, epoch, batch, held: Box::new(()) };
        let applied = self.placement.inner.raftstore.propose(proposal).await;
        if let Err(error) = &applied {
            warn!(self.placement.inner.log, "failed to apply a placement update"; "why" => %error);
        }
        applied.map_err(PlacementError::from)
    }

    /// What has to be decided without anybody asking.
    fn background_tasks(&self, leader: &mut LeaderState, now_ms: u64, batch: &mut WriteBatch) -> Durable {
        let mut durable = Durable::default();
        if leader.state.cluster_id() == 0 {
            return durable;
        }
        let mut decide = |leader: &mut LeaderState, command| leader.state.decide(command, now_ms, batch);
        let bound_ms = leader.allocator.lock().bound_soon_needed();
        if let Some(bound_ms) = bound_ms {
            // It is refused by nobody, and never falls.
            let _ = decide(leader, Command::RaiseTimestampBound { bound_ms });
        }
        if leader.peer_ids.left(leader.state.next_id()) < PEER_IDS_MIN
            && let Ok(Reply::Ids { first, count }) = decide(leader, Command::AllocateIds { count: PEER_IDS_MORE })
        {
            durable.peer_ids = Some((first, count));
        }
        if leader.state.is_recovering() {
            return durable;
        }
        if leader.next_tick_ms <= now_ms && leader.state.is_bootstrapped() {
            leader.next_tick_ms = now_ms + TICK_MS;
            let LeaderState { scheduler, state, peer_ids, .. } = leader;
            let next_id = state.next_id();
            let tick = scheduler.tick(state, now_ms, &mut || peer_ids.take(next_id));
            durable.next_steps.extend(leader.responses(tick.next_steps));
            for command in tick.commands {
                // A node that still votes in placement's own group must keep running, so its removal is not over.
                if matches!(command, Command::SetTombstone(store) if self.placement.has_voter_on(&leader.state, store))
                {
                    continue;
                }
                if let Err(refusal) = leader.state.decide(command, now_ms, batch) {
                    warn!(self.placement.inner.log, "a scheduler command was rejected"; "why" => %refusal);
                }
            }
        }
        let LeaderState { scheduler, state, peer_ids, .. } = leader;
        let resumed = scheduler.resume(state, now_ms, &mut || peer_ids.take(state.next_id()));
        durable.next_steps.extend(leader.responses(resumed));
        durable
    }

    /// A cluster begins with whoever leads placement first.
    fn bootstrap(&self, leader: &mut LeaderState, now_ms: u64, batch: &mut WriteBatch) {
        let inner = &self.placement.inner;
        if leader.state.cluster_id() != 0 {
            return;
        }
        let cluster_id = match inner.options.cluster_id {
            0 => (inner.machine.draw)() >> 1 | 1,
            known => known,
        };
        let (store, region) = (self.placement.first_store(), Some(inner.options.first_region.clone()));
        let settings = Command::PutSettings(inner.options.settings.clone());
        // From the first moment on, no other directory can come as this store.
        let shown = Command::PutStore { store: store.clone(), directory: inner.options.directory };
        let begin = [Command::Initialize { cluster_id }, Command::Bootstrap { store, region }, shown, settings];
        // Leaders report their regions one after the other, and the first of them may be given a new peer at once.
        let taken = u32::try_from(inner.options.highest_id).unwrap_or(IDS_MAX).min(IDS_MAX);
        let ids = (taken > 0).then_some(Command::AllocateIds { count: taken });
        let access = inner.first_access.get().map(|it| [Change::PutAll(it.clone()), Change::Enable(it.enabled)]);
        let access = access.into_iter().flatten().map(|change| Command::ChangeAccess {
            change: AccessChange { revision: None, change: Some(change) },
            caller: Caller::Node,
        });
        for command in begin.into_iter().chain(ids).chain(access) {
            if let Err(refusal) = leader.state.decide(command, now_ms, batch) {
                warn!(inner.log, "failed to initialize the cluster with the given configuration"; "why" => %refusal);
            }
        }
        let is_alone = leader.state.upgrade_participants(&self.placement.replica_stores()).len() == 1;
        let has_others = !is_alone && !inner.has_one_release.load(Ordering::Relaxed);
        leader.state.begin_at(Version::of_field(&inner.store.version).min(Version::CURRENT), has_others, batch);
        info!(inner.log, "initializing a new cluster"; "cluster" => cluster_id);
    }
}

impl Job {
    fn refuse(self, error: &PlacementError) {
        // Whoever asked may have gone away.
        match self {
            Job::Decide(_, answer) => drop(answer.send(Err(error.clone()))),
            Job::Work(_, answer) => drop(answer.send(Err(error.clone()))),
            Job::Heartbeat(_, answer) => drop(answer.send(Err(error.clone()))),
            Job::FinishUpgrade(_, answer) => drop(answer.send(Err(error.clone()))),
        }
    }
}

/// What is kept with an end is decided by the clock of timestamps, `present_ms`, which the next leader continues; what
/// only this leader knows, by its own.
fn decide(
    leader: &mut LeaderState,
    job: Job,
    (now_ms, present_ms): (u64, u64),
    members: impl Fn() -> Vec<StoreId>,
    batch: &mut WriteBatch,
    pending: &mut Vec<PendingReply>,
) {
    leader.state.set_metadata_clock(leader.allocator.lock().lowest_next(present_ms));
    match job {
        Job::Decide(command, answer) => {
            let at_ms = if matches!(*command, Command::Report(_)) { now_ms } else { present_ms };
            let reply = leader.state.decide(*command, at_ms, batch).map_err(PlacementError::from);
            pending.push(PendingReply::Decided(answer, reply));
        }
        Job::FinishUpgrade(fenced, answer) => {
            pending.push(PendingReply::Finished(answer, leader.state.finish_upgrade(&members(), &fenced, batch)));
        }
        Job::Work(StateWork(work), answer) => {
            work(leader, batch);
            pending.push(PendingReply::Decided(answer, Ok(Reply::Done)));
        }
        Job::Heartbeat(report, answer) => {
            let id = report.region.region_id();
            let taken = leader.state.decide(Command::Report(report), now_ms, batch);
            let next = taken.map_err(PlacementError::from).map(|_| {
                let LeaderState { scheduler, state, peer_ids, .. } = leader;
                let next_id = state.next_id();
                let next = scheduler.on_region(state, id, now_ms, &mut || peer_ids.take(next_id));
                leader.responses(next).pop().filter(|_| !leader.state.is_recovering())
            });
            // Whoever reported may have gone away.
            let _ = answer.send(next);
        }
    }
}

/// The batch is applied: what it made durable may be used.
fn note_durable(leader: &mut LeaderState, clock: &mut Clock, term: u64, durable: &Durable) {
    if leader.term != term {
        return;
    }
    leader.durable_version = leader.state.cluster_version();
    clock.standby.record_is_durable(leader.state.replication());
    leader.allocator.lock().bound_is_durable(leader.state.timestamp_bound_ms());
    if let Some((first, count)) = durable.peer_ids {
        leader.peer_ids.fill(first, count);
    }
}

#[cfg(test)]
mod tests {
    use nokv_placement::clock::{Allocator, ClockReading};
    use nokv_placement::schedule::Scheduler;

    use super::*;
    use crate::placement::leader::peer_ids::PeerIdPool;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn leader(state: State, bound_ms: u64, clock: ClockReading) -> LeaderState {
        let allocator = Arc::new(Mutex::new(Allocator::starting_at(bound_ms, clock)));
        let scheduler = Scheduler::new(clock.wall_ms, 1);
        LeaderState {
            term: 1,
            state,
            scheduler,
            allocator,
            peer_ids: PeerIdPool::default(),
            next_tick_ms: 0,
            events: Default::default(),
            has_history: false,
            follows_since: None,
            durable_version: Version::BASE,
            census: None,
            stores_digest: 0,
            durable_terms: Default::default(),
        }
    }

    fn asked(leader: &mut LeaderState, clock: ClockReading, command: Command) -> Reply {
        let (answer, _) = oneshot::channel();
        let (mut batch, mut pending) = (WriteBatch::new(), Vec::new());
        let present_ms = leader.allocator.lock().present_ms(clock);
        decide(
            leader,
            Job::Decide(Box::new(command), answer),
            (clock.wall_ms, present_ms),
            Vec::new,
            &mut batch,
            &mut pending,
        );
        let PendingReply::Decided(_, reply) = pending.remove(0) else { panic!("not a command") };
        reply.unwrap()
    }

    #[test]
    fn a_hold_ends_in_its_time_though_the_leaders_clocks_differ() {
        // The first leader's clock is an hour ahead.
        let ahead = ClockReading { wall_ms: NOW_MS + 3_600_000, steady_ms: 0 };
        let mut first = leader(State::default(), 0, ahead);
        asked(&mut first, ahead, Command::Initialize { cluster_id: 7 });
        let hold = Command::HoldSafePoint { holder: "backup".to_owned(), safe_point: 100, ttl_s: 30 };
        asked(&mut first, ahead, hold);
        // Of the next one it is right; its timestamps go on from the bound that the first left.
        let clock = |steady_ms| ClockReading { wall_ms: NOW_MS + steady_ms, steady_ms };
        let mut next = leader(first.state, ahead.wall_ms + 3_000, clock(0));
        let mut risen = |steady_ms| asked(&mut next, clock(steady_ms), Command::AdvanceSafePoint { target: 200 });
        assert_eq!(risen(10_000), Reply::SafePoint(100));
        assert_eq!(risen(60_000), Reply::SafePoint(200));
    }
}
