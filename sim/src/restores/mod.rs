//! A restore under the faults of a scenario, with garbage collection running. Its coordinator is interrupted again and
//! again; in some runs the restore is aborted and begun anew. A client that reads meanwhile gets an error or the final
//! value. At the end the cluster equals the backup, and all replicas have the same history number and no mark.
//!
//! `backups.rs` makes the backups and their model, and `cluster.rs` carries the coordinator's calls.

mod backups;
mod cluster;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_backup::{MemoryTarget, Storage};
use nokv_client::{Client, ScanRange};
use nokv_engine::Engine as _;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{RestoreJob, RestoreMapping};
use nokv_raftstore::RegionExt as _;
use nokv_raftstore::marks::RegionMarks;
use nokv_server::restore::{Plan, Restore, RestoreError, whole_cluster};
use tokio::time::{sleep, timeout};

use self::backups::{History, TIMESTAMPS, any_key};
use self::cluster::SimCluster;
use crate::faults::Faults;
use crate::random::Random;
use crate::run::{RunOptions, leaders, within, world_options};
use crate::workloads::{Workloads, connect};
use crate::world::World;

/// Virtual time within which a restore ends once the faults have.
const ENDS_WITHIN: Duration = Duration::from_secs(120);

/// The ids of the restore that is aborted, and of the one that is not.
const ABORTED: u64 = 10;
const COMPLETED: u64 = 20;

type Pairs = BTreeMap<Bytes, Bytes>;

/// Runs one seed of a scenario without placement.
///
/// # Errors
/// The first violation.
///
/// # Panics
/// If the system gives no runtime.
pub fn run(options: &RunOptions) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread without I/O needs nothing that could be missing").block_on(async {
        let mut random = Random::new(options.seed, options.scenario.name);
        let world = World::new(world_options(options, &mut random));
        tokio::spawn(world.clone().deliver());
        let outcome = tokio::select! {
            biased;
            violation = world.violated() => Err(violation),
            outcome = phases(&world, options, &mut random) => outcome,
        };
        world.end();
        world.violation().map_or(outcome, Err)
    })
}

async fn phases(world: &Arc<World>, options: &RunOptions, random: &mut Random) -> Result<(), String> {
    world.oracle.start();
    world.start_all();
    within(ENDS_WITHIN, "every region has a leader", || leaders(world)).await?;
    let (client, _) = connect(world, 0, random);
    let (history, target) = (History::new(random), MemoryTarget::default());
    history.write(&Storage::new(Arc::new(target.clone()), None), random).await.map_err(|error| error.to_string())?;
    let [full, incremental, end] = TIMESTAMPS;
    let to = [full, incremental].get(random.index(6)).copied().unwrap_or_else(|| random.between(incremental, end));
    let (mapping, mut expected, raw) = match random.chance(700) {
        true => (whole_cluster(), history.pairs(to), history.raw_pairs()),
        false => {
            let moved = |(key, value): (Bytes, _)| Some(([b"p", key.strip_prefix(b"h")?].concat().into(), value));
            let mapping = RestoreMapping { from: "h".into(), to: "p".into(), txn: true, ..RestoreMapping::default() };
            (mapping, history.pairs(to).into_iter().filter_map(moved).collect(), Pairs::new())
        }
    };
    expected.extend(use_cluster(world, &client, &mapping, random).await.map_err(|error| error.to_string())?);

    let cluster =
        SimCluster { world: world.clone(), target, job: RestoreJob::default().into(), random: random.fork().into() };
    let faults = Faults::begin(&Workloads::new(world.clone(), options.scenario), &options.scenario, Vec::new(), random);
    let ending = async {
        sleep(Duration::from_secs(options.seconds)).await;
        faults.end(world);
        sleep(ENDS_WITHIN).await;
    };
    let (reading, job) = (random.fork(), RestoreJob { mappings: vec![mapping], ..RestoreJob::default() });
    let restoring = async {
        if random.chance(300) {
            coordinate(&cluster, RestoreJob { id: ABORTED, ..job.clone() }, to, Some(random.between(0, 20))).await?;
        }
        coordinate(&cluster, RestoreJob { id: COMPLETED, ..job }, to, None).await?;
        // Until the faults have ended and the last delayed step has arrived.
        sleep(Duration::from_secs(options.seconds).saturating_sub(world.now()) + Duration::from_secs(15)).await;
        Ok::<(), String>(())
    };
    tokio::select! {
        biased;
        restored = restoring => restored?,
        wrong = read(&cluster, &client, &expected, reading) => return Err(wrong),
        () = ending => return Err(format!("the restore ends: not within {ENDS_WITHIN:?} after the faults")),
    }
    judge(world, &client, (&expected, &raw)).await
}

