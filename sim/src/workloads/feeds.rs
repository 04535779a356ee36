//! Subscribers of the change feed, a log backup to a target that fails, and range deletions, beside all other
//! workloads. Subscribers stall, disconnect and resume. Nothing holds the safe point here: a subscriber that it passes
//! starts anew, and a log backup leaves a gap.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_backup::{MemoryTarget, RecordKind, Storage};
use nokv_client::{ChangeEvent, Client, Error, ErrorCode, ScanRange, Timestamp};
use nokv_percolator::Key;
use nokv_raftstore::RequestContext;
use nokv_server::executor::{DoomedRange, RangeKind};
use nokv_server::feed::{LogError, LogWriter};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{TikvClient, Workloads, connect};
use crate::checkers::feed::{Commits, Received};
use crate::random::Random;

/// The ranges of the subscribers. No other workload has keys that begin with `y`.
const RANGES: [(&str, &str); 3] = [("", ""), ("", ""), ("h", "y3")];
const FIRST_CLIENT: u64 = 800;
const CLUSTER: u64 = 1;
/// Virtual time within which feeds catch up after all faults; less than it takes to resolve an expired lock.
const PUSHED_WITHIN: Duration = Duration::from_secs(8);
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(60);
const LATE_MAX: Duration = Duration::from_secs(7);
const RESTORES: usize = 20;

/// The subscribers and the log backup of a run.
#[derive(Debug)]
pub struct Feeds {
    workloads: Arc<Workloads>,
    /// For each subscriber, what it has received since each start.
    received: Mutex<[Vec<Received>; RANGES.len()]>,
    target: MemoryTarget,
    checkpoint: Mutex<u64>,
}

impl Feeds {
    /// Starts them.
    pub fn begin(workloads: &Arc<Workloads>, random: &mut Random) -> Arc<Self> {
        let (received, checkpoint) = Default::default();
        let feeds =
            Arc::new(Self { workloads: workloads.clone(), received, target: MemoryTarget::default(), checkpoint });
        let mut clients = FIRST_CLIENT..;
        let mut client = |random: &mut Random| connect(&workloads.world, clients.next().unwrap_or(0), random).0;
        for (number, (start, end)) in RANGES.into_iter().enumerate() {
            tokio::spawn(feeds.clone().subscribe(number, ScanRange::new(start, end), client(random), random.fork()));
        }
        tokio::spawn(feeds.clone().write_log(client(random), random.fork()));
        tokio::spawn(feeds.clone().delete_ranges(client(random), random.fork()));
        feeds
    }

    fn is_calm(&self) -> bool {
        self.workloads.stopping.load(Ordering::Relaxed)
    }

    async fn subscribe(self: Arc<Self>, number: usize, range: ScanRange, client: Client, mut random: Random) {
        let mut position = None;
        loop {
            let mut is_fresh = position.is_none();
            let from = match position {
                Some(from) => from,
                None => {
                    let from = now(&client).await;
                    self.received
                        .lock()
                        .get_mut(number)
                        .into_iter()
                        .for_each(|all| all.push(Received::new(range.clone(), from.0)));
                    *position.insert(from)
                }
            };
            let changes = client.changes(range.clone(), from);
            let mut changes = if number == 1 { changes.in_transactions(usize::MAX) } else { changes };
            loop {
                let event = match changes.next().await {
                    Ok(event) => event,
                    Err(error) if error.is_retryable() => continue,
                    Err(error) => {
                        self.expect_too_old(&error);
                        position = None;
                        break;
                    }
                };
                // A timestamp from just before a crash of placement is in doubt. All changes must follow even so.
                if std::mem::take(&mut is_fresh)
                    && matches!(&event, ChangeEvent::Invalidated { range: whole, .. } if *whole == range)
                    && self.workloads.world.invariants.timestamps.is_just_before_election(from)
                    && is_doubtful(&client, from).await
                {
                    continue;
                }
                let resolved = if let ChangeEvent::Resolved(resolved) = event { Some(resolved) } else { None };
                let taken = self.received.lock().get_mut(number).and_then(|all| Some(all.last_mut()?.take(event)));
                self.workloads.world.expect("a feed is in order", taken.unwrap_or(Ok(())));
                position = resolved.or(position);
                if !self.is_calm() && random.chance(10) {
                    sleep(random.millis(1, 700)).await;
                }
                if !self.is_calm() && resolved.is_some() && random.chance(100) {
                    sleep(random.millis(1, 400)).await;
                    break;
                }
            }
        }
    }

    fn expect_too_old(&self, error: &Error) {
        self.workloads.world.note(format_args!("a feed ends: {error}"));
        if error.code() != ErrorCode::SnapshotTooOld {
            self.workloads.world.violate("a feed ends only below the safe point", error.to_string());
        }
    }

    /// Each run ends as if its node had died, often between a segment and its checkpoint.
    async fn write_log(self: Arc<Self>, client: Client, mut random: Random) {
        *self.checkpoint.lock() = now(&client).await.0;
        loop {
            let (ids, checkpoint) = ((CLUSTER, now(&client).await.0), *self.checkpoint.lock());
            let mut writer = LogWriter::new(&client, self.storage(), ids, checkpoint, random.millis(1, 1_000));
            loop {
                if !self.is_calm() && random.chance(200) {
                    self.target.fail_next(1);
                }
                match writer.advance().await {
                    Ok(_) if !self.is_calm() && random.chance(150) => break,
                    Ok(segment) => *self.checkpoint.lock() = segment.to,
                    Err(LogError::Feed(error)) if !error.is_retryable() => {
                        self.expect_too_old(&error);
                        *self.checkpoint.lock() = now(&client).await.0;
                        break;
                    }
                    Err(_) => sleep(random.millis(1, 100)).await,
                }
            }
        }
    }

