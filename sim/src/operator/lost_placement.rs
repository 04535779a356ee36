//! `nokv recover placement`, on the disks of the one machine that is left of three.
//! The store and the node of placement that have the same id are one machine.

use nokv_engine::Engine as _;
use nokv_placement::state::State;
use nokv_proto::version::Version;
use nokv_server::fence::{StoreDisk, StoreFence, remaining_stores};
use nokv_server::maintenance::placement::{Stopped, rewrite};
use nokv_transport::StoreId;

use super::disasters::coordinator;
use super::tally::Ending;
use super::{Fallible, RECOVER_PLACEMENT, Story};
use crate::world::World;

impl Story {
    /// Loses the majority of a cluster that has three nodes of placement, if there is one.
    pub(super) async fn lose_placement(&mut self) -> Fallible {
        let Some(index) = self.clusters.iter().position(|it| it.replicated_placement().is_some()) else {
            return Ok(());
        };
        if index != self.at.0 {
            self.at = (index, self.at.0);
        }
        self.recover().await
    }

    /// Runs the command three times. It must refuse while a lost store is not named, and after it has succeeded.
    pub(super) async fn recover_placement(&mut self, hosts: &World, survivor: StoreId, lost: &[u64]) -> Fallible {
        let too_few = lost.get(1..).unwrap_or_default();
        for (named, expected) in [(too_few, Ending::Refused), (lost, Ending::Done), (lost, Ending::Refused)] {
            let ending = self.rebuild(hosts, survivor, named).await?;
            if ending != expected {
                return Err(format!("placement is recovered once, without {lost:?}: {ending:?} for {named:?}").into());
            }
            self.tally.count(RECOVER_PLACEMENT.name, ending);
        }
        Ok(())
    }

    async fn rebuild(&self, hosts: &World, survivor: StoreId, lost: &[u64]) -> Fallible<Ending> {
        let (store, host) = self.addr().world.slot(survivor).zip(hosts.slot(survivor)).ok_or("the survivor exists")?;
        let (data, placement) = ((store.engine(), store.raft_log()), (host.engine(), host.raft_log()));
        let disk = StoreDisk { workdir: "/nonexistent".into(), data, placement: Some(placement.clone()) };
        let (own, state) = (StoreFence::load(store.engine())?, State::load(&host.engine().view())?);
        let (mut me, now_ms) = (disk.inspect(true)?, host.clock.wall_ms());
        // It has read the real clock.
        me.watermarks.iter_mut().for_each(|marks| marks.clock_ms = now_ms);
        let stopped = Stopped {
            me: me.clone(),
            stores: remaining_stores(&state),
            is_removed: &|_| false,
            fences: state.recovery().fence.iter().cloned().chain(disk.unapplied_fences()?).collect(),
            is_rewriting: own.is_rewriting_placement(),
        };
        let call = self.call(false);
        let fence = coordinator(&call).fence_for(stopped, lost, &[]).await.map(|it| it.fence);
        self.note(format_args!("recover placement --lost {lost:?}: {fence:?}"));
        let Ok(fence) = fence else { return Ok(Ending::Refused) };
        rewrite(&own, &placement, Version::CURRENT, &fence, &[me], now_ms).map_err(|error| error.to_string())?;
        Ok(Ending::Done)
    }
}
