//! `Client::mutate` with both timestamps taken first, on three nodes with splits and kills: no update is lost, no scan
//! is partial, and backups, the log backup and a standby have every transaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nokv_client::{Client, Error, Mutation, Options, Pair, ScanRange, Timestamp};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use super::backup::try_run;
use super::cluster::Cluster;
use crate::harness::{Process, nokv, until};

const USERS: usize = 30;
const TTL_MS: u64 = 3_000;

#[derive(Clone, Copy)]
enum Job {
    /// Adds 1 to `counter`.
    Increment,
    /// Writes `a/N` and `z/N`, which no one reads meanwhile.
    WritePair,
    /// Gives all users one new value.
    WriteUsers,
    ScanUsers,
}

const JOBS: [Job; 4] = [Job::Increment, Job::WritePair, Job::WriteUsers, Job::ScanUsers];

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    acknowledged: u64,
    unknown: u64,
    failed: u64,
}

struct Load {
    client: Client,
    is_over: AtomicBool,
    counts: Mutex<[Counts; JOBS.len()]>,
    partial_scans: AtomicU64,
    /// The start timestamps of the acknowledged pairs.
    pairs: Mutex<BTreeSet<u64>>,
}

impl Load {
    fn new(client: Client) -> Self {
        let (is_over, counts, partial_scans, pairs) = Default::default();
        Self { client, is_over, counts, partial_scans, pairs }
    }

    async fn timestamps(&self) -> Result<[Timestamp; 2], Error> {
        Ok([self.client.timestamp().await?, self.client.timestamp().await?])
    }

    async fn write_pair(&self, [start, commit]: [Timestamp; 2], ttl_ms: u64) -> Result<(), Error> {
        let keys = ["a", "z"].map(|side| format!("{side}/{}", start.0));
        let mutations = keys.iter().map(|key| Mutation::put(key, start.0.to_string())).collect();
        self.client.mutate(&keys[0], mutations, start, commit, ttl_ms).await?;
        self.pairs.lock().insert(start.0);
        Ok(())
    }

    async fn attempt(&self, job: Job) -> Result<(), Error> {
        let [start, commit] = self.timestamps().await?;
        match job {
            Job::Increment => {
                let next = self.client.get_at("counter", start).await?.map_or(0, |it| number(&it)) + 1;
                let mutations = vec![Mutation::put("counter", next.to_string())];
                self.client.mutate("counter", mutations, start, commit, TTL_MS).await
            }
            Job::WritePair => self.write_pair([start, commit], TTL_MS).await,
            Job::WriteUsers => {
                let mutations = (0..USERS).map(|it| Mutation::put(format!("user{it}"), start.0.to_string())).collect();
                self.client.mutate("user0", mutations, start, commit, TTL_MS).await
            }
            Job::ScanUsers => {
                let users = self.client.scan_at(ScanRange::prefix("user"), usize::MAX, start).await?;
                let is_whole = users.len() == USERS && users.iter().all(|(_, value)| *value == users[0].1);
                self.partial_scans.fetch_add(u64::from(!is_whole), Relaxed);
                Ok(())
            }
        }
    }

