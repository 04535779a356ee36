//! Scenarios in which an operator adds, removes and replaces stores under load, without waiting for earlier moves.
//! After each action, a store of some region fails when that region's move reaches a chosen step. The last
//! removal runs while one link to a new store is broken.
//!
//! Invariant: outside the joint state, a region accepts writes whenever a majority of its configured number of replicas
//! is up. `joint.rs` checks how the joint state is entered and left.

mod joint;

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::KeyRange;
use nokv_percolator::Key;
use nokv_placement::state::{Command, StoreRecord};
use nokv_proto::metapb::{Peer, PeerRole, Region, StoreState};
use nokv_raftstore::{RegionExt as _, is_joint};
use nokv_transport::StoreId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::faults::{begins, can_spare};
use crate::random::Random;
use crate::run::within;
use crate::scenario::Scenario;
use crate::status::{ask, records};
use crate::workloads::LETTERS;
use crate::world::{Loss, Standing, World, described};
use crate::zones::{WRITES_WITHIN, Writer};

/// The number of the operator's actions in a run.
const ACTIONS: u64 = 5;
/// The setting `replicas`.
const REPLICAS: usize = 3;
/// The interval at which regions are inspected. The joint state lasts a few milliseconds.
const POLL: Duration = Duration::from_millis(1);
/// Virtual time within which a move reaches the chosen step, if the action causes a move at all.
const STEP_WITHIN: Duration = Duration::from_secs(6);
/// Virtual time within which the repairs and removals end while all stores run.
const REPAIRED_WITHIN: Duration = Duration::from_secs(120);

/// The scenarios with an operator who changes the stores.
pub fn scenarios() -> Vec<Scenario> {
    let Some(base) = crate::scenario::WITH_PLACEMENT.first() else { return Vec::new() };
    let scenario = |(name, stores)| Scenario { name, stores, spares: 2 * ACTIONS + 1, clients: 2, ..*base };
    [("moves_three_stores", 3), ("moves_five_stores", 5)].map(scenario).into()
}

impl Scenario {
    /// True for the [`scenarios`] of this module.
    pub(crate) fn has_moves(&self) -> bool {
        self.name.starts_with("moves")
    }
}

/// The steps of a move, as the members of its region show them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Copying,
    Copied,
    Joint,
    Promoted,
}

impl Step {
    const ALL: [Step; 4] = [Step::Copying, Step::Copied, Step::Joint, Step::Promoted];

    /// The step of the region's move, if it has a move. The new peer has the highest id.
    fn of(world: &World, region: &Region) -> Option<Step> {
        let new = newest(region).filter(|_| region.peers.len() > REPLICAS)?;
        Some(match new.role() {
            PeerRole::Learner if joint::durable_index(world, region, new) == 0 => Step::Copying,
            PeerRole::Learner => Step::Copied,
            PeerRole::Voter => Step::Promoted,
            PeerRole::IncomingVoter | PeerRole::DemotingVoter => Step::Joint,
        })
    }
}

fn newest(region: &Region) -> Option<&Peer> {
    region.peers.iter().max_by_key(|peer| peer.id)
}

struct Operator {
    world: Arc<World>,
    random: Random,
    writer: Writer,
}

/// Runs the operator, if the scenario has one. All other faults must have ended.
///
/// # Errors
/// A region was unavailable although it had a majority, or the repairs did not end.
pub async fn run(world: &Arc<World>, scenario: &Scenario) -> Result<(), String> {
    if !scenario.has_moves() {
        return Ok(());
    }
    let (mut watch, mut random) = (JoinSet::new(), Random::new(world.options.seed, "moves"));
    watch.spawn(joint::watch(world.clone()));
    let mut operator = Operator { world: world.clone(), writer: Writer::new(world, &mut random), random };
    for _ in 0..ACTIONS {
        let replacement = operator.act().await?;
        operator.fail_at_a_step(replacement).await?;
        operator.check_availability().await?;
        world.start_all();
        operator.stop_removed();
    }
    operator.await_removals("every removal ends").await?;
    operator.remove_beside_broken_link().await?;
    operator.writer.resolve_locks().await
}

impl Operator {
    /// Adds, removes or replaces a store. Returns the replacement, if there is one.
    async fn act(&mut self) -> Result<Option<StoreId>, String> {
        let world = self.world.clone();
        let Some(store) = self.random.pick(&world.slots()).map(|slot| slot.store) else { return Ok(None) };
        match self.random.below(4) {
            0 => {
                begins(&world, format_args!("a store is added"));
                world.add_store();
            }
            1 => {
                let reply = ask(&world, move |it| async move { it.decide(Command::RemoveStore(store)).await }).await;
                begins(&world, format_args!("store {store} is removed: {reply:?}"));
            }
            _ => {
                let damaged = || world.atlas.current().into_iter().find(|it| !world.lost_peers(it).is_empty());
                let is_repaired = || damaged().map_or(Ok(()), |region| Err(format!("{region:?} has a lost peer")));
                within(REPAIRED_WITHIN, "the previous repair ends", is_repaired).await?;
                // A leader whose transfer has failed has no lease, and so cannot show that the store is spare.
                let is_spare = || can_spare(&world, store).then_some(()).ok_or(String::new());
                if within(STEP_WITHIN, "the store is spare", is_spare).await.is_ok() {
                    return self.replace(store).await;
                }
            }
        }
        Ok(None)
    }

