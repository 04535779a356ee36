//! Automatic backups and retention, on an empty cluster whose clock the test sets.
//! The cluster collects garbage up to its oldest hold at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_backup::{ClusterMetadata, MemoryTarget, Part, Storage};
use nokv_proto::accesspb::AccessTable;
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse};
use prost::Message as _;
use tokio::sync::Mutex;

use super::*;
use crate::backup::retention::Restores;
use crate::backup::{Cluster, Timing};

#[derive(Default)]
struct EmptyCluster {
    clock: AtomicU64,
    is_failing: AtomicBool,
    /// The timestamp of the last range deletion.
    deleted: AtomicU64,
    /// The timestamp and the expiry of each hold.
    holds: parking_lot::Mutex<BTreeMap<String, (u64, u64)>>,
}

impl EmptyCluster {
    /// Advances the clock, and returns it.
    fn pass(&self, seconds: u64) -> u64 {
        self.clock.fetch_add(later(0, seconds), SeqCst) + later(0, seconds)
    }

    fn safe_point(&self) -> u64 {
        let (now, holds) = (self.pass(0), self.holds.lock());
        holds.values().filter(|&&(_, expiry)| expiry > now).fold(now, |least, &(held, _)| least.min(held))
    }

    fn coordinator(&self) -> Coordinator<'_> {
        let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
        Coordinator { cluster: self, storage, location: String::new(), timing: Timing::default(), report: &|_| {} }
    }
}

impl Cluster for EmptyCluster {
    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        let cluster = ClusterMetadata { access: Some(AccessTable::default()), ..ClusterMetadata::default() };
        async { Ok(Run { timestamp: self.pass(1), cluster, ..Run::default() }) }.boxed()
    }

    fn hold<'a>(&'a self, name: &'a str, timestamp: u64, ttl: Duration) -> BoxFuture<'a, Result<bool>> {
        let is_held = timestamp >= self.safe_point();
        if is_held || ttl.is_zero() {
            self.holds.lock().insert(name.to_owned(), (timestamp, later(self.pass(0), ttl.as_secs())));
        }
        async move { Ok(is_held) }.boxed()
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        vec![Vec::new()]
    }

    fn export(&self, _: ExportRangeRequest, _: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        let part =
            Part { replaces: true, history: self.deleted.load(SeqCst), ..Part::default() }.encode_to_vec().into();
        let response = match self.is_failing.load(SeqCst) {
            true => Err(BackupError::Failed("injected".to_owned())),
            false => Ok(ExportRangeResponse { part, ..ExportRangeResponse::default() }),
        };
        async { response }.boxed()
    }

    fn resolve(&self, _: Vec<LockInfo>, _: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        async { Ok(Vec::new()) }.boxed()
    }
}

async fn ids(coordinator: &Coordinator<'_>) -> Vec<u64> {
    coordinator.storage.backups().await.unwrap().iter().map(|entry| entry.id).collect()
}

/// Runs retention while no restore is unfinished.
async fn expire(coordinator: &Coordinator<'_>, schedule: Option<&BackupSchedule>) {
    let (now, restores) =
        (coordinator.now().await.unwrap(), Restores { starting: &Mutex::default(), backup: &|| None });
    coordinator.delete_expired(schedule, &now, &restores, &mut coordinator.read_back()).await.unwrap();
}

#[test]
fn steady_range_deletions_start_backups_at_a_limited_pace() {
    let (mut pace, mut started, at) = (Pace::default(), Vec::new(), |second| later(0, second));
    for second in 0..1_000 {
        if pace.is_due(at(second), at(second)) {
            started.push(second);
            pace.finish(Some((at(second), at(second))));
        }
    }
    assert_eq!(started, [60, 360, 660, 960]);
    pace.finish(Some((at(1_000), at(2_000))));
    assert_eq!([2_999, 3_000].map(|now| pace.is_due(at(1_500), at(now))), [false, true], "after a long backup");
    pace.finish(None);
    assert_eq!([4_002, 4_003].map(|now| pace.is_due(at(4_000), at(now))), [false, true], "a single deletion");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_standby_does_not_rewrite_its_last_backup() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    let id = coordinator.create(&CreateBackupRequest::default(), true).await.unwrap().id;
    cluster.clock.store(0, SeqCst);
    let refused = coordinator.create(&CreateBackupRequest::default(), false).await.unwrap_err();
    assert!(refused.to_string().contains(&format!("backup {id} exists")), "{refused}");
    assert!(coordinator.storage.manifest(id).await.unwrap().scheduled);
}

