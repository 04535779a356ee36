//! What happens to a cluster: it is lost and replaced, returns from an old copy of its disks, or loses a majority and
//! is recovered. Its regions are split.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::Timestamp;
use nokv_engine::Engine as _;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_raftstore::{NewRegion, RegionExt as _, SplitRequest};
use nokv_server::maintenance::{Calls, Coordinator, Error, Situation};
use nokv_transport::{PeerId, RegionId};
use tokio::time::sleep;

use super::attempts::{Call, Failure, Outcome};
use super::audit::is_open;
use super::model::{Data, Pairs, Tenant, is_mixture};
use super::tally::Ending;
use super::{Fallible, Story, histories};
use crate::gateways::stored_key_within;
use crate::world::{DiskCopy, Loss, Node};

/// A copy of a cluster's disks, and of its model.
pub(super) struct OldDisks {
    pub(super) disks: DiskCopy,
    pub(super) data: Data,
    pub(super) is_standby: bool,
    /// Its regions were marked as a standby's or as fenced.
    pub(super) is_closed: bool,
    pub(super) at: u64,
    /// The earliest timestamp from which on the cluster may have had `data`.
    pub(super) since: u64,
    /// The spaces and accounts that were dropped after the copy.
    pub(super) dropped: Vec<Tenant>,
}

impl Story {
    /// An empty cluster takes the address of one that is lost.
    pub(super) async fn replace(&mut self) -> Fallible {
        let index = self.at.0;
        self.replicators.retain(|pair, _| !pair.contains(&index));
        let new = Box::pin(self.found(self.addr().name, None)).await?;
        *self.cluster_mut(index) = new;
        self.tally.count("replace a cluster", Ending::Done);
        Ok(())
    }

    /// True if no replica at `--addr` is marked as open.
    pub(super) fn has_closed_regions(&self) -> bool {
        let nodes = self.addr().world.nodes();
        nodes.iter().all(|node| node.delegates().iter().all(|(id, _)| !node.handle.standby_mark(*id).is_open()))
    }

    pub(super) async fn copy_disks(&mut self) -> Fallible {
        // A copy lacks the files of received snapshots.
        let has_imports = |node: &Arc<Node>| node.engine.imports().is_ok_and(|imports| !imports.is_empty());
        while self.addr().world.nodes().iter().any(has_imports) {
            sleep(Duration::from_millis(10)).await;
        }
        let since = self.timeline(self.at.0).last_change();
        let (disks, data) = (DiskCopy::of(&self.addr().world)?, self.timeline(self.at.0).latest());
        let is_closed = self.has_closed_regions();
        let cluster = self.cluster_mut(self.at.0);
        let (is_standby, at) = (cluster.is_standby, cluster.settled);
        cluster.old_disks = Some(OldDisks { disks, data, is_standby, is_closed, at, since, dropped: Vec::new() });
        self.note(format_args!("the disks are copied"));
        self.write().await
    }

    /// Takes a copy of the disks, or puts it back.
    pub(super) async fn rewind(&mut self) -> Fallible {
        let index = self.at.0;
        let Some(OldDisks { disks, data, is_standby, at, since, .. }) = self.cluster_mut(index).old_disks.take() else {
            return self.copy_disks().await;
        };
        self.begin_update().await?;
        let until = Timestamp::compose(self.addr().state().await?.timestamp_bound_ms(), 0).0;
        disks.put_back(self.random.millis(100, 4_000)).await;
        self.forget_deletions();
        self.timeline(index).end(until);
        self.addr().readers.iter().for_each(|reader| *reader.copy.lock() = None);
        for (tenant, pairs) in data {
            // After an earlier return to old disks, the clock may not have reached `at` yet.
            self.timeline(index).change(tenant, at.min(since)..=until, pairs);
        }
        if is_standby {
            self.timeline(index).end(at);
        }
        let cluster = self.cluster_mut(index);
        (cluster.is_standby, cluster.settled) = (is_standby, until);
        self.count(Ending::Done);
        Ok(())
    }

    /// `nokv recover rewound` changes no key, whether or not the disks are old.
    pub(super) async fn declare_rewound(&mut self) -> Fallible {
        let before = histories::generation(&self.addr().state().await?);
        self.forget_deletions();
        let outcome = self.attempt(false, &|call| Box::pin(histories::declare_rewound(call, &[]))).await?;
        if outcome.is_ok() && histories::generation(&self.addr().state().await?) == before {
            return Err(format!("a declared loss begins a history: {before} goes on").into());
        }
        Ok(())
    }

