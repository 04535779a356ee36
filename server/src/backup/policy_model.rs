//! The policy against a model: backups, jumps of the clock, changes of retention, restores, and incomplete copies of
//! the location. Every time that is reported as restorable restores the model's data, and so does the retention period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_backup::failpoints::LIST_TIMES_OF_DAMAGED_BACKUPS;
use nokv_backup::log::{self, Segment};
use nokv_backup::{DataFile, MemoryTarget, Part, Record, Run, State, Storage, data_name};
use nokv_engine::failpoint;
use nokv_proto::history::{Cause, History, Lineage};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::{
    BackupSchedule, CreateBackupRequest, ExportRangeRequest, ExportRangeResponse, RestoreRequest, RestoredFrom,
};
use parking_lot::Mutex;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::coordinator::Result;
use super::retention::{FULL_BACKUPS_MIN, Restores, TRUST_CLOCK};
use super::schedule::later;
use super::{Cluster, Coordinator, Timing};
use crate::restore::Plan;
use crate::restore::defaults::with_defaults;

const HOUR_S: u64 = 3_600;
/// The most that a jump of the clock may add to the age of a backup: two intervals and an hour.
const JUMP_AGE_S: u64 = 3 * HOUR_S;
const SEEDS: u64 = 10;
const STEPS: usize = 40;

/// For each key, the timestamp of its last commit, and whether that commit wrote a value.
type Keys = [(u64, bool); 3];
type Verdict = std::result::Result<(), String>;

fn record(key: u8, (commit_ts, has_value): (u64, bool)) -> Record {
    match has_value {
        true => Record::put(vec![b'k', key], commit_ts.to_string(), commit_ts - 1, commit_ts),
        false => Record::delete(vec![b'k', key], commit_ts - 1, commit_ts),
    }
}

/// A cluster, and then the clusters that are restored from it one after another.
struct Model {
    storage: Storage,
    clock: AtomicU64,
    cluster_id: AtomicU64,
    lineage: Mutex<Lineage>,
    /// The keys from each timestamp on.
    states: Mutex<BTreeMap<u64, Keys>>,
}

impl Model {
    /// A new timestamp after `seconds`.
    fn pass(&self, seconds: u64) -> u64 {
        let step = later(0, seconds) + 2;
        self.clock.fetch_add(step, SeqCst) + step
    }

    fn keys_at(&self, timestamp: u64) -> Keys {
        self.states.lock().range(..=timestamp).next_back().map(|(_, keys)| *keys).unwrap_or_default()
    }

    /// Compares a restore to `to` with the keys at the timestamp `expected`.
    async fn check_restore(&self, storage: &Storage, to: u64, expected: u64) -> Verdict {
        let failed = |error| format!("a reported time is restored: {expected}: {error}");
        let plan = Plan::read(storage.clone(), 0, to).await.map_err(failed)?;
        for (key, (commit_ts, has_value)) in (0..).zip(self.keys_at(expected)) {
            let found = plan.get(&Bytes::from(vec![b'k', key])).await.map_err(failed)?;
            if plan.timestamp() != expected || found != has_value.then(|| Bytes::from(commit_ts.to_string())) {
                return Err(format!("a restore equals the model: key {key} at {expected} is {found:?}"));
            }
        }
        Ok(())
    }
}

impl Cluster for Model {
    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        async { Ok(Run { timestamp: self.pass(0), cluster_id: self.cluster_id.load(SeqCst), ..Run::default() }) }
            .boxed()
    }

    fn hold<'a>(&'a self, _: &'a str, _: u64, _: Duration) -> BoxFuture<'a, Result<bool>> {
        async { Ok(true) }.boxed()
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        vec![Vec::new()]
    }

    fn export(&self, request: ExportRangeRequest, _: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        let (mut part, mut file) = (Part { replaces: request.since == 0, ..Part::default() }, DataFile::default());
        for (key, last) in (0..).zip(self.keys_at(request.timestamp)) {
            if !request.history_only && last.0 > request.since && (last.1 || request.since != 0) {
                file.push(&record(key, last));
            }
        }
        Box::pin(async move {
            if !file.is_empty() {
                part.file = Some(self.storage.write_data(&data_name(request.timestamp, "0"), file).await?);
            }
            Ok(ExportRangeResponse { part: part.encode_to_vec().into(), ..ExportRangeResponse::default() })
        })
    }

    fn resolve(&self, _: Vec<LockInfo>, _: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn lineage(&self) -> Result<Lineage> {
        Ok(self.lineage.lock().clone())
    }
}