#[tokio::test(start_paused = true)]
async fn automatic_backups_are_incremental_and_expire() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    let mut kept = Vec::new();
    for scheduled in [true, true, false] {
        kept.push(coordinator.create(&CreateBackupRequest::default(), scheduled).await.unwrap().id);
    }
    let mut full = Vec::new();
    for _ in 0..60 {
        let id = coordinator.create_after(cluster.pass(1_800), None).await.unwrap().unwrap();
        full.extend((coordinator.storage.manifest(id).await.unwrap().parent == 0).then_some(id));
    }
    assert_eq!(full.len(), 2, "one full backup a day");
    kept.extend(ids(&coordinator).await.into_iter().filter(|&id| id >= full[1]));
    for (days, count) in [(5, 63), (2, kept.len())] {
        cluster.pass(days * 86_400);
        expire(&coordinator, None).await;
        assert_eq!(ids(&coordinator).await.len(), count);
    }
    assert_eq!(ids(&coordinator).await, kept);
}

#[tokio::test(start_paused = true)]
async fn a_failing_automatic_backup_does_not_block_garbage_collection_or_pile_up() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    coordinator.create(&CreateBackupRequest::default(), false).await.unwrap();
    coordinator.create_after(cluster.pass(1), None).await.unwrap().unwrap();
    cluster.is_failing.store(true, SeqCst);
    let mut deleted = cluster.pass(1);
    for turn in 0..240 {
        let now = cluster.pass(1_800);
        if turn > 230 {
            deleted = now;
        }
        coordinator.create_after(deleted, None).await.unwrap_err();
        assert!(now < later(cluster.safe_point(), RESUME_WITHIN_S + 3_600), "turn {turn}");
        assert_eq!(ids(&coordinator).await.len(), 3, "turn {turn}");
    }
}

#[tokio::test(start_paused = true)]
async fn retention_keeps_the_backup_of_a_restore_that_is_starting() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    let first = coordinator.create(&CreateBackupRequest::default(), true).await.unwrap().id;
    let second = coordinator.create(&CreateBackupRequest::default(), true).await.unwrap().id;
    let third = coordinator.create(&CreateBackupRequest::default(), true).await.unwrap().id;
    let (starting, restoring, schedule) = (Mutex::default(), parking_lot::Mutex::new(None), BackupSchedule::default());
    let restores = Restores { starting: &starting, backup: &|| *restoring.lock() };
    let (now, guard) = (cluster.now().await.unwrap(), starting.lock().await);
    let restore = async {
        // With a paused clock, this ends when retention waits or has finished.
        tokio::time::sleep(Duration::from_secs(1)).await;
        *restoring.lock() = Some(first);
        drop(guard);
    };
    let mut read_back = coordinator.read_back();
    tokio::join!(coordinator.delete_expired(Some(&schedule), &now, &restores, &mut read_back), restore).0.unwrap();
    assert_eq!(ids(&coordinator).await, [first, second, third]);
    expire(&coordinator, Some(&schedule)).await;
    assert_eq!(ids(&coordinator).await, [second, third]);
}

#[tokio::test(start_paused = true)]
async fn retention_makes_a_few_requests_for_each_backup() {
    let (cluster, target) = (EmptyCluster::default(), MemoryTarget::default());
    let coordinator = Coordinator { storage: Storage::new(Arc::new(target.clone()), None), ..cluster.coordinator() };
    for _ in 0..60 {
        coordinator.create(&CreateBackupRequest::default(), true).await.unwrap();
    }
    target.set_down_after(60 * 10);
    expire(&coordinator, Some(&BackupSchedule::default())).await;
    assert_eq!(ids(&coordinator).await.len(), 2, "the last two full backups are always kept");
}

