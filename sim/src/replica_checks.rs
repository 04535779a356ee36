//! Scenarios in which every region's replicas are compared all the time. No fault may cause an alarm. At the end one
//! byte of one replica is changed: it must be found, the replica must lose the leadership, and it must be removed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nokv_engine::{Cf, Cursor as _, Engine as _, MemoryEngine, ReadView as _, WriteBatch};
use nokv_percolator::{Key, WriteRecord};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::check_region_response::Verdict;
use nokv_raftstore::{PeerId, RegionExt as _, StoreId};
use nokv_server::consistency::CheckOptions;

use crate::random::Random;
use crate::run::within;
use crate::scenario::Scenario;
use crate::world::{Node, World};

/// Virtual time within which a changed replica is found, and within which it is then removed.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

/// Names of the scenarios, and of those whose faults they have.
const NAMES: [(&str, &str); 6] = [
    ("check_crashes", "disks_crashes"),
    ("check_snapshots", "images_unreliable_crashes"),
    ("check_merges", "merges_crashes"),
    ("check_locks", "locks_everything"),
    ("check_everything", "everything_merges"),
    ("check_placement", "placement_everything"),
];

/// The scenarios.
pub fn scenarios() -> Vec<Scenario> {
    use crate::scenario::{LOCKING, SCENARIOS, WITH_PLACEMENT};
    let like = |other| SCENARIOS.iter().chain(&LOCKING).chain(&WITH_PLACEMENT).find(move |it| it.name == other);
    NAMES.iter().filter_map(|(name, other)| Some(Scenario { name, ..*like(*other)? })).collect()
}

/// The state of the checks in one world.
#[derive(Debug, Default)]
pub struct ReplicaChecks {
    is_enabled: AtomicBool,
    is_damaged: AtomicBool,
    /// The most consistent checks that one node has completed.
    passed_max: AtomicU64,
}

impl ReplicaChecks {
    /// Enables the checks if `scenario` has them.
    pub fn begin(&self, scenario: &Scenario) {
        self.is_enabled.store(NAMES.iter().any(|(name, _)| *name == scenario.name), Ordering::Relaxed);
    }
}

/// The options of a node that starts, if checks are enabled.
pub(crate) fn options(world: &World) -> Option<CheckOptions> {
    world.checks.is_enabled.load(Ordering::Relaxed).then(|| {
        let mut random = world.random();
        let (interval, step_bytes) = (random.millis(20, 400), random.between(200, 20_000));
        CheckOptions { interval, bytes_per_s: 4 << 20, step_bytes, replaces: true, verifies_values: true }
    })
}

/// Records a violation if `node` has raised an alarm although no replica was changed.
pub(crate) fn expect_no_alarm(world: &World, node: &Node) {
    let Some(metrics) = node.checker.as_ref().map(|checker| checker.metrics()) else { return };
    world.checks.passed_max.fetch_max(metrics.checks(Verdict::Consistent).get(), Ordering::Relaxed);
    let alarms =
        [metrics.checks(Verdict::Mismatch), metrics.checks(Verdict::NoMajority), metrics.missing_values.clone()];
    let alarms = alarms.map(|counter| counter.get());
    if alarms != [0; 3] && !world.checks.is_damaged.load(Ordering::Relaxed) {
        let what = format!("store {}: mismatches, without majority, missing values: {alarms:?}", node.store);
        world.violate("the consistency check raises no false alarm", what);
    }
}

/// Changes one byte of one replica of a healed cluster, and waits for the consequences.
pub(crate) async fn damage_one(world: &Arc<World>, random: &mut Random) -> Result<(), String> {
    if !world.checks.is_enabled.load(Ordering::Relaxed) {
        return Ok(());
    }
    world.nodes().iter().for_each(|node| expect_no_alarm(world, node));
    if world.checks.passed_max.load(Ordering::Relaxed) == 0 {
        return Err("replicas are compared: no check has passed".to_owned());
    }
    let has_majority =
        |region: &Region| region.peers.len() >= 3 && region.peers.iter().all(|it| it.role() == PeerRole::Voter);
    let leads = random.chance(500);
    let victim = world.atlas.current().into_iter().filter(has_majority).find_map(|region| {
        let is_victim = |node: &&Arc<Node>| {
            region.peer_on(node.store).is_some() && node.handle.leader_regions().contains(&region.region_id()) == leads
        };
        let node = world.nodes().iter().find(is_victim)?.clone();
        Some((changed_value(&node.engine, &region)?, node, region))
    });
    // Placement would move or merge the region meanwhile.
    let Some((batch, node, region)) = victim.filter(|_| world.options.placement.is_none()) else { return Ok(()) };
    let (id, store) = (region.region_id(), node.store);
    let peer = PeerId(region.peer_on(store).map_or(0, |peer| peer.id));
    world.checks.is_damaged.store(true, Ordering::Relaxed);
    world.invariants.same_state.exempt(id);
    node.engine.write(&batch, true).map_err(|error| error.to_string())?;
    world.note(format_args!("one byte of region {id} is changed on store {store}"));

    // A hibernated region that has not changed is checked only on demand.
    let leader = world.nodes().into_iter().find(|node| node.handle.leader_regions().contains(&id));
    let checker = leader.and_then(|node| node.checker.clone()).ok_or("the region has no leader")?;
    let found = checker.check(id, true).await.map_err(|error| format!("a changed byte is found: {error}"))?;
    if (found.verdict(), &found.minority_peer_ids[..]) != (Verdict::Mismatch, &[peer.0]) {
        return Err(format!("a changed byte is found: peer {peer} is changed, but the result is {found:?}"));
    }
    let stores = |region: &Region| region.peers.iter().map(|peer| StoreId(peer.store_id)).collect::<Vec<_>>();
    let expected: Vec<_> = stores(&region).into_iter().filter(|other| *other != store).collect();
    within(FOUND_WITHIN, "the changed replica, and no other, is removed", || {
        let now = world.atlas.current().into_iter().find(|now| now.id == region.id).map(|now| stores(&now));
        if now.as_ref() == Some(&expected) { Ok(()) } else { Err(format!("region {id} is on {now:?}")) }
    })
    .await
}

/// A batch that changes the last byte of a key's newest value, which garbage collection keeps.
fn changed_value(engine: &MemoryEngine, region: &Region) -> Option<WriteBatch> {
    let view = engine.view();
    let mut cursor = view.cursor(Cf::Write, region.range()).ok()?;
    cursor.seek_to_first().ok()?;
    loop {
        let (key, record) = cursor.item()?;
        let record = WriteRecord::decode(record).ok()?;
        if let Some((last, rest)) = record.short_value.and_then(<[u8]>::split_last) {
            let (value, mut batch) = ([rest, &[last ^ 1]].concat(), WriteBatch::new());
            batch.put(Cf::Write, key, &WriteRecord { short_value: Some(&value), ..record }.encode());
            return Some(batch);
        }
        let next = Key::from_encoded(Key::split_ts(key).ok()?.0.to_vec()).behind_versions();
        cursor.seek(&next).ok()?;
    }
}
