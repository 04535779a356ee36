//! Scenarios in which administrators change settings while clients work and both worlds are hurt.
//!
//! Two of them each change a setting of their own to ever new values, and a third switches between three and five
//! replicas. A value that is read is the last acknowledged one, or that of a request without a response. Afterwards all
//! of placement is restarted: the event log must explain every value, and the regions must follow the replica count.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_proto::metapb::PeerRole;
use nokv_proto::nokvpb::{Event, ListEventsRequest, Setting};
use nokv_transport::StoreId;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::random::Random;
use crate::run::within;
use crate::scenario::{Scenario, WITH_PLACEMENT};
use crate::world::{Loss, PlacementWay, World};

/// Virtual time within which placement answers, and regions follow a setting, once the faults have ended.
const LIMIT: Duration = Duration::from_secs(120);
/// Virtual time after which no request that was sent under faults arrives any more.
const LATE_MAX: Duration = Duration::from_secs(10);
/// Number of the first administrator's link; no workload has it.
const CLIENT: u64 = 9_100;
/// Settings that take every value from [`FIRST_VALUE`] to 1,024, and the users who change them.
const COUNTED: [(&str, &str); 2] = [("moves-per-store", "ann"), ("transfers-per-store", "bob")];
const DEFAULT_VALUE: u64 = 8;
const FIRST_VALUE: u64 = DEFAULT_VALUE + 1;