#[tokio::test(start_paused = true)]
async fn a_passing_error_is_no_defect_of_the_parent() {
    let (cluster, target) = (EmptyCluster::default(), MemoryTarget::default());
    let coordinator = Coordinator { storage: Storage::new(Arc::new(target.clone()), None), ..cluster.coordinator() };
    let id = coordinator.create(&CreateBackupRequest::default(), false).await.unwrap().id;
    target.fail_next(2);
    assert_eq!(coordinator.defect_of(id).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn the_schedule_replaces_an_unusable_backup_early() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    let schedule = BackupSchedule { every_s: 3_600, full_every_s: 86_400, keep_s: 86_400, ..BackupSchedule::default() };
    let turn = async || coordinator.follow(&schedule, 0).await.unwrap();
    cluster.deleted.store(later(0, 10), SeqCst);
    let overlapped = turn().await.0;
    assert_eq!(turn().await, (overlapped, false), "a log may yet pass the deletion");
    cluster.pass(100);
    assert_eq!([turn().await.1, turn().await.1], [true, false]);
    coordinator.storage.target.delete(&nokv_backup::manifest_name(overlapped)).await.unwrap();
    assert_eq!([turn().await.1, turn().await.1], [true, false], "the parent is lost");
}

#[tokio::test(start_paused = true)]
async fn the_schedule_resumes_a_backup_only_if_the_choice_of_users_is_unchanged() {
    for (before, after) in [(false, false), (true, true), (true, false), (false, true)] {
        let cluster = EmptyCluster { is_failing: true.into(), ..EmptyCluster::default() };
        let coordinator = cluster.coordinator();
        let turn = async |without_users| coordinator.follow(&BackupSchedule { without_users, ..hourly(2) }, 0).await;
        turn(before).await.unwrap_err();
        let unfinished = ids(&coordinator).await;
        cluster.is_failing.store(false, SeqCst);
        let id = turn(after).await.unwrap().0;
        assert_eq!(coordinator.storage.manifest(id).await.unwrap().cluster.access.is_none(), after);
        assert_eq!((ids(&coordinator).await, unfinished == [id]), (vec![id], before == after));
    }
}

#[tokio::test]
async fn a_store_with_a_directory_of_its_own_fails_the_probe() {
    let [shared, own] = [(); 2].map(|()| nokv_backup::Locations::in_memory(MemoryTarget::default()));
    shared.open("").unwrap().write("probe-1", &[]).await.unwrap();
    let probe = |locations| crate::backup::owner::probe(locations, "file:///backups", "probe-1");
    assert_eq!(probe(&shared).await, Ok(()));
    assert!(matches!(probe(&own).await, Err(BackupError::Failed(_))));
}

#[tokio::test(start_paused = true)]
async fn retention_keeps_a_log_without_a_backup_until_it_expires() {
    let cluster = EmptyCluster::default();
    let coordinator = cluster.coordinator();
    let segment = nokv_backup::log::Segment { from: cluster.pass(1), to: cluster.pass(1), ..Default::default() };
    coordinator.storage.write_segment(0, 1, &segment).await.unwrap();
    let schedule = BackupSchedule { every_s: 3_600, keep_s: 100, ..BackupSchedule::default() };
    for intervals in [1, 0] {
        cluster.pass(60);
        coordinator.follow(&schedule, 0).await.unwrap();
        expire(&coordinator, Some(&schedule)).await;
        assert_eq!(coordinator.storage.log_intervals(0).await.unwrap().len(), intervals);
    }
}

fn hourly(keep_hours: u64) -> BackupSchedule {
    BackupSchedule { every_s: 3_600, full_every_s: 3_600, keep_s: keep_hours * 3_600, ..BackupSchedule::default() }
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_the_clock_expires_no_backup_and_retention_continues_after_it() {
    let (cluster, schedule) = (EmptyCluster::default(), hourly(24));
    let coordinator = cluster.coordinator();
    let turn = async |seconds| {
        cluster.pass(seconds);
        coordinator.follow(&schedule, 0).await.unwrap();
        expire(&coordinator, Some(&schedule)).await;
        ids(&coordinator).await
    };
    let mut before = Vec::new();
    for _ in 0..6 {
        before = turn(3_600).await;
    }
    assert_eq!(turn(30 * 86_400).await[..6], before[..]);
    for _ in 0..24 {
        turn(3_600).await;
    }
    assert!(ids(&coordinator).await.iter().all(|id| !before.contains(id)));
}

#[tokio::test(start_paused = true)]
async fn a_new_log_gets_a_backup_at_once_and_a_manual_backup_does_not_keep_it() {
    let (cluster, schedule) = (EmptyCluster::default(), hourly(2));
    let coordinator = cluster.coordinator();
    coordinator.follow(&schedule, 0).await.unwrap();
    let start = cluster.pass(1);
    coordinator.storage.begin_log(0, start, start).await.unwrap();
    let turn = async || coordinator.follow(&schedule, start).await.unwrap().1;
    assert_eq!([turn().await, turn().await], [true, false]);
    let (manual, mut from) = (coordinator.create(&CreateBackupRequest::default(), false).await.unwrap().id, start);
    for _ in 0..8 {
        let segment = nokv_backup::log::Segment { from, to: cluster.pass(3_600), ..Default::default() };
        coordinator.storage.write_segment(0, start + 1, &segment).await.unwrap();
        from = segment.to;
        assert!(turn().await);
        expire(&coordinator, Some(&schedule)).await;
    }
    let (kept, log) = (ids(&coordinator).await, coordinator.storage.log_intervals(0).await.unwrap());
    assert!(kept[0] == manual && later(manual, 4 * 3_600) < log[0].0 && log[0].0 <= kept[1], "{kept:?}, {log:?}");
}
