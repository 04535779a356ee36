//! One cluster with its gateway and its readers of feeds.
//! It is as small as its disasters allow.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_backup::{Locations, Target};
use nokv_client::{Client, Options, Space};
use nokv_gateway::Gateway;
use nokv_placement::state::{Settings, State};
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_replication::Site;
use nokv_transport::memory::LinkFaults;
use tokio::task::JoinSet;

use super::disasters::OldDisks;
use super::model::{Tenant, Timeline};
use super::reader::Reader;
use super::salvage::Remains;
use super::updates::Update;
use super::{Fallible, OPERATOR, Story};
use crate::coverage::{LOST_STORE_IS_MEMBER, is_arranged};
use crate::gateways::Host;
use crate::jobs::{Operator, eventually};
use crate::placement_world;
use crate::random::Random;
use crate::run::{RunOptions, world_options};
use crate::scenario::Scenario;
use crate::status::records;
use crate::world::{ClientLink, World, WorldOptions};

/// Stores and replicas. A recovery loses ranges in the second kind, and recent commits in the third.
const SHAPES: [(u64, u64); 6] = [(1, 1), (2, 1), (3, 3), (1, 1), (1, 1), (1, 1)];

pub(super) struct Cluster {
    pub(super) name: &'static str,
    pub(super) id: u64,
    pub(super) world: Arc<World>,
    pub(super) client: Client,
    pub(super) gateway: Arc<Host>,
    pub(super) spaces: RefCell<BTreeMap<&'static str, Space>>,
    pub(super) readers: Vec<Reader>,
    /// In the model, its data is another cluster's.
    pub(super) is_standby: bool,
    /// Nothing has been written to it.
    pub(super) is_new: bool,
    /// A timestamp after the last change of its data.
    pub(super) settled: u64,
    /// The timestamp of an unfinished promotion, or 0. A rejoin that finishes it removes it from the record.
    pub(super) switch_ts: u64,
    pub(super) old_disks: Option<OldDisks>,
    pub(super) update: Option<Update>,
    tasks: JoinSet<()>,
    link: Arc<ClientLink>,
}

/// A program's connection to a cluster. Dropping it kills the program.
pub(super) struct Reach {
    pub(super) site: Site,
    pub(super) operator: Operator,
    pub(super) link: Arc<ClientLink>,
}

impl Drop for Reach {
    fn drop(&mut self) {
        self.link.die();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.tasks.abort_all();
        self.link.die();
        self.world.options.placement.iter().chain([&self.world]).for_each(|world| world.end());
    }
}

/// Placement leaves the replicas where they are.
pub(crate) fn settings(scenario: &Scenario, random: &mut Random) -> Settings {
    Settings {
        replicas: u32::try_from(scenario.replicas).unwrap_or(1),
        balance_paused: true,
        merge_bytes_max: 0,
        gc_life_ms: if random.chance(300) { random.between(3_000, 8_000) } else { 0 },
        ..Settings::initial()
    }
}

fn connect(world: &Arc<World>, deadline_s: u64) -> (Client, Arc<ClientLink>) {
    let (deadline, seed) = (Duration::from_secs(deadline_s), world.random().number());
    world.placement_client(1, Options { deadline, seed, ..Options::default() }).expect("each cluster has placement")
}