/// Raises the safe point, and leaves deletions above it in the target range. Returns the pairs beside that range.
async fn use_cluster(
    world: &World,
    client: &Client,
    mapping: &RestoreMapping,
    random: &mut Random,
) -> nokv_client::Result<Pairs> {
    let safe_point = client.timestamp().await?;
    world.raise_safe_point(safe_point);
    for node in world.nodes() {
        for region in node.handle.leader_regions() {
            // Other regions raise it on this store as well.
            let _ = node.handle.raise_safe_point(region, safe_point.0).await;
        }
    }
    let mut beside = Pairs::new();
    for key in (0..20).map(|_| any_key(random)) {
        client.put(key.clone(), "old").await?;
        if key.starts_with(&mapping.to) {
            client.delete(key).await?;
        } else {
            beside.insert(key, "old".into());
        }
    }
    client.drain().await;
    Ok(beside)
}

/// Runs coordinators until the job has ended. It is aborted once `abort_after` files are written.
async fn coordinate(cluster: &SimCluster, job: RestoreJob, to: u64, abort_after: Option<u64>) -> Result<(), String> {
    let plan = || Plan::read(Storage::new(Arc::new(cluster.target.clone()), None), 0, to);
    loop {
        let stored = cluster.job.lock().clone();
        let mut restore = Restore::new(cluster, stored.clone(), tokio::sync::watch::Sender::default());
        let work = async {
            if stored.id != job.id {
                restore.begin(job.clone(), &plan().await?).await?;
            } else if abort_after
                .is_some_and(|files| files == 0 || (stored.plan != 0 && stored.files_done >= files.min(stored.files)))
            {
                restore.abort().await?;
            }
            restore.run(plan()).await
        };
        let lifetime = cluster.random.lock().millis(500, 10_000);
        match timeout(lifetime, work).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(RestoreError::Refused(reason))) => return Err(format!("the restore is refused: {reason}")),
            Ok(Err(RestoreError::Unavailable(_))) | Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Reads until it gets a wrong answer.
async fn read(cluster: &SimCluster, client: &Client, expected: &Pairs, mut random: Random) -> String {
    let client = client.with_deadline(Duration::from_millis(300));
    loop {
        let (job, key) = (cluster.job.lock().clone(), any_key(&mut random));
        if job.id == COMPLETED
            && job.phase() != Phase::Checking
            && let Ok(value) = client.get(&key).await
            && value.as_ref() != expected.get(&key)
        {
            return format!("a read gets an error or the restored value: {key:?} is {value:?} in {:?}", job.phase());
        }
        sleep(random.millis(10, 200)).await;
    }
}

async fn judge(world: &Arc<World>, client: &Client, expected: (&Pairs, &Pairs)) -> Result<(), String> {
    within(ENDS_WITHIN, "replicas are level", || world.is_healed()).await?;
    let found = client.scan(ScanRange::default(), usize::MAX).await.map_err(|error| error.to_string())?;
    let raw = client.raw_scan(ScanRange::default(), usize::MAX).await.map_err(|error| error.to_string())?;
    for (found, expected) in [(Pairs::from_iter(found), expected.0), (Pairs::from_iter(raw), expected.1)] {
        if let Some(key) = found.keys().chain(expected.keys()).find(|key| found.get(*key) != expected.get(*key)) {
            return Err(format!("the cluster equals the backup: {key:?} is {:?}", found.get(key)));
        }
    }
    world.check_replicas();
    for region in world.atlas.current() {
        let nodes = world.nodes().into_iter().filter(|node| region.peer_on(node.store).is_some());
        let marks: Result<Vec<_>, _> =
            nodes.map(|node| RegionMarks::load(&node.engine.view(), region.region_id())).collect();
        let marks = marks.map_err(|error| error.to_string())?;
        if marks.iter().any(|it| Some(it) != marks.first() || it.check_open(region.range()).is_err()) {
            return Err(format!("replicas have the same history number and no mark: region {}: {marks:?}", region.id));
        }
    }
    Ok(())
}
