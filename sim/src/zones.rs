//! Scenarios in which whole zones, and every minority of the nodes, are lost. Each store of the data shares its machine
//! with the node of the same number in placement's world, whose members change as they do in production.
//!
//! The run waits until placement reports no problem, as an operator would. Then it kills one set of machines, and
//! requires a write to every region to succeed in time. It repeats that for each set that the cluster should survive.
//! Last, it kills every machine that `nokv store can-stop` allows, and requires the same.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Client, Options, PlacementLink};
use nokv_placement::state::{Command, Settings};
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ViewRequest, ViewResponse};
use nokv_server::maintenance::{Error, can_stop};
use nokv_transport::StoreId;
use tokio::time::{Instant, sleep, timeout};

use crate::random::Random;
use crate::scenario::Scenario;
use crate::workloads::LETTERS;
use crate::world::{ClientLink, Loss, NodesDirectory, OracleLink, PlacementWay, World};

/// Virtual time within which writes succeed again after a loss.
pub(crate) const WRITES_WITHIN: Duration = Duration::from_secs(5);
/// Virtual time within which placement reports no problem while all nodes run.
const HEALTHY_WITHIN: Duration = Duration::from_secs(120);
/// Number of the client that writes and asks; no workload has it.
const CLIENT: u64 = 9_000;
/// The location label.
pub const ZONE_LABEL: &str = "zone";

/// Where the stores of a scenario are, and how many replicas it has in the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The zone of each store, one letter each.
    pub zones: &'static str,
    /// Number of replicas. Regions begin with three, and the setting is changed while the cluster runs.
    pub replicas: u32,
}

const LAYOUTS: [(&str, Layout); 5] = [
    ("zones_aabc", Layout { zones: "aabc", replicas: 3 }),
    ("zones_five_replicas", Layout { zones: "aaaaa", replicas: 5 }),
    ("zones_aaabbc", Layout { zones: "aaabbc", replicas: 3 }),
    ("zones_aaabbc_five_replicas", Layout { zones: "aaabbc", replicas: 5 }),
    ("zones_aabc_partitions_crashes", Layout { zones: "aabc", replicas: 3 }),
];

/// The scenarios with zones.
pub fn scenarios() -> Vec<Scenario> {
    let Some(base) = crate::scenario::WITH_PLACEMENT.first() else { return Vec::new() };
    let scenario = |(name, layout): &(&'static str, Layout)| {
        let hurts = name.ends_with("partitions_crashes");
        Scenario { name, stores: layout.zones.len() as u64, clients: 1, partitions: hurts, crashes: hurts, ..*base }
    };
    LAYOUTS.iter().map(scenario).collect()
}

impl Layout {
    /// The layout of a scenario, if it has zones.
    pub fn of(scenario: &Scenario) -> Option<Layout> {
        LAYOUTS.iter().find(|(name, _)| *name == scenario.name).map(|(_, layout)| *layout)
    }

    /// The zone of a store.
    pub fn zone(&self, store: StoreId) -> Option<char> {
        (1..).zip(self.zones.chars()).find(|(id, _)| *id == store.0).map(|(_, zone)| zone)
    }

    /// Placement's first members: one as in a new cluster, the first three as earlier versions chose them, or all as
    /// with `--initial-cluster`.
    pub fn first_members(&self, random: &mut Random) -> BTreeSet<StoreId> {
        let count = random.pick(&[1, 3, self.zones.len()]).copied().unwrap_or(1);
        self.stores().take(count).collect()
    }

    /// The settings of a cluster with this layout. Some outages last long enough for a store to be replaced.
    pub fn settings(&self, settings: Settings) -> Settings {
        Settings {
            location_labels: vec![ZONE_LABEL.to_owned()],
            store_disconnected_ms: 3_000,
            store_down_ms: settings.store_down_ms + 2_000,
            ..settings
        }
    }

    fn stores(&self) -> impl Iterator<Item = StoreId> + use<> {
        (1..=self.zones.len() as u64).map(StoreId)
    }

    /// The sets of stores whose loss must be survived: each zone if there are three, and each largest minority of the
    /// replicas.
    fn losses(&self) -> BTreeSet<Vec<StoreId>> {
        let zones: BTreeSet<char> = self.zones.chars().collect();
        let of_zone = |zone: &char| self.stores().filter(|store| self.zone(*store) == Some(*zone)).collect();
        let subset = |bits: u32| self.stores().filter(|store| bits >> (store.0 - 1) & 1 == 1).collect();
        let minorities = (0..1_u32 << self.zones.len()).filter(|bits| bits.count_ones() == (self.replicas - 1) / 2);
        zones.iter().filter(|_| zones.len() >= 3).map(of_zone).chain(minorities.map(subset)).collect()
    }
}

