//! Backups, one after the other, while the workloads run under faults. The coordinator is killed and resumed, the
//! target fails, garbage is collected a second behind the present, and now and then the holds are lost.
//!
//! | file | what |
//! | --- | --- |
//! | `cluster.rs` | the cluster as the coordinator sees it, and a stand-in for placement's holds |
//! | `deletions.rs` | keys that are deleted singly and by ranges |
//! | `raw_keys.rs` | raw keys that change between backups |
//!
//! Rules: the content of each chain equals a read at its timestamp; a backup fails only if its hold was lost.

mod cluster;
mod deletions;
mod raw_keys;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nokv_backup::{RecordKind, Storage};
use nokv_client::{Client, ScanRange};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::{BackupProgress, CreateBackupRequest};
use nokv_server::backup::{BackupError, Coordinator, Timing};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use self::cluster::SimCluster;
use crate::checkers::snapshot::difference;
use crate::random::Random;
use crate::scenario::Scenario;
use crate::workloads::episodes::is_doomed;
use crate::workloads::{Workloads, connect};

/// The number of the client that the backups use.
const CLIENT: u64 = 90;
/// Virtual time within which the last backup is complete after all faults have ended.
const COMPLETE_WITHIN: Duration = Duration::from_secs(120);
/// Raw keys that are written once. They lie between transactional keys, so files end at them.
const RAW_KEYS: [&str; 4] = ["d/1", "d/3\0\0\0\0\0\u{7f}", "d/5", "r/"];

pub(crate) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The scenarios with backups.
pub fn scenarios() -> Vec<Scenario> {
    let bases = [
        ("backups", "many_clients"),
        ("backups_merges_crashes", "merges_crashes"),
        ("backups_go_clients", "go_clients_splits_merges"),
        ("backups_everything", "everything_merges"),
    ];
    let older = || crate::scenario::SCENARIOS.into_iter().chain(crate::scenario::GO_CLIENTS);
    bases
        .into_iter()
        .filter_map(|(name, base)| Some(Scenario { name, ..older().find(|it| it.name == base)? }))
        .collect()
}

/// The backups of a run.
#[derive(Debug)]
pub struct Backups(JoinHandle<Result<(), String>>);

impl Backups {
    /// Starts them, if the scenario has any.
    ///
    /// # Errors
    /// If the first writes fail, before any fault.
    pub async fn begin(workloads: &Arc<Workloads>) -> Result<Option<Self>, String> {
        if !workloads.scenario.has_backups() {
            return Ok(None);
        }
        let mut random = Random::new(workloads.world.options.seed, "backups");
        let (client, _) = connect(&workloads.world, CLIENT, &mut random);
        for key in RAW_KEYS {
            while let Err(error) = client.raw_put(key, "raw").await {
                if !error.is_undetermined() {
                    return Err(error.to_string());
                }
            }
        }
        Ok(Some(Self(tokio::spawn(run(workloads.clone(), client, random)))))
    }

    /// Waits for the last backup, which starts when the workloads have stopped.
    ///
    /// # Errors
    /// The rule that is broken.
    pub async fn end(self) -> Result<(), String> {
        let ended = timeout(COMPLETE_WITHIN, self.0).await.map_err(|_| "a backup completes: not without faults")?;
        ended.map_err(|error| error.to_string())?
    }
}