struct Story<'a> {
    model: &'a Model,
    target: MemoryTarget,
    coordinator: Coordinator<'a>,
    random: StdRng,
    schedule: BackupSchedule,
    log_start: u64,
    checkpoint: u64,
    /// The seconds that have passed, with each jump counted as `JUMP_AGE_S`.
    age_s: u64,
    /// The timestamps within the retention period, each with the value of `age_s` at that time.
    promised: Vec<(u64, u64)>,
    /// The scheduled full backups that the present cluster has made.
    full_backups: usize,
}

impl Story<'_> {
    async fn enable(&mut self) {
        let (storage, start) = (&self.model.storage, self.model.pass(0));
        storage.mark_policy().await.unwrap();
        storage.begin_log(self.model.cluster_id.load(SeqCst), start, start).await.unwrap();
        (self.log_start, self.checkpoint, self.full_backups, self.promised) = (start, start, 0, Vec::new());
    }

    /// An hour passes: a commit, the backup that is due, another commit, an upload of the log, and retention.
    async fn pass_hour(&mut self) {
        let (model, mut file) = (self.model, DataFile::default());
        let (storage, history, run) = (&model.storage, model.cluster_id.load(SeqCst), self.log_start + 1);
        for seconds in [HOUR_S, 0] {
            let (key, commit) =
                (self.random.random_range(0..3_u8), (model.pass(seconds), self.random.random_bool(0.8)));
            let mut keys = model.keys_at(commit.0);
            keys[usize::from(key)] = commit;
            model.states.lock().insert(commit.0, keys);
            file.push(&record(key, commit));
            let (id, is_new) = self.coordinator.follow(&self.schedule, self.log_start).await.unwrap();
            self.full_backups += usize::from(is_new && storage.manifest(id).await.unwrap().parent == 0);
        }
        let (from, to) = (self.checkpoint, model.pass(0));
        let files = vec![storage.write_data(&log::data_name(history, run, to), file).await.unwrap()];
        storage.write_segment(history, run, &Segment { from, to, files, breaks: Vec::new() }).await.unwrap();
        storage.advance_log(history, self.log_start, to).await.unwrap();
        (self.checkpoint, self.age_s) = (to, self.age_s + HOUR_S);
        let oldest_s = self.age_s.saturating_sub(self.schedule.keep_s);
        self.promised.retain(|&(_, age_s)| age_s > oldest_s);
        self.promised.push((to, self.age_s));
        let (starting, now) = (tokio::sync::Mutex::default(), model.now().await.unwrap());
        let (restores, mut read_back) =
            (Restores { starting: &starting, backup: &|| None }, self.coordinator.read_back());
        self.coordinator.delete_expired(Some(&self.schedule), &now, &restores, &mut read_back).await.unwrap();
    }

    /// The cluster is lost, and a new cluster is restored to a time within the retention period.
    async fn replace_cluster(&mut self) {
        let (model, (timestamp, _)) = (self.model, self.promised[self.random.random_range(0..self.promised.len())]);
        let (cluster_id, begin_ts, keys) =
            (model.cluster_id.fetch_add(1, SeqCst), model.pass(1), model.keys_at(timestamp));
        let restored_from = Some(RestoredFrom { cluster_id, generation: 0, timestamp });
        let history =
            History { id: begin_ts, cause: Cause::Restore.into(), begin_ts, restored_from, ..History::default() };
        *model.lineage.lock() = Lineage { histories: vec![history], ..Lineage::default() };
        model.states.lock().insert(begin_ts, keys);
        self.enable().await;
    }

    /// Copies the location without one data file of a backup, and restores every reported backup from the copy.
    async fn check_copy(&mut self) -> Verdict {
        let (copy, mut names) = (MemoryTarget::default(), self.target.names());
        names.iter().for_each(|name| copy.set_file(name, self.target.file(name)));
        names.retain(|name| name.starts_with("backups/") && name.contains("/data/"));
        if let Some(lost) = names.get(self.random.random_range(0..=names.len())) {
            copy.set_file(lost, None);
        }
        let storage = Storage::new(Arc::new(copy), None);
        let ids = Vec::from_iter(storage.backups().await.unwrap().iter().map(|entry| entry.id));
        for window in storage.timelines().await.unwrap().into_iter().flat_map(|it| it.windows) {
            for to in ids.iter().copied().filter(|id| (window.from..window.to).contains(id)).chain([window.to]) {
                self.model.check_restore(&storage, to, to).await?;
            }
        }
        Ok(())
    }

    async fn check(&mut self) -> Verdict {
        let (model, storage) = (self.model, &self.model.storage);
        let own = storage.timelines().await.unwrap().pop().unwrap();
        let is_reported = |timestamp: &u64| own.windows.iter().any(|it| (it.from..=it.to).contains(timestamp));
        if let Some((timestamp, _)) = self.promised.iter().find(|(timestamp, _)| !is_reported(timestamp)) {
            return Err(format!("the retention period is restorable: {timestamp} is not in {:?}", own.windows));
        }
        let entries = storage.backups().await.unwrap();
        let of_history = entries.iter().filter(|entry| entry.history() == Some(own.history.id));
        let kept =
            of_history.filter(|entry| matches!(entry.state, State::Complete(it) if it.scheduled && it.parent == 0));
        if kept.count() < self.full_backups.min(FULL_BACKUPS_MIN) {
            return Err(format!("the last full backups are kept: {entries:?}"));
        }
        let window = own.windows[self.random.random_range(0..own.windows.len())];
        for to in [window.from, self.random.random_range(window.from..=window.to)] {
            model.check_restore(storage, to, to).await?;
        }
        let default = with_defaults(storage, &RestoreRequest::default()).await.unwrap().source.unwrap().to;
        model.check_restore(storage, default, self.checkpoint).await
    }

    async fn step(&mut self) -> Verdict {
        match self.random.random_range(0..20) {
            0 | 1 => {
                self.model.pass(self.random.random_range(8..720_u64) * HOUR_S);
                self.age_s += JUMP_AGE_S;
            }
            2 | 3 => self.schedule.keep_s = [1, 5, 9, 14][self.random.random_range(0..4_usize)] * HOUR_S,
            4 | 5 => {
                let request =
                    CreateBackupRequest { incremental: self.random.random(), ..CreateBackupRequest::default() };
                self.coordinator.create(&request, false).await.unwrap();
            }
            6 => self.replace_cluster().await,
            7 | 8 => self.check_copy().await?,
            _ => {}
        }
        self.pass_hour().await;
        self.check().await
    }
}