/// Loses each set of machines in turn, if the world has zones. All other faults must have ended.
///
/// # Errors
/// Writes did not go on, or the cluster did not become healthy.
pub async fn lose_each(world: &Arc<World>) -> Result<(), String> {
    let (Some(layout), Some(placement)) = (world.layout(), &world.options.placement) else { return Ok(()) };
    let (Some(way), Some(cluster)) = (PlacementWay::new(world, CLIENT), world.placement_link(CLIENT)) else {
        return Ok(());
    };
    let mut random = Random::new(world.options.seed, "zones");
    let mut writer = Writer::new(world, &mut random);
    let first = placement.options.hosts.as_ref().map(|hosts| hosts.settings.clone()).unwrap_or_default();
    set_replicas(&way, Settings { replicas: layout.replicas, ..first }).await?;
    let mut losses = Vec::from_iter(layout.losses());
    random.shuffle(&mut losses);
    for lost in losses {
        until_healthy(&cluster).await?;
        world.note(format_args!("fault: the machines of stores {lost:?} are lost"));
        for store in &lost {
            world.kill(*store, Loss::Everything, None);
            placement.kill(*store, Loss::Everything, None);
        }
        if timeout(WRITES_WITHIN, writer.write_to(&LETTERS)).await.is_err() {
            let ids: Vec<u64> = lost.iter().map(|store| store.0).collect();
            return Err(format!("writes go on without stores {ids:?}: not within {WRITES_WITHIN:?}"));
        }
        if random.chance(200) {
            sleep(random.millis(0, 10_000)).await;
        }
        placement.start_all();
        world.start_all();
    }
    until_healthy(&cluster).await?;
    let mut stores = Vec::from_iter(layout.stores());
    random.shuffle(&mut stores);
    let stopped = timeout(HEALTHY_WITHIN, stop_all_allowed(world, &cluster, &stores)).await;
    let stopped = stopped.map_err(|_| "can-stop allows one stop, and leaves placement a majority: no answer")??;
    if timeout(WRITES_WITHIN, writer.write_to(&LETTERS)).await.is_err() {
        return Err(format!("can-stop leaves every majority: writes fail without stores {stopped:?}"));
    }
    placement.start_all();
    world.start_all();
    until_healthy(&cluster).await?;
    writer.resolve_locks().await
}

/// Asks about each store, and kills its machine if the answer is yes. The next question follows at once, while the
/// killed store still looks healthy.
async fn stop_all_allowed(world: &Arc<World>, link: &PlacementLink, stores: &[StoreId]) -> Result<Vec<u64>, String> {
    let view = async || loop {
        match view(link).await {
            Some(view) => return Ok::<_, Error>(view),
            None => sleep(Duration::from_millis(100)).await,
        }
    };
    let mut stopped = Vec::new();
    while stopped.is_empty() {
        for store in stores {
            let reasons = can_stop::check(store.0, link, Duration::from_millis(500), &view).await;
            let reasons = reasons.map_err(|error| format!("can-stop answers: {error}"))?;
            world.note(format_args!("can-stop {store}: {reasons:?}"));
            if reasons.is_empty() {
                world.kill(*store, Loss::Everything, None);
                world.options.placement.iter().for_each(|placement| placement.kill(*store, Loss::Everything, None));
                stopped.push(store.0);
            }
        }
    }
    Ok(stopped)
}

async fn view(link: &PlacementLink) -> Option<ViewResponse> {
    link.ask(|leader| async move { PlacementClient::new(leader.channel()).view(ViewRequest::default()).await })
        .await
        .ok()
}

async fn set_replicas(way: &PlacementWay, settings: Settings) -> Result<(), String> {
    let began = Instant::now();
    while began.elapsed() < HEALTHY_WITHIN {
        let command = Command::PutSettings(settings.clone());
        if way.ask(move |placement| async move { placement.decide(command).await }).await.is_some() {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("placement takes new settings: not within {HEALTHY_WITHIN:?}"))
}

/// Waits until placement reports no problem, has heard of every store since the call, and moves nothing.
async fn until_healthy(link: &PlacementLink) -> Result<(), String> {
    let (began, mut last) = (Instant::now(), None);
    while began.elapsed() < HEALTHY_WITHIN {
        sleep(Duration::from_millis(250)).await;
        let waited_ms = began.elapsed().as_millis();
        let Some(view) = view(link).await else { continue };
        let is_current = |store: &nokv_proto::nokvpb::StoreView| {
            u128::from(store.heartbeat_age_ms) < waited_ms && store.pending_peers == 0
        };
        if view.problems.is_empty() && view.operators.is_empty() && view.stores.iter().all(is_current) {
            return Ok(());
        }
        last = Some((view.problems, view.operators));
    }
    Err(format!("the cluster becomes healthy: not within {HEALTHY_WITHIN:?}: {last:?}"))
}

/// A client that writes new keys at each attempt, so that no attempt waits for the locks of another.
pub(crate) struct Writer {
    client: Client,
    attempts: u64,
}

impl Writer {
    pub(crate) fn new(world: &Arc<World>, random: &mut Random) -> Self {
        let (request_timeout, seed) = (Duration::from_millis(500), random.number());
        let (link, oracle) = (ClientLink::new(world, CLIENT), OracleLink::new(world, CLIENT));
        let options = Options { request_timeout, seed, ..Options::default() };
        Writer { client: Client::new(link, oracle, NodesDirectory::new(world), options), attempts: 0 }
    }

    fn keys(letters: &[&str], attempt: u64) -> Vec<String> {
        letters.iter().map(|letter| format!("{letter}~zones/{attempt}")).collect()
    }

    /// Resolves when a transaction over the regions of these [`LETTERS`] has committed.
    pub(crate) async fn write_to(&mut self, letters: &[&str]) {
        loop {
            self.attempts += 1;
            if self.write(Self::keys(letters, self.attempts)).await.is_ok() {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn write(&self, keys: Vec<String>) -> Result<(), nokv_client::Error> {
        let mut transaction = self.client.begin().await?;
        for key in keys {
            transaction.put(key.as_bytes(), "1".to_owned())?;
        }
        transaction.commit().await.map(drop)
    }

    /// Reads every key that was written, which resolves the locks of attempts that failed.
    pub(crate) async fn resolve_locks(&self) -> Result<(), String> {
        self.client.drain().await;
        let read = async |key: &str| self.client.begin().await?.get(key.as_bytes()).await;
        for key in (1..=self.attempts).flat_map(|attempt| Self::keys(&LETTERS, attempt)) {
            let reading = async {
                while read(&key).await.is_err() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(HEALTHY_WITHIN, reading).await.map_err(|_| format!("{key} cannot be read"))?;
        }
        Ok(())
    }
}