    async fn repeat(self: Arc<Self>, job: Job) {
        while !self.is_over.load(Relaxed) {
            let result = self.attempt(job).await;
            let counts = &mut self.counts.lock()[job as usize];
            match result {
                Ok(()) => counts.acknowledged += 1,
                Err(Error::Undetermined { .. }) => counts.unknown += 1,
                Err(error) if error.is_retryable() => counts.failed += 1,
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn advances(&self) {
        let before = *self.counts.lock();
        until("every job advances", || {
            let now = *self.counts.lock();
            let has_advanced = now.iter().zip(before).all(|(now, before)| now.acknowledged >= before.acknowledged + 10);
            has_advanced.then_some(()).ok_or_else(|| format!("{now:?}"))
        });
    }

    /// Prints and returns the numbers of missing and of torn pairs.
    fn damage(&self, name: &str, data: &[Pair]) -> (usize, usize) {
        let [a, z] = [b"a/", b"z/"].map(|side| {
            data.iter().filter(|(key, _)| key.starts_with(side)).map(|(_, it)| number(it)).collect::<BTreeSet<_>>()
        });
        let pairs = self.pairs.lock();
        let (missing, torn) = (pairs.difference(&(&a | &z)).count(), (&a ^ &z).len());
        println!("{name}: of {} two-region transactions, {missing} missing, {torn} torn", pairs.len());
        (missing, torn)
    }
}

/// A primary with a log backup and a standby.
struct Sites {
    _replicator: Process,
    primary: Cluster,
    standby: Cluster,
    location: String,
}

impl Sites {
    fn start() -> Self {
        let (mut primary, mut standby) = (Cluster::new(), Cluster::new());
        let location = format!("--backup-location=file://{}", primary.path("backups").display());
        (0..3).for_each(|_| primary.add(&[&location, "--region-min-mib=0"]));
        standby.add(&[]);
        primary.until_written();
        primary.until_healthy();
        run(&primary, "backup log start  --flush-interval 1s");
        run(&primary, "backup create  --hold-for 1h");
        let [from, to] = [&primary, &standby].map(|it| it.node(1).proxy.address.as_str());
        let mut command = nokv(&["replication", "start", "--addr", from, "--peer-addr", to]);
        let replicator = Process::spawn(command.args(["--timeout", "60"]));
        Self { _replicator: replicator, primary, standby, location }
    }

    /// Splits the last region.
    fn split(&self, key: &str) {
        until("a split", || {
            let regions = try_run(&self.primary, "regions")?;
            let last = &regions.as_array().unwrap().last().unwrap()["id"];
            try_run(&self.primary, &format!("region split  {last} {key}"))
        });
    }

    fn back_up(&self) {
        assert_eq!(run(&self.primary, "backup create  --incremental --hold-for 1h")["kind"], "incremental");
    }

    fn until_streamed(&self, timestamp: Timestamp) {
        until("the log and the standby catch up", || {
            let (list, status) =
                (try_run(&self.primary, "backup list")?, try_run(&self.standby, "replication status")?);
            let reached = list["windows"][0]["to"].as_u64().min(status["resolved_ts"].as_u64());
            (reached > Some(timestamp.0)).then_some(()).ok_or_else(|| format!("{list} {status}"))
        });
    }

    fn restored(&self, flags: &str) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.add(&[&self.location]);
        run(&cluster, &format!("restore  {flags}"));
        cluster
    }
}

/// Repeats a command until it succeeds.
fn run(cluster: &Cluster, line: &str) -> Value {
    until(line, || try_run(cluster, line))
}

fn finish<T>(runtime: &Runtime, what: &str, call: impl AsyncFn() -> Result<T, Error>) -> T {
    until(what, || runtime.block_on(call()).map_err(|error| error.to_string()))
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect_to_cluster([cluster.node(1).proxy.address.clone()], Options::default())
}

fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

#[test]
fn mutate_loses_nothing_in_the_cluster_or_its_copies() {
    let mut sites = Sites::start();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let load = Arc::new(Load::new(runtime.block_on(async { connect(&sites.primary) })));
    sites.split("b");
    finish(&runtime, "the users", async || load.attempt(Job::WriteUsers).await);

    let overtaken = finish(&runtime, "timestamps", async || load.timestamps().await);
    sites.back_up();
    sites.until_streamed(overtaken[1]);
    runtime.block_on(load.write_pair(overtaken, 600_000)).unwrap();

    let jobs = JOBS.into_iter().chain([Job::Increment; 2]);
    let workers: Vec<_> = jobs.map(|job| runtime.spawn(load.clone().repeat(job))).collect();
    for (store, key) in [(1, "user2"), (2, "user5"), (3, "v")] {
        sites.split(key);
        load.advances();
        sites.primary.kill(store);
        load.advances();
        sites.primary.start(store);
        sites.back_up();
    }
    load.is_over.store(true, Relaxed);
    workers.into_iter().for_each(|worker| runtime.block_on(worker).unwrap());

    let data = |it: &Cluster| finish(&runtime, "a scan", async || connect(it).scan(ScanRange::all(), usize::MAX).await);
    let live = data(&sites.primary);
    let counter = number(&live.iter().find(|(key, _)| key == "counter").unwrap().1);
    let ([increments, _, _, scans], partial) = (*load.counts.lock(), load.partial_scans.load(Relaxed));
    println!("increments: {} acknowledged, {} unknown; counter {counter}", increments.acknowledged, increments.unknown);
    println!("scans: {} whole, {} failed, {partial} partial", scans.acknowledged - partial, scans.failed);
    sites.back_up();
    sites.until_streamed(finish(&runtime, "a timestamp", async || load.client.timestamp().await));
    let chain = data(&sites.restored(""));
    // Only the full backup remains, so that every transaction must come from the log.
    let first_incremental = &run(&sites.primary, "backup list")["backups"][1]["id"];
    run(&sites.primary, &format!("backup delete  {first_incremental} --cascade"));
    let log = data(&sites.restored("--to latest"));
    let copies = [("primary", live.clone()), ("standby", data(&sites.standby)), ("chain", chain), ("log", log)];
    assert_eq!(copies.each_ref().map(|(name, data)| load.damage(name, data)), [(0, 0); 4]);
    assert!((increments.acknowledged..=increments.acknowledged + increments.unknown).contains(&counter));
    assert_eq!(partial, 0);
    for (name, data) in copies {
        assert!(data == live, "the {name} differs from the primary");
    }
}