    fn storage(&self) -> Storage {
        Storage::new(Arc::new(self.target.clone()), None)
    }

    async fn delete_ranges(self: Arc<Self>, client: Client, mut random: Random) {
        let world = &self.workloads.world;
        while !self.is_calm() {
            sleep(random.millis(1, 300)).await;
            let first = random.below(6);
            if random.chance(850) {
                drop(client.put(format!("y{first}"), self.workloads.unique().to_string()).await);
                continue;
            }
            let bound = |number| Key::encode(format!("y{number}").as_bytes()).into_encoded();
            let range = DoomedRange { lower: bound(first), upper: bound(first + 3), kind: RangeKind::Transactional };
            for node in world.nodes() {
                let Some(region) = node.handle.region_at(&range.lower) else { continue };
                let region_id = nokv_raftstore::RegionExt::region_id(region.state.region.as_ref());
                let (executor, range) = (node.executor.clone(), range.clone());
                let context = RequestContext { region_id, ..RequestContext::default() };
                node.spawn(world, async move { drop(executor.delete_range(&context, &range).await) });
            }
        }
    }

    /// After the cluster has healed: all catch up, and are compared with the model.
    ///
    /// # Errors
    /// The broken rule.
    pub async fn judge(&self, random: &mut Random) -> Result<(), String> {
        let world = &self.workloads.world;
        let (client, link) = connect(world, FIRST_CLIENT - 1, random);
        // Late requests leave locks, which the stores resolve for the feeds.
        sleep(LATE_MAX).await;
        self.reach(now(&client).await, CAUGHT_UP_WITHIN, "feeds catch up").await?;
        self.push_lock(&TikvClient::new(world, link, FIRST_CLIENT - 1), &client).await?;
        self.reach(now(&client).await, CAUGHT_UP_WITHIN, "feeds catch up").await?;
        let restored = self.read_log(random).await.map_err(|error| format!("a log backup can be read: {error}"))?;
        let (history, received) = (world.invariants.history.lock(), self.received.lock());
        let history = history.as_ref().ok_or("no history was recorded")?;
        let check = |rule: &str, received| history.check(received).map_err(|what| format!("{rule}: {what}"));
        received.iter().flatten().try_for_each(|received| check("a feed is complete", received))?;
        restored.iter().try_for_each(|restored| check("a log backup is complete", restored))
    }

    /// A reader pushes a lock past its timestamp; feeds follow, but stay below the earliest possible commit.
    async fn push_lock(&self, other: &TikvClient, client: &Client) -> Result<(), String> {
        let start_ts = now(client).await;
        other.prewrite(start_ts, "x", "x", "pushed").await;
        let version = now(client).await;
        other.get("x", version).await;
        self.reach(version, PUSHED_WITHIN, "a feed passes a lock up to its min_commit_ts").await?;
        sleep(Duration::from_secs(1)).await;
        other.commit(start_ts, version.next(), "x").await;
        Ok(())
    }

    async fn reach(&self, timestamp: Timestamp, limit: Duration, rule: &str) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let slowest = self.received.lock().iter().map(|all| all.last().map_or(0, |last| last.resolved)).min();
            let slowest = slowest.unwrap_or(0).min(*self.checkpoint.lock());
            if slowest >= timestamp.0 {
                return Ok(());
            }
            if began.elapsed() > limit {
                return Err(format!("{rule}: at {slowest} after {limit:?}, not at {timestamp}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// What restores would apply, between random moments that the log covers.
    async fn read_log(&self, random: &mut Random) -> nokv_backup::Result<Vec<Received>> {
        self.target.fail_next(0);
        let (storage, mut all) = (self.storage(), Vec::new());
        let intervals = storage.log_intervals(CLUSTER).await?;
        for (first, last) in intervals.into_iter().cycle().take(RESTORES) {
            let from = random.between(first, last);
            let to = random.between(from, last);
            let (plan, mut commits) = (storage.log_plan(CLUSTER, from, to).await?, Commits::new());
            for file in &plan.files {
                for record in storage.read_data(file).await? {
                    let value = (record.kind == RecordKind::Put).then_some(record.value);
                    commits.insert((record.key, record.commit_ts), (record.start_ts, value));
                }
            }
            let mut restored = Received::new(ScanRange::default(), from);
            (restored.resolved, restored.commits) = (to, commits);
            restored.ranges.extend(plan.breaks.into_iter().map(|it| (ScanRange::new(it.start, it.end), it.timestamp)));
            all.push(restored);
        }
        Ok(all)
    }
}

async fn is_doubtful(client: &Client, from: Timestamp) -> bool {
    loop {
        if let Ok(lineage) = client.lineage().await {
            return nokv_client::FeedPosition::from(from).is_doubtful(&lineage, true);
        }
    }
}

async fn now(client: &Client) -> Timestamp {
    loop {
        if let Ok(now) = client.timestamp().await {
            return now;
        }
    }
}