async fn run(workloads: Arc<Workloads>, client: Client, mut random: Random) -> Result<(), String> {
    let (world, mut tasks) = (&workloads.world, JoinSet::new());
    let cluster = Arc::new(SimCluster::new(world.clone(), client.clone(), random.index(3_000) + 100));
    let storage = Storage::new(Arc::new(cluster.target.clone()), None);
    tasks.spawn(cluster.clone().collect_garbage(random.fork()));
    tasks.spawn(deletions::churn(workloads.clone(), client.clone(), random.fork()));
    let mut raw_keys = raw_keys::RawKeys::default();
    for round in 0.. {
        let is_last = workloads.stopping.load(Ordering::Relaxed);
        deletions::fill(&client, round).await;
        raw_keys.change(&client, &mut random).await;
        sleep(random.millis(1, 1_500)).await;
        // The range of the round before is in the parent. It is deleted before this backup, or during it.
        let (doomed, is_during) = (round.checked_sub(1).filter(|_| random.chance(600)), random.chance(500));
        deletions::delete_range(world, doomed.filter(|_| !is_during)).await;
        let loses_hold = !is_last && random.chance(250);
        let pause = random.millis(0, 100);
        let during = async {
            sleep(pause).await;
            deletions::delete_range(world, doomed.filter(|_| is_during)).await;
        };
        let (created, ()) = tokio::join!(biased; create(&cluster, &storage, loses_hold, &mut random), during);
        cluster.target.fail_next(0);
        world.note(format_args!("backup: {created:?}"));
        match created {
            Ok(backup) => {
                let unsure = doomed.filter(|_| is_during).map(deletions::prefix);
                world.expect(
                    "a backup equals a read at its timestamp",
                    judge(&client, &storage, backup.id, unsure, &raw_keys).await,
                );
            }
            Err(BackupError::HoldLost { .. }) if loses_hold => {}
            Err(error) => world.violate("a backup fails only if its hold is lost", error.to_string()),
        }
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Makes one backup, with as many coordinators as it takes.
async fn create(
    cluster: &SimCluster,
    storage: &Storage,
    loses_hold: bool,
    random: &mut Random,
) -> Result<BackupProgress, BackupError> {
    let id = AtomicU64::new(0);
    let report = |progress: &BackupProgress| id.store(progress.id, Ordering::Relaxed);
    let timing = Timing { renew: Duration::from_secs(5), record: random.millis(5, 200), ..Timing::default() };
    let coordinator =
        Coordinator { cluster, storage: storage.clone(), location: String::new(), timing, report: &report };
    let mut request = CreateBackupRequest { incremental: random.chance(850), hold_for_s: 600, ..Default::default() };
    cluster.lose_holds_before_next_export(loses_hold);
    loop {
        cluster.target.fail_next(if random.chance(300) { random.below(4) } else { 0 });
        let life = if random.chance(500) { random.millis(1, 100) } else { Duration::from_secs(30) };
        match timeout(life, coordinator.create(&request, false)).await {
            Ok(Err(BackupError::Storage(error))) if error.is_retryable() => {}
            Ok(created) => return created,
            Err(_) => {}
        }
        request.resume_id = id.load(Ordering::Relaxed);
    }
}

/// Compares a chain with a read, which is made afterwards so that it resolves no lock for the backup. Keys with the
/// prefix `unsure` were deleted by range meanwhile, which changes the past; those of episodes may have been.
async fn judge(
    client: &Client,
    storage: &Storage,
    id: u64,
    unsure: Option<String>,
    raw_keys: &raw_keys::RawKeys,
) -> Result<(), String> {
    let (mut backed_up, raw) = content(storage, id).await.map_err(|error| error.to_string())?;
    let mut read: Pairs = loop {
        match client.scan_at(ScanRange::all(), 100_000, Timestamp(id)).await {
            Ok(pairs) => break pairs.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect(),
            Err(error) if error.is_retryable() => sleep(Duration::from_millis(100)).await,
            Err(error) => return Err(format!("reading at {id}: {error}")),
        }
    };
    for pairs in [&mut backed_up, &mut read] {
        pairs.retain(|key, _| {
            !is_doomed(key) && unsure.as_ref().is_none_or(|prefix| !key.starts_with(prefix.as_bytes()))
        });
    }
    if let Some(key) = RAW_KEYS.into_iter().find(|key| !raw.contains_key(key.as_bytes())) {
        return Err(format!("backup {id} lacks the raw key {key:?}"));
    }
    if let Some((key, exists)) = raw_keys.wrong_in(&raw) {
        return Err(format!("backup {id} {} raw key {key:?}", if *exists { "lacks the" } else { "has the deleted" }));
    }
    difference(&read, &backed_up).map_or(Ok(()), |what| Err(format!("backup {id}: {what}")))
}

/// The transactional and the raw pairs of a chain.
pub(crate) async fn content(storage: &Storage, id: u64) -> nokv_backup::Result<(Pairs, Pairs)> {
    let (mut txn, mut raw) = (Pairs::new(), Pairs::new());
    for piece in storage.chain(id).await?.pieces() {
        for record in storage.read_data(&piece.file).await?.into_iter().filter(|record| piece.contains(record)) {
            match record.kind {
                RecordKind::Put => txn.insert(record.key.into(), record.value.into()),
                RecordKind::Delete => txn.remove(&record.key[..]),
                RecordKind::Raw | RecordKind::RawV2 => raw.insert(record.key.into(), record.value.into()),
            };
        }
    }
    Ok((txn, raw))
}
