//! What `nokv db salvage` leaves of a single node: a new cluster with one region, which lacks a range of keys.
//! The command reads RocksDB's files, so the records are copied here; the history and the standby's record are its own.

use nokv_engine::{
    Cf, Cursor as _, EmbeddedRecord, Engine as _, KeyRange, MemoryEngine, ReadView as _, WriteBatch, raft_keys,
};
use nokv_percolator::Key;
use nokv_placement::state::{RECORD_CF, State};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_raftstore::marks::{RegionMarks, StandbyMark, StandbyState};
use nokv_raftstore::{bootstrap_as, take_over};

use super::audit::is_open;
use super::model::Pairs;
use super::tally::Ending;
use super::{Fallible, Story, histories};
use crate::world::{Slot, World, ident_of};

/// First bytes of the records of placement that are kept: the timestamp bound, the safe point, named snapshots,
/// keyspaces, and those of access control.
const KEPT: [u8; 8] = [0x03, 0x06, 0x08, 0x0b, 0x0c, 0x0d, 0x0e, 0x0f];

/// The disks of the damaged node.
pub(super) struct Remains {
    data: MemoryEngine,
    placement: MemoryEngine,
    /// The stored keys that are unreadable.
    lost: std::ops::Range<Vec<u8>>,
}

pub(super) fn stored(engine: &MemoryEngine, cf: Cf, range: KeyRange<'_>) -> Fallible<Vec<(Vec<u8>, Vec<u8>)>> {
    let (view, mut found) = (engine.view(), Vec::new());
    let mut cursor = view.cursor(cf, range)?;
    cursor.seek_to_first()?;
    while let Some((key, value)) = cursor.item() {
        found.push((key.to_vec(), value.to_vec()));
        cursor.next()?;
    }
    Ok(found)
}

fn only_slot(world: &World) -> Option<&Slot> {
    if let [slot] = world.slots()[..] { Some(slot) } else { None }
}

impl Remains {
    /// Writes the disks of a cluster that has not started yet.
    pub(super) fn write(&self, world: &World, hosts: &World) -> Fallible {
        let (store, host) = only_slot(world).zip(only_slot(hosts)).ok_or("a salvaged cluster has one node")?;
        let (state, mut data, mut records) =
            (State::load(&self.placement.view())?, WriteBatch::new(), WriteBatch::new());
        for cf in Cf::DATA {
            let all = stored(&self.data, cf, KeyRange::ALL)?;
            let intact = all.iter().filter(|(key, _)| cf == Cf::Raw || !self.lost.contains(key));
            intact.for_each(|(key, value)| data.put(cf, key, value));
        }
        if let Some((epoch, region)) = state.salvage_standby(&mut records).zip(world.options.regions.first()) {
            let standby = StandbyMark { epoch, state: StandbyState::Standby, ..StandbyMark::default() };
            let marks = RegionMarks { standby, ..RegionMarks::default() };
            data.put(Cf::Raft, &raft_keys::marks_key(region.id), &marks.encode());
        }
        store.engine().write(&data, true)?;
        let (bound_ms, safe_point) = (state.timestamp_bound_ms(), state.safe_point());
        let record = EmbeddedRecord { serves: false, bound_ms, safe_point };
        take_over(store.raft_log().as_ref(), &ident_of(world, store.store), &world.options.regions, &record)?;
        for kind in KEPT {
            let kept = stored(&self.placement, RECORD_CF, KeyRange::new(&[kind], &[kind + 1]))?;
            kept.iter().for_each(|(key, value)| records.put(RECORD_CF, key, value));
        }
        state.salvage_history(world.cluster_id(), world.random().number(), !self.lost.is_empty(), &mut records);
        bootstrap_as(&host.engine(), host.raft_log().as_ref(), &ident_of(hosts, host.store), &hosts.options.regions)?;
        // These disks hold what no log has.
        [world, hosts].into_iter().for_each(World::abandon_history);
        Ok(host.engine().write(&records, true)?)
    }
}

impl Story {
    pub(super) async fn salvage(&mut self) -> Fallible {
        let (index, world, state) = (self.at.0, self.addr().world.clone(), self.addr().state().await?);
        let is_standby = state.replication().role() == Role::Standby;
        let slots = only_slot(&world).zip(world.options.placement.as_deref().and_then(only_slot));
        let Some((store, host)) = slots.filter(|_| is_standby || is_open(state.replication())) else { return Ok(()) };
        let commits = stored(&store.engine(), Cf::Write, KeyRange::ALL)?;
        let mut bound = || Some(Key::split_ts(&self.random.pick(&commits)?.0).ok()?.0.to_vec());
        let lost = bound().unwrap_or_default()..bound().unwrap_or_default();
        self.note(format_args!("lost: {} .. {}", lost.start.escape_ascii(), lost.end.escape_ascii()));
        let remains = Remains { data: store.engine(), placement: host.engine(), lost };
        world.options.placement.iter().chain([&world]).for_each(|world| world.end());
        self.replicators.retain(|pair, _| !pair.contains(&index));
        let (timeline, since) = (self.timeline(index).clone(), self.addr().settled);
        let mut new = Box::pin(self.found(self.addr().name, Some(&remains))).await?;
        (new.is_standby, new.is_new) = (is_standby, false);
        self.timelines.insert(new.id, timeline);
        *self.cluster_mut(index) = new;
        if histories::generation(&self.addr().state().await?) == histories::generation(&state) {
            return Err("a salvage begins a history".into());
        }
        for tenant in self.tenants.clone().into_iter().filter(|_| !is_standby) {
            let mut states = vec![self.latest(self.addr(), tenant)];
            states.extend((tenant.is_transactional() && !remains.lost.is_empty()).then(Pairs::new));
            self.record_remains(tenant, since, &states).await?;
        }
        self.count(Ending::Done);
        Ok(())
    }
}
