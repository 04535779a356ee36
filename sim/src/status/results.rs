//! The four results for which the status stands, judged by a client, the files and the stores.
//! Placement's records say only which of them were asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_backup::{MemoryTarget, State as BackupState, Storage};
use nokv_client::{Client, Options};
use nokv_engine::Engine as _;
use nokv_percolator::{Key, Timestamp};
use nokv_placement::state::State;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_raftstore::RegionExt as _;
use nokv_raftstore::marks::{RegionMarks, intersection};
use nokv_server::restore::{END_OF_LOG, Plan};
use parking_lot::Mutex;

use super::{ask, records};
use crate::world::{ClientLink, NodesDirectory, OracleLink, World};

/// The number of its clients; no workload has it.
const CLIENT: u64 = 9_300;
/// A moment is recent for two intervals and this long.
const RECENT_MS: u64 = 20_000;
/// How far a standby may be behind.
const LAG_MS_MAX: u64 = 60_000;
/// How far the safe point may be behind `gc-life`, and how far if somebody holds it.
const GARBAGE_MS_MAX: u64 = 10_000;
const HELD_MS_MAX: u64 = 3_600_000;

/// Tries the results of one cluster.
#[derive(Debug)]
pub(super) struct Results {
    pub(super) world: Arc<World>,
    client: Client,
    peer: Option<Client>,
    /// Keys whose last try has not succeeded, and may have left a lock.
    unsettled: Mutex<BTreeSet<Vec<u8>>>,
}

impl Results {
    pub(super) fn new(world: &Arc<World>, peer: Option<&Arc<World>>) -> Self {
        let connect = |world: &Arc<World>| {
            let (deadline, request_timeout) = (Duration::from_secs(4), Duration::from_secs(1));
            let options = Options { deadline, request_timeout, seed: world.random().number(), ..Options::default() };
            let link = ClientLink::new(world, CLIENT);
            Client::new(link, OracleLink::new(world, CLIENT), NodesDirectory::new(world), options)
        };
        Self { world: world.clone(), client: connect(world), peer: peer.map(connect), unsettled: Mutex::default() }
    }

    /// The results that do not hold now, each with the reason.
    pub(super) async fn failing(&self) -> BTreeMap<String, String> {
        let asked = ask(&self.world, |it| async move {
            let jobs = it.list_jobs().await;
            jobs.map(|jobs| (jobs.now_ms, it.cluster_figures().and_then(|figures| figures.safe_point_age)))
        });
        let asked = asked.await;
        let Some((state, (now_ms, shown_age))) = records(&self.world).zip(asked) else {
            return [("placement serves".to_owned(), "no response".to_owned())].into();
        };
        let role = state.replication().role();
        let mut results = vec![
            ("garbage is removed".to_owned(), self.collects(&state, now_ms, shown_age)),
            ("a recent moment can be restored".to_owned(), self.restores(&state, now_ms).await),
            ("the standby can be promoted".to_owned(), self.has_standby(role, now_ms).await),
        ];
        let tries: Vec<_> = self.keys().into_iter().map(|key| self.serves(key, role != Role::Standby)).collect();
        results.extend(join_all(tries).await);
        results.into_iter().filter_map(|(result, held)| Some((result, held.err()?))).collect()
    }

    /// An unused key in each region, and in each range that is marked.
    fn keys(&self) -> BTreeSet<Vec<u8>> {
        let starts = self.world.atlas.current().into_iter().map(|region| Key::first_from(&region.start_key));
        let mut keys = self.unsettled.lock();
        keys.extend(starts.chain(closed_keys(&self.world)).map(|start| [&start[..], b"\0status"].concat()));
        keys.clone()
    }

    /// The write is a commit record without a value, which no workload sees.
    async fn serves(&self, key: Vec<u8>, is_writable: bool) -> (String, Result<(), String>) {
        let tried = async {
            let mut transaction = self.client.begin().await?;
            transaction.get(&key).await?;
            if is_writable {
                transaction.lock_key(&key)?;
                transaction.commit().await?;
            }
            self.unsettled.lock().remove(&key);
            Ok::<(), nokv_client::Error>(())
        };
        (format!("key {} is served", key.escape_ascii()), tried.await.map_err(|error| error.to_string()))
    }

    /// A promotion keeps the snapshot that the standby serves, so there must be a recent one.
    async fn has_standby(&self, role: Role, now_ms: u64) -> Result<(), String> {
        let standby = match (role, &self.peer) {
            (Role::Standby, _) => &self.client,
            (Role::Primary, Some(peer)) => peer,
            _ => return Ok(()),
        };
        check_age(standby.timestamp().await.map_err(|error| error.to_string())?.0, now_ms, LAG_MS_MAX)
    }