    /// The disk of `store` is lost, and its node registers a new store.
    async fn replace(&self, store: StoreId) -> Result<Option<StoreId>, String> {
        let world = &self.world;
        let Some(new) = world.next_spare().map(|slot| slot.store) else { return Ok(None) };
        begins(world, format_args!("store {store} is replaced by store {new}"));
        world.retire(store);
        // Placement may have lost its leader.
        let (began, mut reply) = (Instant::now(), None);
        while !matches!(reply, Some(Ok(_))) {
            if began.elapsed() > WRITES_WITHIN {
                return Err(format!("a store can always be replaced: {reply:?}"));
            }
            sleep(POLL).await;
            let Some(state) = records(world) else { continue };
            let replaced = Vec::from_iter(state.stores_up().map(StoreRecord::id).filter(|up| *up == store));
            let command = Command::ReplaceStores { replaced, store: described(world, new), directory: 0 };
            reply = ask(world, move |it| async move { Ok::<_, ()>(it.decide(command).await) }).await;
        }
        world.add_store();
        Ok(Some(new))
    }

    /// Waits until a move reaches a random step, and kills one of its stores. A replacement may also lose its disk.
    async fn fail_at_a_step(&mut self, replacement: Option<StoreId>) -> Result<(), String> {
        let (world, began) = (self.world.clone(), Instant::now());
        let step = self.random.pick(&Step::ALL).copied();
        let region = loop {
            if let Some(region) = world.atlas.current().into_iter().find(|region| Step::of(&world, region) == step) {
                break region;
            }
            if began.elapsed() > STEP_WITHIN {
                return Ok(());
            }
            sleep(POLL).await;
        };
        let victim = if self.random.chance(500) { newest(&region) } else { self.random.pick(&region.peers) };
        let Some((peer, step)) = victim.zip(step) else { return Ok(()) };
        let (store, role) = (StoreId(peer.store_id), peer.role());
        begins(&world, format_args!("store {store} fails at step {step:?} of region {}, as {role:?}", region.id));
        // With three stores, the other two have every region.
        if replacement == Some(store) && world.slots().len() == REPLICAS && self.random.chance(500) {
            return self.replace(store).await.map(drop);
        }
        world.kill(store, Loss::Everything, None);
        Ok(())
    }

    async fn check_availability(&mut self) -> Result<(), String> {
        for letter in LETTERS {
            if timeout(WRITES_WITHIN, self.writer.write_to(&[letter])).await.is_ok() {
                continue;
            }
            let (world, key) = (&self.world, Key::encode(letter.as_bytes()).into_encoded());
            let holds_key = |region: &Region| KeyRange::new(&region.start_key, &region.end_key).contains(&key);
            let Some(region) = world.atlas.current().into_iter().find(holds_key) else { continue };
            let node_of = |peer: &Peer| world.slot(StoreId(peer.store_id))?.node();
            let voters = region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
            let up = voters.filter_map(node_of).count();
            // The leader may have failed before its followers learned that the joint state has ended.
            let shows_joint =
                |peer| node_of(peer)?.handle.region(region.region_id()).map(|it| is_joint(&it.state.region));
            let is_joint = is_joint(&region) || region.peers.iter().any(|peer| shows_joint(peer) == Some(true));
            if up * 2 > REPLICAS && !is_joint {
                return Err(format!("a majority of the configured replicas serves: {up} voters are up of {region:?}"));
            }
        }
        Ok(())
    }

    /// Adds a store that has no link to the leader of some region, and removes a follower of that region.
    async fn remove_beside_broken_link(&mut self) -> Result<(), String> {
        let world = self.world.clone();
        let led = |region: Region| {
            let leader =
                world.nodes().into_iter().find(|it| it.handle.leader_regions().contains(&region.region_id()))?;
            let follower = region.peers.iter().map(|peer| StoreId(peer.store_id)).find(|it| *it != leader.store)?;
            Some((leader.store, follower))
        };
        let stores = world.atlas.current().into_iter().find_map(led);
        let Some(((far, old), new)) = stores.zip(world.next_spare().map(|slot| slot.store)) else { return Ok(()) };
        begins(&world, format_args!("store {new} is added without a link to store {far}, and store {old} is removed"));
        let links = [(far, new), (new, far)];
        links.into_iter().for_each(|(from, to)| world.network.partition(from, to));
        world.add_store();
        let is_known = || records(&world).and_then(|state| state.store(new).map(drop)).ok_or(String::new());
        within(REPAIRED_WITHIN, "the new store registers", is_known).await?;
        let remove = || ask(&world, move |it| async move { it.decide(Command::RemoveStore(old)).await });
        let accepted = async {
            while remove().await.is_none() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(REPAIRED_WITHIN, accepted).await.map_err(|_| format!("the removal of store {old} is rejected"))?;
        self.await_removals("a removal ends beside a broken link").await?;
        links.into_iter().for_each(|(from, to)| world.network.mend(from, to));
        Ok(())
    }

    /// Waits until no store is being removed, and stops the removed nodes.
    async fn await_removals(&self, rule: &str) -> Result<(), String> {
        within(REPAIRED_WITHIN, rule, || {
            let state = records(&self.world).ok_or("placement has no leader")?;
            let removing = state.stores().find(|it| it.state() == StoreState::Offline).map(StoreRecord::id);
            removing.map_or(Ok(()), |store| Err(format!("store {store} is being removed")))
        })
        .await?;
        self.stop_removed();
        Ok(())
    }

    /// Stops the nodes whose stores have become tombstones.
    fn stop_removed(&self) {
        let Some(state) = records(&self.world) else { return };
        let removed = state.stores().filter(|record| record.state() == StoreState::Tombstone).map(StoreRecord::id);
        for store in removed.filter(|store| self.world.standing(*store) == Some(Standing::Used)) {
            self.world.retire(store);
        }
    }
}
