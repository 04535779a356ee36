//! Turns changes of the state and ended operators into events, by comparing them with what it saw last. The leader
//! calls it before it proposes a batch, so a change and its event are applied together, whichever command made it.

use std::collections::BTreeMap;

use nokv_engine::WriteBatch;
use nokv_proto::history::Cause;
use nokv_proto::metapb::{Store, StoreState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{BackupSchedule, Event, ReplicationRecord, replication_record};
use nokv_proto::version::{Feature, Version};
use nokv_raftstore::StoreId;

use crate::schedule::{Ended, Outcome, Scheduler};
use crate::state::{EventKind, State};

/// The health of a store that has no trouble.
pub const HEALTHY: &str = "up";
/// Time after which what others report of a store is believed, in milliseconds.
const REPORTED_MIN_MS: u64 = 3_000;

/// What one leader has already turned into events.
#[derive(Debug, Default)]
pub struct Changes {
    /// Events that are not recorded yet.
    pending: Vec<Event>,
    /// `None` while the cluster is new and has not reached its first version.
    version: Option<Version>,
    stores: BTreeMap<StoreId, Store>,
    health: BTreeMap<StoreId, String>,
    /// Since when others have been reporting trouble with a store, in milliseconds.
    reported_ms: BTreeMap<StoreId, u64>,
    schedule: Option<BackupSchedule>,
    restore: (u64, Phase),
    recovery: (u64, bool),
    /// Role, phase and mode.
    replication: (i32, i32, i32),
    generation: u64,
    operators: u64,
}

impl Changes {
    /// For the leader on `store`, which has loaded `state` in `term`.
    pub fn since(state: &State, store: StoreId, term: u64) -> Self {
        let mut changes = Self::default();
        if state.cluster_id() != 0 && !state.finishes_automatically() {
            changes.compare(state);
        }
        let health = state.events().filter(|event| !event.health.is_empty());
        changes.health = health.map(|event| (StoreId(event.store_id), event.health.clone())).collect();
        let elected = EventKind::Placement.event(format!("store {store} became the placement leader in term {term}"));
        changes.pending = vec![Event { store_id: store.0, ..elected }];
        changes
    }

    /// Notes the health of a store, such as `disconnected`; it is an event if it differs from the last one.
    pub fn note_health(&mut self, store: StoreId, health: &str) {
        self.reported_ms.remove(&store);
        self.change_health(store, health);
    }

    /// The same for what other stores report, which counts only if it lasts: they notice late that a store is back.
    pub fn note_reported_health(&mut self, store: StoreId, health: &str, now_ms: u64) {
        if *self.reported_ms.entry(store).or_insert(now_ms) + REPORTED_MIN_MS <= now_ms {
            self.change_health(store, health);
        }
    }

    fn change_health(&mut self, store: StoreId, health: &str) {
        if self.health.get(&store).map_or(HEALTHY, String::as_str) != health {
            self.health.insert(store, health.to_owned());
            let event = about(store.0, EventKind::Store, format!("is {health}"));
            self.pending.push(Event { is_warning: health != HEALTHY, health: health.to_owned(), ..event });
        }
    }

    /// Adds the events since the last call to `state` and `batch`. They are dropped below cluster version 0.3.
    pub fn record(&mut self, state: &mut State, scheduler: &Scheduler, now_ms: u64, batch: &mut WriteBatch) {
        let operators: u64 = scheduler.counts().values().sum();
        let ended = usize::try_from(operators - std::mem::replace(&mut self.operators, operators)).unwrap_or(0);
        // The first events of a new cluster wait until its founders have agreed on its version.
        if state.finishes_automatically() && !state.cluster_version().enables(Feature::Events) {
            self.pending.retain(|event| event.health.is_empty());
            return self.health.clear();
        }
        if !batch.is_empty() {
            self.compare(state);
        }
        let newest_first: Vec<&Ended> = scheduler.ended().rev().take(ended).collect();
        for event in self.pending.drain(..).chain(newest_first.into_iter().rev().map(operator_event)) {
            state.record_event(event, now_ms, batch);
        }
    }

    fn compare(&mut self, state: &State) {
        let (kind, version) = (EventKind::Upgrade, state.cluster_version());
        match self.version.replace(version) {
            None => self.pending.insert(0, kind.event(format!("the cluster was created with version {version}"))),
            Some(before) if before == version => {}
            Some(before) => self.pending.push(kind.event(format!("cluster version raised from {before} to {version}"))),
        }
        self.compare_recovery(state);
        for record in state.stores() {
            if self.stores.get(&record.id()) != Some(&record.store) {
                let before = self.stores.insert(record.id(), record.store.clone());
                self.pending.extend(store_events(before.as_ref(), &record.store));
            }
        }
        if self.schedule.as_ref() != state.backup_schedule() {
            self.schedule = state.backup_schedule().cloned();
            self.pending.push(EventKind::Backup.event(match &self.schedule {
                Some(it) => format!("backups scheduled every {} s to {}", it.every_s, it.location),
                None => "backup schedule removed".to_owned(),
            }));
        }
        self.compare_restore(state);
        if let Some(history) = state.lineage().last_change().filter(|it| it.begin_ts != 0)
            && std::mem::replace(&mut self.generation, history.id) != history.id
            && history.cause() != Cause::Created
        {
            let message = format!("history {:016x} began: {}", history.id, history.cause().clause());
            self.pending.push(EventKind::Placement.event(message));
        }
        let record = state.replication();
        let now = (record.role, record.phase, record.mode);
        if std::mem::replace(&mut self.replication, now) != now {
            self.pending.push(replication_event(record));
        }
    }

    fn compare_recovery(&mut self, state: &State) {
        let now @ (number, is_recovering) = (state.recovery_number(), state.is_recovering());
        if std::mem::replace(&mut self.recovery, now) == now {
            return;
        }
        let lost = state.recovery().fence.iter().flat_map(|fence| &fence.lost).map(|it| it.store_id.to_string());
        let lost = Vec::from_iter(lost).join(", ");
        self.pending.push(match is_recovering {
            true => EventKind::Recovery.warning(format!("recovery {number} started; lost stores: {lost}")),
            false => EventKind::Recovery.event(format!("recovery {number} finished; lost stores: {lost}")),
        });
    }

    fn compare_restore(&mut self, state: &State) {
        let (job, kind) = (state.restore(), EventKind::Restore);
        let (id, phase) = std::mem::replace(&mut self.restore, (job.id, job.phase()));
        let restore = || format!("restore of backup {} from {}", job.backup, job.location);
        if id != job.id {
            self.pending.push(kind.event(format!("{} started", restore())));
        }
        match job.phase() {
            _ if (id, phase) == self.restore => {}
            _ if job.may_lack_keys() => {
                self.pending.push(kind.warning(format!("{} ended after a recovery; keys may be missing", restore())));
            }
            Phase::Done => self.pending.push(kind.event(format!("{} finished", restore()))),
            Phase::Aborted => self.pending.push(kind.warning(format!("{} was aborted", restore()))),
            _ => {}
        }
    }
}

fn replication_event(record: &ReplicationRecord) -> Event {
    let words = |name: &str| name.to_lowercase().replace('_', "-");
    let (peer, phase) = (record.peer_cluster_id, words(record.phase().as_str_name()));
    let message = match record.role() {
        _ if record.fenced => format!("fenced: cluster {peer} has taken over"),
        replication_record::Role::None => format!("replication with cluster {peer} ended"),
        replication_record::Role::Standby => format!("standby of cluster {peer}: {phase}"),
        replication_record::Role::Primary => {
            format!("primary of cluster {peer}: {phase}, {}", words(record.mode().as_str_name()))
        }
    };
    let is_warning = record.fenced || record.forced && record.phase() == replication_record::Phase::Promoting;
    Event { is_warning, ..EventKind::Replication.event(message) }
}

fn about(store_id: u64, kind: EventKind, what: String) -> Event {
    Event { store_id, ..kind.event(format!("store {store_id} {what}")) }
}

fn store_events(before: Option<&Store>, now: &Store) -> Vec<Event> {
    let event = |what: String| about(now.id, EventKind::Store, what);
    let mut events = Vec::new();
    match before {
        None if now.state() == StoreState::Tombstone => {}
        None => events.push(event(format!("joined at {}", now.address))),
        Some(before) => {
            if before.address != now.address {
                events.push(event(format!("moved from {} to {}", before.address, now.address)));
            }
            if before.labels != now.labels {
                let labels: Vec<String> = now.labels.iter().map(|it| format!("{}={}", it.key, it.value)).collect();
                events.push(event(format!("changed its labels to [{}]", labels.join(", "))));
            }
            if before.version != now.version {
                let what = format!("changed from release {} to {}", before.version, now.version);
                events.push(about(now.id, EventKind::Upgrade, what));
            }
        }
    }
    if before.map_or(StoreState::Up, Store::state) != now.state() {
        events.push(event(String::from(match now.state() {
            StoreState::Up => "is no longer being removed",
            StoreState::Offline => "is being removed",
            StoreState::Tombstone => "was removed",
        })));
    }
    events
}

fn operator_event(ended: &Ended) -> Event {
    let Ended { operator, outcome, why, .. } = ended;
    let steps: Vec<String> = operator.steps.iter().map(ToString::to_string).collect();
    let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
    let (region, kind, reason) = (operator.region, operator.kind, &operator.reason);
    let message = format!("region {region}: {kind} operator {outcome}{why}: {}; reason: {reason}", steps.join(", "));
    Event {
        is_warning: *outcome == Outcome::TimedOut,
        store_id: operator.steps.iter().find_map(|step| step.store()).map_or(0, |store| store.0),
        region_id: region.0,
        ..EventKind::Operator.event(message)
    }
}
