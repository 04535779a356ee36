//! Simulated leaders: they execute steps, and when their store dies, another peer leads. A region whose leader's store
//! is dead is led anew within a heartbeat, by any voter that lives.

use std::sync::Arc;

use nokv_placement::regions::{Flow, Report};
use nokv_placement::schedule::{NextStep, OperatorStep};
use nokv_proto::metapb::{PeerRole, Region, RegionEpoch};
use nokv_raftstore::{PeerId, RegionId, StoreId};

use crate::simulation::world::World;

impl World {
    pub fn execute(&mut self, next: &NextStep) {
        let Some(info) = self.state.regions().get(next.region) else { return };
        let mut report = Self::as_it_is(info);
        let region = Arc::make_mut(&mut report.region);
        let mut members_change = true;
        match &next.step {
            OperatorStep::AddLearner(peer) => {
                region.peers.push(*peer);
                report.pending.push(PeerId(peer.id));
            }
            OperatorStep::Promote(peer) => {
                region.peers.iter_mut().filter(|it| it.id == peer.id).for_each(|it| it.set_role(PeerRole::Voter));
            }
            OperatorStep::Remove(peer) => region.peers.retain(|it| it.id != peer.id),
            OperatorStep::Transfer(peer) => {
                report.leader = Some(*peer);
                members_change = false;
            }
            OperatorStep::Split(keys) if keys.is_empty() => return self.split(next.region),
            OperatorStep::Split(keys) => return keys.iter().rev().for_each(|key| self.split_at(next.region, key)),
            OperatorStep::MergeInto(target) => return self.merge(&report, RegionId(target.id)),
        }
        if members_change {
            let epoch = Arc::make_mut(&mut report.region).region_epoch.as_mut().unwrap();
            epoch.conf_ver += 1;
        }
        self.report(report);
    }

    /// The region is split in the middle of its keys, data and load.
    fn split(&mut self, id: RegionId) {
        let (start, end) = self.state.regions().get(id).unwrap().bounds();
        let below_end = |middle: &Vec<u8>| end.is_empty() || *middle < *end;
        let between = (0..7).map(|bit| [&start[..], &[0x80 >> bit]].concat()).find(below_end);
        let middle = between.expect("no range is split that often");
        self.split_at(id, &middle);
    }

    fn merge(&mut self, source: &Report, target: RegionId) {
        let mut merged = Self::as_it_is(self.state.regions().get(target).unwrap());
        merged.size_bytes += source.size_bytes;
        let region = Arc::make_mut(&mut merged.region);
        if region.end_key == source.region.start_key && !region.end_key.is_empty() {
            region.end_key = source.region.end_key.clone();
        } else {
            region.start_key = source.region.start_key.clone();
        }
        let epoch = region.region_epoch.as_mut().unwrap();
        epoch.version = epoch.version.max(source.region.region_epoch.unwrap().version) + 1;
        self.report(merged);
    }

    /// Each part gets half of the data and load; the left one keeps the id.
    pub fn split_at(&mut self, id: RegionId, middle: &[u8]) {
        let whole = Self::as_it_is(self.state.regions().get(id).unwrap());
        let (start, middle) = (whole.region.start_key.clone(), middle.to_vec());
        let epoch = whole.region.region_epoch.unwrap();
        let epoch = Some(RegionEpoch { version: epoch.version + 1, ..epoch });
        let mut half = Report { size_bytes: whole.size_bytes / 2, keys: whole.keys / 2, ..whole.clone() };
        let Flow { write_bytes, records, read_bytes, lookups } = half.flow;
        half.flow = Flow {
            write_bytes: write_bytes / 2,
            records: records / 2,
            read_bytes: read_bytes / 2,
            lookups: lookups / 2,
        };
        let left = Region {
            start_key: start,
            end_key: middle.clone().into(),
            region_epoch: epoch,
            ..Region::clone(&whole.region)
        };
        let mut right = Region {
            id: self.fresh_id(),
            start_key: middle.into(),
            region_epoch: epoch,
            ..Region::clone(&whole.region)
        };
        right.peers.iter_mut().for_each(|peer| peer.id = self.fresh_id());
        let leader_store = whole.leader.unwrap().store_id;
        let leader = right.peers.iter().find(|peer| peer.store_id == leader_store).copied();
        self.report(Report { region: left.into(), ..half.clone() });
        self.report(Report { region: right.into(), leader, ..half });
    }

    /// A store answers nothing any more.
    pub fn die(&mut self, store: StoreId) {
        self.dead.insert(store);
        let leading: Vec<RegionId> = self.state.regions().on_store(store).leaders.iter().copied().collect();
        for id in leading {
            let info = self.state.regions().get(id).unwrap();
            let alive: Vec<_> =
                info.voters().filter(|peer| !self.dead.contains(&StoreId(peer.store_id))).copied().collect();
            let leader = alive.get(self.random.usize(0..alive.len().max(1))).copied();
            let report = Report { leader, term: info.term + 1, ..Self::as_it_is(info) };
            self.report(report);
        }
    }
}