/// The scenarios with changing settings.
pub fn scenarios() -> Vec<Scenario> {
    let names = ["settings", "settings_crashes", "settings_unreliable", "settings_partitions_crashes"];
    let scenario =
        |(name, base): (&'static str, Scenario)| Scenario { name, stores: 5, replicas: 3, clients: 2, ..base };
    names.into_iter().zip(WITH_PLACEMENT).map(scenario).collect()
}

/// The administrators of a run.
#[derive(Debug)]
pub struct Administrators {
    way: Arc<PlacementWay>,
    stopping: Arc<AtomicBool>,
    /// For each of [`COUNTED`], the acknowledged values.
    counting: Vec<JoinHandle<Result<Vec<u64>, String>>>,
    switching: JoinHandle<()>,
}

impl Administrators {
    /// Starts them, if the scenario has any.
    pub fn begin(world: &Arc<World>, scenario: &Scenario) -> Option<Self> {
        let way = PlacementWay::new(world, CLIENT).filter(|_| scenario.name.starts_with("settings"))?;
        let (mut random, stopping) = (Random::new(world.options.seed, "settings"), Arc::<AtomicBool>::default());
        let mut counting = Vec::new();
        for (number, setting) in (CLIENT + 1..).zip(COUNTED) {
            let way = PlacementWay::new(world, number)?;
            counting.push(tokio::spawn(count(way, setting, random.fork(), stopping.clone())));
        }
        let switching = tokio::spawn(switch_replicas(way.clone(), random.fork(), stopping.clone()));
        Some(Self { way, stopping, counting, switching })
    }

    /// Stops them, and judges what they have left. All other faults must have ended.
    ///
    /// # Errors
    /// The rule that was broken.
    pub async fn end(running: Option<Self>, world: &World) -> Result<(), String> {
        let Some(Self { way, stopping, counting, switching }) = running else { return Ok(()) };
        stopping.store(true, Ordering::Relaxed);
        switching.await.map_err(|error| error.to_string())?;
        let mut acknowledged = Vec::new();
        for task in counting {
            acknowledged.push(task.await.map_err(|error| error.to_string())??);
        }
        sleep(LATE_MAX).await;
        for placement in world.options.placement.iter() {
            (1..=placement.options.stores).for_each(|store| placement.kill(StoreId(store), Loss::Everything, None));
            placement.start_all();
        }
        let events = until_answered(async || setting_events(&way).await).await?;
        for ((name, user), acknowledged) in COUNTED.into_iter().zip(acknowledged) {
            let setting = until_answered(async || read(&way, name).await).await?;
            judge(&setting, user, &acknowledged, &events)?;
        }
        for replicas in [5, 3] {
            until_answered(async || set(&way, ("replicas", "eve"), replicas).await).await?;
            within(LIMIT, "regions have as many replicas as the setting says", || has_replicas(world, replicas))
                .await?;
        }
        Ok(())
    }
}

async fn count(
    way: Arc<PlacementWay>,
    setting @ (name, _): (&'static str, &'static str),
    mut random: Random,
    stopping: Arc<AtomicBool>,
) -> Result<Vec<u64>, String> {
    let (mut acknowledged, mut unknown) = (Vec::new(), BTreeSet::new());
    for value in (FIRST_VALUE..=1_024).take_while(|_| !stopping.load(Ordering::Relaxed)) {
        match set(&way, setting, value).await {
            Some(()) => acknowledged.push(value),
            None => drop(unknown.insert(value.to_string())),
        }
        sleep(random.millis(0, 500)).await;
        let last = acknowledged.last().copied().unwrap_or(DEFAULT_VALUE).to_string();
        if let Some(it) = read(&way, name).await.filter(|it| it.value != last && !unknown.contains(&it.value)) {
            return Err(format!("an acknowledged setting is kept: {name} is {} after {last}", it.value));
        }
    }
    Ok(acknowledged)
}

async fn switch_replicas(way: Arc<PlacementWay>, mut random: Random, stopping: Arc<AtomicBool>) {
    for replicas in [5, 3].into_iter().cycle().take_while(|_| !stopping.load(Ordering::Relaxed)) {
        set(&way, ("replicas", "eve"), replicas).await;
        sleep(random.millis(100, 5_000)).await;
    }
}

async fn set(way: &PlacementWay, (name, user): (&'static str, &'static str), value: u64) -> Option<()> {
    let asked = way.ask(move |it| async move { it.set_setting(name.into(), value.to_string(), user.into()).await });
    asked.await?.ok().map(drop)
}

async fn read(way: &PlacementWay, name: &str) -> Option<Setting> {
    way.ask(|it| async move { it.settings().await }).await?.into_iter().find(|it| it.name == name)
}

async fn setting_events(way: &PlacementWay) -> Option<Vec<Event>> {
    let mut events: Vec<Event> = Vec::new();
    loop {
        let before_sequence = events.first().map_or(0, |oldest| oldest.sequence);
        let filter = ListEventsRequest { kinds: vec!["setting".into()], before_sequence, ..Default::default() };
        let page = way.ask(|it| async move { it.events(filter).await }).await?.ok()?;
        events.splice(..0, page.events);
        if !page.has_more {
            return Some(events);
        }
    }
}

async fn until_answered<T>(ask: impl AsyncFn() -> Option<T>) -> Result<T, String> {
    let asking = async {
        loop {
            match ask().await {
                Some(answer) => return answer,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    timeout(LIMIT, asking).await.map_err(|_| format!("placement serves settings and events: not within {LIMIT:?}"))
}

/// The user's events must lead from the default to the present value, through every acknowledged one in its order.
fn judge(setting: &Setting, user: &str, acknowledged: &[u64], events: &[Event]) -> Result<(), String> {
    let (name, mut value, mut awaited) = (&setting.name, DEFAULT_VALUE.to_string(), acknowledged.iter().peekable());
    for event in events.iter().filter(|event| event.user == user) {
        let Some(next) = event.message.strip_prefix(&format!("{name} changed from {value} to ")) else {
            return Err(format!("events explain every setting: {:?} follows the value {value}", event.message));
        };
        next.clone_into(&mut value);
        awaited.next_if(|it| it.to_string() == value);
    }
    if let Some(missing) = awaited.next() {
        return Err(format!("events explain every setting: none says that {name} became {missing}"));
    }
    if setting.value != value || (!acknowledged.is_empty() && setting.changed_by != user) {
        return Err(format!("an acknowledged setting is kept: {user} set {value}, but it is {setting:?}"));
    }
    Ok(())
}

fn has_replicas(world: &World, replicas: u64) -> Result<(), String> {
    for region in world.atlas.current() {
        if region.peers.len() as u64 != replicas || region.peers.iter().any(|peer| peer.role() != PeerRole::Voter) {
            return Err(format!("region {} has the peers {:?}", region.id, region.peers));
        }
    }
    Ok(())
}