    async fn restores(&self, state: &State, now_ms: u64) -> Result<(), String> {
        let log = state.log_backup().filter(|task| !task.stopped || !task.failure.is_empty()).map(|task| task.flush_ms);
        let schedule = state.backup_schedule().map(|schedule| schedule.every_s * 1_000);
        let Some(interval_ms) = log.into_iter().chain(schedule).min() else { return Ok(()) };
        let (storage, mut reasons) = (copy_of_location(&self.world), Vec::new());
        for entry in storage.backups().await.map_err(|error| error.to_string())?.into_iter().rev() {
            if matches!(entry.state, BackupState::Complete(summary) if !summary.overlapped) {
                let moment = last_moment(&storage, entry.id).await.map_err(|error| error.to_string());
                match moment.and_then(|moment| check_age(moment, now_ms, 2 * interval_ms + RECENT_MS)) {
                    Ok(()) => return Ok(()),
                    Err(why) => reasons.push((entry.id, why)),
                }
            }
        }
        Err(format!("the complete backups are {reasons:?}"))
    }

    /// `shown_age` is the metric behind the alert `NokvSafePointStuck`.
    fn collects(&self, state: &State, now_ms: u64, shown_age: Option<Duration>) -> Result<(), String> {
        let life_ms = state.settings().gc_life_ms;
        let nodes = self.world.nodes().into_iter().filter(|node| life_ms > 0 && !node.delegates().is_empty());
        let lowest = nodes.map(|node| node.handle.safe_point()).min();
        let Some(lowest) = lowest else { return Ok(()) };
        let holds = state.holders().values().filter(|hold| hold.until_ms > now_ms);
        let held_ms = holds.map(|hold| now_ms.saturating_sub(Timestamp(hold.safe_point).physical_ms())).max();
        let age_ms_max = life_ms + held_ms.unwrap_or(0).min(HELD_MS_MAX) + GARBAGE_MS_MAX;
        check_age(lowest, now_ms, age_ms_max)?;
        let is_right = shown_age.is_some_and(|age| age <= Duration::from_millis(age_ms_max));
        if is_right { Ok(()) } else { Err(format!("the stores have {lowest}, but its age is shown as {shown_age:?}")) }
    }
}

fn check_age(timestamp: u64, now_ms: u64, age_ms_max: u64) -> Result<(), String> {
    let age_ms = now_ms.saturating_sub(Timestamp(timestamp).physical_ms());
    if age_ms <= age_ms_max { Ok(()) } else { Err(format!("timestamp {timestamp} is {age_ms} ms old")) }
}

/// The last moment to which all keys can be restored from `backup`. It reads every file that this needs.
async fn last_moment(storage: &Storage, backup: u64) -> nokv_backup::Result<u64> {
    let chain = storage.chain(backup).await?;
    for piece in chain.pieces() {
        storage.read_data(&piece.file).await?;
    }
    let end = Plan::read(storage.clone(), backup, END_OF_LOG).await.map_or(backup, |plan| plan.timestamp());
    if end <= backup {
        return Ok(backup);
    }
    let log = storage.log_plan(chain.newest().cluster_id, backup, end).await?;
    for file in &log.files {
        storage.read_data(file).await?;
    }
    Ok(log.breaks.iter().map(|it| it.after.max(backup)).fold(end, u64::min))
}

/// The cluster's backup location as it is now. Reading the copy does not fail, and uses up no injected failure.
pub(crate) fn copy_of_location(world: &World) -> Storage {
    let (target, copy) = (world.backup_target(), MemoryTarget::default());
    target.names().iter().for_each(|name| copy.set_file(name, target.file(name)));
    Storage::new(Arc::new(copy), None)
}

/// The first key of each range that any replica has marked for a restore.
pub(crate) fn closed_keys(world: &World) -> BTreeSet<Vec<u8>> {
    let (mut keys, regions) = (BTreeSet::new(), world.atlas.current());
    for node in world.nodes() {
        for region in regions.iter().filter(|region| region.peer_on(node.store).is_some()) {
            let marks = RegionMarks::load(&node.engine.view(), region.region_id()).unwrap_or_default();
            let closed = marks.restoring.iter().filter_map(|mark| intersection(mark.range(), region.range()));
            keys.extend(closed.map(|range| Key::first_from(range.start)));
        }
    }
    keys
}