async fn run(seed: u64) -> Verdict {
    crate::blocking::run_inline();
    let target = MemoryTarget::default();
    let storage = Storage::new(Arc::new(target.clone()), None);
    let model = Model {
        storage: storage.clone(),
        clock: AtomicU64::new(later(0, 1_000 * HOUR_S)),
        cluster_id: AtomicU64::new(1),
        lineage: Mutex::default(),
        states: Mutex::default(),
    };
    let mut story = Story {
        model: &model,
        target,
        coordinator: Coordinator {
            cluster: &model,
            storage,
            location: String::new(),
            timing: Timing::default(),
            report: &|_| {},
        },
        random: StdRng::seed_from_u64(seed),
        schedule: BackupSchedule {
            every_s: HOUR_S,
            full_every_s: 3 * HOUR_S,
            keep_s: 14 * HOUR_S,
            ..Default::default()
        },
        log_start: 0,
        checkpoint: 0,
        age_s: 0,
        promised: Vec::new(),
        full_backups: 0,
    };
    story.enable().await;
    story.pass_hour().await;
    for step in 0..STEPS {
        story.step().await.map_err(|broken| format!("{broken} (seed {seed}, step {step})"))?;
    }
    Ok(())
}

async fn run_all() -> Verdict {
    for seed in 0..SEEDS {
        Box::pin(run(seed)).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_reported_time_restores_the_data_of_the_model() {
    assert_eq!(run_all().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_model_finds_planted_bugs() {
    for (bug, rule) in [
        (TRUST_CLOCK, "the retention period is restorable"),
        (LIST_TIMES_OF_DAMAGED_BACKUPS, "a reported time is restored"),
    ] {
        failpoint::set(Some(bug));
        let verdict = run_all().await;
        failpoint::set(None);
        assert!(verdict.as_ref().is_err_and(|broken| broken.starts_with(rule)), "{bug}: {verdict:?}");
    }
}
