//! The workload: raw keys that are each proposed once, so that a key stands for one log entry.
//! It goes on during the recovery, and what is acknowledged then must stay as well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv_engine::{Cf, Cursor as _, Engine as _, KeyRange, ReadView as _, WriteBatch, WriteOp, WriteOps};
use nokv_raftstore::entry::Payload;
use nokv_raftstore::read_delegate::DelegateState;
use nokv_raftstore::records::Liveness;
use nokv_raftstore::{PeerId, Proposal, RegionError, RegionExt as _, Role, load_regions};
use parking_lot::Mutex;
use raft::eraftpb::EntryType;

use super::judge::leader_regions;
use super::loss::unapplied;
use crate::random::Random;
use crate::world::{Node, World};

type Keys = BTreeSet<Vec<u8>>;

#[derive(Debug, Default)]
pub(super) struct Writes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    count: u64,
    is_stopped: bool,
    /// True: the key must be there. False: it was refused, and must not.
    outcomes: BTreeMap<Vec<u8>, bool>,
}

/// What was acknowledged before a recovery, and what the living replicas held then.
pub(super) struct Before {
    acknowledged: Keys,
    held: Keys,
}

impl Writes {
    pub(super) fn begin(world: &Arc<World>, random: &mut Random) -> Arc<Self> {
        let writes = Arc::new(Self::default());
        let (this, world, mut random) = (writes.clone(), world.clone(), random.fork());
        tokio::spawn(async move {
            while !this.0.lock().is_stopped {
                let regions = world.nodes().into_iter().flat_map(|node| {
                    let states = node.handle.regions().into_iter().map(|status| status.state);
                    states.filter(|state| state.role == Role::Leader).map(move |state| (node.clone(), state))
                });
                if let Some((node, state)) = random.pick(&regions.collect::<Vec<_>>()) {
                    this.write(&world, node, state, &mut random);
                }
                tokio::time::sleep(if world.is_history_abandoned() {
                    random.millis(0, 200)
                } else {
                    random.millis(0, 30)
                })
                .await;
            }
        });
        writes
    }

    pub(super) fn stop(&self) {
        self.0.lock().is_stopped = true;
    }

    /// Proposes a new key of the region.
    pub(super) fn write(self: &Arc<Self>, world: &Arc<World>, node: &Node, state: &DelegateState, random: &mut Random) {
        self.0.lock().count += 1;
        let number = self.0.lock().count.to_string();
        let letter = b'a' + u8::try_from(random.below(26)).unwrap_or(0);
        let keys = [&[letter][..], &state.region.start_key].map(|start| [start, b"#", number.as_bytes()].concat());
        let Some(key) = keys.into_iter().find(|key| state.region.range().contains(key)) else { return };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, &key, b"value");
        let (region_id, epoch) = (state.region.region_id(), state.region.epoch());
        let proposal = Proposal { region_id, term: state.term, epoch, batch, held: Box::new(()) };
        let (this, proposed) = (self.clone(), node.handle.propose(proposal));
        node.spawn(world, async move {
            let outcome = proposed.await;
            if outcome != Err(RegionError::StaleCommand) {
                this.0.lock().outcomes.insert(key, outcome.is_ok());
            }
        });
    }

    /// Reads the data and the logs of the living replicas. One that was removed from its region deletes itself.
    pub(super) fn held(&self, world: &World) -> Result<Before, String> {
        let mut held = Keys::new();
        for node in world.nodes() {
            for (id, record) in load_regions(&node.engine).map_err(|error| error.to_string())? {
                let peer = PeerId(record.region.peer_on(node.store).map_or(0, |peer| peer.id));
                let has_data = matches!(record.liveness, Liveness::Normal | Liveness::Merging(_));
                if !has_data || world.atlas.removed_at(peer).is_some() {
                    continue;
                }
                held.extend(keys(&node, record.region.range())?);
                for entry in unapplied(&node, id).iter().filter(|it| it.get_entry_type() == EntryType::EntryNormal) {
                    let Some(Payload::Write { batch, .. }) = Payload::decode(&entry.data) else { continue };
                    held.extend(WriteOps::new(batch).flatten().filter_map(|op| match op {
                        WriteOp::Put { key, .. } => Some(key.to_vec()),
                        _ => None,
                    }));
                }
            }
        }
        let acknowledged =
            self.0.lock().outcomes.iter().filter(|(_, is_ok)| **is_ok).map(|(key, _)| key.clone()).collect();
        Ok(Before { acknowledged, held })
    }

    /// Forgets the writes that no living replica held. Returns how many must be there, and how many were lost.
    pub(super) fn settle(&self, Before { acknowledged, held }: Before) -> (u64, u64) {
        let mut state = self.0.lock();
        let lost = acknowledged.difference(&held).filter_map(|key| state.outcomes.remove(key)).count();
        ((acknowledged.len() - lost) as u64, lost as u64)
    }

    /// Compares the data of the leaders with the outcomes, and looks for data outside of any replica.
    pub(super) fn judge(&self, world: &World) -> Result<(), String> {
        for (node, region) in leader_regions(world) {
            let (found, state) = (keys(&node, region.range())?, self.0.lock());
            let mut outcomes = state.outcomes.iter().filter(|(key, _)| region.range().contains(key));
            if let Some((key, is_ok)) = outcomes.find(|(key, is_ok)| found.contains(*key) != **is_ok) {
                let rule = if *is_ok { "nothing is lost that a surviving log held" } else { "refused writes stay out" };
                return Err(format!("{rule}: {} in region {} on store {}", key.escape_ascii(), region.id, node.store));
            }
        }
        for node in world.nodes() {
            let mut records = load_regions(&node.engine).map_err(|error| error.to_string())?;
            records.retain(|_, record| !matches!(record.liveness, Liveness::Tombstone | Liveness::Merged(_)));
            let is_applying = records.values().any(|record| matches!(record.liveness, Liveness::Applying(_)));
            let is_stray = |key: &Vec<u8>| records.values().all(|record| !record.region.range().contains(key));
            if let Some(key) = keys(&node, KeyRange::new(&[], &[]))?.into_iter().find(is_stray).filter(|_| !is_applying)
            {
                return Err(format!("trimmed data is deleted: store {} has {}", node.store, key.escape_ascii()));
            }
        }
        Ok(())
    }
}

fn keys(node: &Node, range: KeyRange<'_>) -> Result<Keys, String> {
    let read = || {
        let (view, mut keys) = (node.engine.view(), Keys::new());
        let mut cursor = view.cursor(Cf::Raw, range)?;
        cursor.seek_to_first()?;
        while let Some(key) = cursor.key() {
            keys.insert(key.to_vec());
            cursor.next()?;
        }
        Ok(keys)
    };
    read().map_err(|error: nokv_engine::Error| error.to_string())
}