impl Story {
    /// Starts an empty cluster, or a salvaged one.
    pub(super) async fn found(&mut self, name: &'static str, remains: Option<&Remains>) -> Fallible<Cluster> {
        let random = &mut self.random;
        let (stores, replicas) = random.pick(&SHAPES).copied().filter(|_| remains.is_none()).unwrap_or((1, 1));
        let regions = if remains.is_some() { 1 } else { OPERATOR.regions };
        // One of these two stores has no replica.
        let (stores, replicas, regions) =
            if is_arranged(LOST_STORE_IS_MEMBER) { (2, 1, 1) } else { (stores, replicas, regions) };
        let scenario = Scenario { stores, replicas, regions, ..OPERATOR };
        let options = RunOptions { seed: random.number(), scenario, ..self.options.clone() };
        let hosts = placement_world::world(&options);
        let world = World::new(WorldOptions { placement: Some(hosts.clone()), ..world_options(&options, random) });
        remains.map_or(Ok(()), |it| it.write(&world, &hosts))?;
        let mut allowed: Vec<(_, Arc<dyn Target>)> = Vec::new();
        for location in &self.locations {
            allowed.push((location.url.parse()?, Arc::new(location.files.clone())));
        }
        world.tuning.lock().backup.locations = Locations::new(allowed, None);
        world.weather.lock().client_links = LinkFaults::delay(Duration::ZERO, Duration::from_millis(1));
        tokio::spawn(world.clone().deliver());
        // The clocks of a world begin with it.
        let elapsed_ms = i64::try_from(self.worlds.first().map_or(0, |first| first.now().as_millis()))?;
        for world in [&hosts, &world] {
            world.site.get_or_init(|| name);
            world.slots().iter().for_each(|slot| slot.clock.set_wall_off(elapsed_ms));
            world.start_all();
        }
        self.worlds.push(world.clone());
        let ((client, link), mut tasks) = (connect(&world, 2), JoinSet::new());
        // The model is compared with a cluster also if a replicator fences it meanwhile.
        let gateway = Gateway::new(client.past_fence(), slog::Logger::root(slog::Discard, slog::o!()));
        let gateway = gateway.with_expiry_interval(random.millis(2_000, 6_000));
        let expiry = gateway.start_expiry();
        tasks.spawn(async move {
            let _running = expiry;
            std::future::pending().await
        });
        let watched =
            self.tenants.iter().filter(|it| self.has_feeds && matches!(it, Tenant::Prefix(_) | Tenant::Space(_)));
        let readers = watched.step_by(2).map(|it| Reader::start(&world, &client, *it, &mut tasks)).collect();
        let cluster = Cluster {
            name,
            id: world.cluster_id(),
            gateway: Host::new(&world, 1, gateway),
            world,
            client,
            spaces: RefCell::default(),
            readers,
            is_standby: false,
            is_new: true,
            settled: 0,
            switch_ts: 0,
            old_disks: None,
            update: None,
            tasks,
            link,
        };
        self.timelines.insert(cluster.id, Timeline::new(&self.tenants));
        if remains.is_none() {
            eventually("a new cluster serves", async || cluster.client.batch_get(["a", "z"]).await).await?;
        }
        Ok(cluster)
    }
}

impl Cluster {
    /// The connection of a program that has just started.
    pub(super) fn reach(&self) -> Reach {
        let (client, link) = connect(&self.world, 8);
        let operator = Operator::over(&self.world, link.placement_link().expect("each cluster has placement"));
        let options = nokv_replication::Options { catch_up_max: Duration::from_secs(4), ..Default::default() };
        Reach { site: Site::connect(self.name, client).with_options(options), operator, link }
    }

    /// Placement's world, if each store's machine has a node of it.
    pub(super) fn replicated_placement(&self) -> Option<Arc<World>> {
        self.world.options.placement.clone().filter(|hosts| hosts.slots().len() > 1)
    }

    pub(super) fn records(&self) -> Fallible<State> {
        Ok(records(&self.world).ok_or("placement has no leader")?)
    }

    /// Waits for placement's leader.
    pub(super) async fn state(&self) -> Fallible<State> {
        Ok(eventually("placement elects a leader", async || self.records()).await?)
    }

    pub(super) async fn replication(&self) -> Fallible<ReplicationRecord> {
        Ok(self.state().await?.replication().clone())
    }

    pub(super) async fn now(&self) -> Fallible<u64> {
        Ok(eventually("timestamps are allocated", async || self.client.timestamp().await).await?.0)
    }
}