    pub(super) async fn split(&mut self) -> Fallible {
        let world = self.addr().world.clone();
        let regions = Vec::from_iter(world.nodes().iter().flat_map(|node| node.handle.leader_regions()));
        let Some((node, state)) = self.random.pick(&regions).and_then(|id| world.leader_of(*id)) else { return Ok(()) };
        let Some(key) = stored_key_within(&node, &state.region, &mut self.random) else { return Ok(()) };
        let peer_ids = state.region.peers.iter().map(|_| PeerId(world.next_id())).collect();
        let new = vec![NewRegion { id: RegionId(world.next_id()), start_key: key.into(), peer_ids }];
        world
            .request_split(
                &node,
                SplitRequest { region_id: state.region.region_id(), epoch: state.region.epoch(), new },
            )
            .await;
        self.count(Ending::Done);
        Ok(())
    }

    /// All stores but one are lost. If it has a replica of every region, it has missed the last writes.
    pub(super) async fn recover(&mut self) -> Fallible {
        let (index, world) = (self.at.0, self.addr().world.clone());
        let mut lost = Vec::from_iter(world.slots().iter().map(|slot| slot.store));
        let (record, is_replicated) = (self.addr().replication().await?, lost.len() == 3);
        if lost.len() < 2 || !(is_open(&record) || record.role() == Role::Standby) {
            return Ok(());
        }
        let (survivor, since) = (lost.remove(self.random.index(lost.len())), self.addr().settled);
        sleep(Duration::from_secs(2)).await;
        let hosts = self.addr().replicated_placement();
        let worlds = Vec::from_iter(hosts.iter().chain([&world]));
        if is_replicated {
            worlds.iter().for_each(|world| world.kill(survivor, Loss::Nothing, None));
            self.audit().await?;
            self.write().await?;
            if record.role() == Role::Standby {
                self.exchange();
                self.write().await?;
                self.exchange();
            }
            sleep(self.random.millis(0, 3_000)).await;
        }
        self.audit().await?;
        self.timeline(index).may_lack_raw_keys |= !is_replicated && !is_open(&record);
        self.forget_deletions();
        self.begin_update().await?;
        for world in &worlds {
            world.abandon_history();
            lost.iter().for_each(|store| world.lose(*store));
        }
        self.cluster_mut(index).old_disks = None;
        let (lost, mut outcomes) = (Vec::from_iter(lost.iter().map(|store| store.0)), Vec::new());
        if let Some(hosts) = &hosts {
            self.recover_placement(hosts, survivor, &lost).await?;
        }
        worlds.iter().for_each(|world| world.start(survivor));
        self.is_recovering = true;
        while let Err(failure) = self.attempt(true, &|call| Box::pin(recover(call, &lost))).await? {
            outcomes.push(failure);
            if outcomes.len() > 5 {
                return Err(format!("a recovery ends: {outcomes:?}").into());
            }
            sleep(Duration::from_secs(2)).await;
        }
        self.is_recovering = false;
        for tenant in self.tenants.clone().into_iter().filter(|_| is_open(&record)) {
            let mut states = self.states(&[self.addr().id], tenant, since..=u64::MAX);
            states.extend((!is_replicated).then(Pairs::new));
            self.record_remains(tenant, since, &states).await?;
        }
        Ok(())
    }

    /// Records what a loss has left of a tenant at `--addr`. Each key must be as in one of `states`.
    pub(super) async fn record_remains(&mut self, tenant: Tenant, since: u64, states: &[Pairs]) -> Fallible {
        let found = self.addr().must_read(tenant).await?;
        if !is_mixture(&found, states) {
            self.addr().expect("a cluster keeps what its disks have", tenant, &found, states)?;
        }
        self.record(self.at.0, tenant, since, found).await
    }
}

pub(super) fn coordinator(call: &Call) -> Coordinator {
    Coordinator {
        link: call.addr.link.placement_link().expect("each cluster has placement"),
        named_addresses: Vec::new(),
        timeout: Duration::from_secs(10),
        is_occupied: |_| Box::pin(async { false }),
        range_text: |range| format!("{range:?}"),
    }
}

/// `nokv recover plan`, and `apply --accept-loss`.
async fn recover(call: Call, lost: &[u64]) -> Outcome {
    let coordinator = coordinator(&call);
    let refused = |error: Error| Failure::Refused(error.to_string());
    let planned = Situation::find(&coordinator, lost, &[]).await.map_err(refused)?;
    if !planned.is_healthy() && !call.is_dry {
        let situation = coordinator.check(&planned.plan, true).await.map_err(refused)?;
        let calls = Calls { situation: &situation, on_step: &|_| {} };
        situation
            .apply(&calls, true, 1, || {}, pending())
            .await
            .map_err(|error| Failure::Unknown(error.to_string()))?;
        histories::after_recovery(&call.addr.site).await.map_err(|error| Failure::Unknown(error.to_string()))?;
    }
    Ok(0)
}
