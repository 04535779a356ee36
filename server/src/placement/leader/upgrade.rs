//! Finishing an upgrade. The leader calls every store at its address, in three rounds:
//!
//! 1. Each reports the release that it runs. If one is older or does not answer, nothing is changed.
//! 2. Each closes its directory to older releases. Then the new cluster version is committed.
//! 3. Each enables the new features. One that misses this call learns the version from its next heartbeat.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_engine::Engine;
use nokv_placement::state::UpgradeRefusal;
use nokv_proto::nokvpb::UpgradeStoreRequest;
use nokv_proto::nokvpb::store_upgrade_client::StoreUpgradeClient;
use nokv_proto::nokvpb::upgrade_store_request::Step;
use nokv_proto::version::Version;
use nokv_raftstore::StoreId;
use slog::info;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::leader_loop::Job;
use crate::placement::{PLACEMENT_REGION, Placement, PlacementError};

/// Timeout of a call to a store.
const CALL_MAX: Duration = Duration::from_secs(3);
/// Interval at which a new cluster tries to raise its version.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// How long a question for the version waits for a new cluster to raise it. Clients give up after two seconds.
const SETTLE_MAX: Duration = Duration::from_millis(1_500);

/// The new cluster version, or why it was not raised.
pub(crate) type Finished = Result<Version, UpgradeRefusal>;

/// Runs for ever: raises the version of a new cluster once all of its first members have started.
pub async fn keep_version<E: Engine>(placement: Placement<E>) {
    loop {
        sleep(RETRY_EVERY).await;
        let members = placement.replica_stores();
        let is_due = placement.look(|leader| {
            let state = &leader.state;
            state.finishes_automatically() && members.iter().all(|store| state.store(*store).is_some())
        });
        if is_due.unwrap_or(false) {
            // After a refusal or an error, this leader or the next one tries again.
            let _ = placement.finish_upgrade().await;
        }
    }
}

/// The version that `look` gives once it is no longer rising, or after [`SETTLE_MAX`].
async fn settle(mut look: impl FnMut() -> Result<(Version, bool), PlacementError>) -> Result<Version, PlacementError> {
    let deadline = Instant::now() + SETTLE_MAX;
    loop {
        let (version, is_rising) = look()?;
        if !is_rising || Instant::now() >= deadline {
            return Ok(version);
        }
        sleep(RETRY_EVERY / 4).await;
    }
}

impl<E: Engine> Placement<E> {
    /// The durable cluster version. A new cluster raises it shortly after its last node is ready, and a program that
    /// starts then must not be told to finish an upgrade.
    pub(crate) async fn settled_version(&self) -> Result<Version, PlacementError> {
        let look = || {
            self.look(|leader| {
                let (durable, state) = (leader.durable_version, &leader.state);
                let is_new = !state.is_bootstrapped() || state.finishes_automatically();
                (durable, is_new || state.cluster_version() > durable)
            })
        };
        settle(look).await
    }

    /// Declares that all first members of a new cluster run this release, so that it starts at this version without
    /// calling them. For simulations.
    pub fn assume_one_release(&self) {
        self.inner.has_one_release.store(true, Ordering::Relaxed);
    }

    /// The stores with a replica of placement's region, learners included.
    pub(crate) fn replica_stores(&self) -> Vec<StoreId> {
        let status = self.raftstore().region(PLACEMENT_REGION);
        status.iter().flat_map(|status| &status.state.region.peers).map(|peer| StoreId(peer.store_id)).collect()
    }

    /// Raises the cluster version to the release that all stores run.
    pub(crate) async fn finish_upgrade(&self) -> Result<Finished, PlacementError> {
        let before = self.look(|leader| leader.state.cluster_version())?;
        let (members, running) = (self.replica_stores(), self.call_stores(Step::Report, before).await?);
        let target = match self.look(|leader| leader.state.upgrade_target(&members, &running))? {
            Ok(target) => target,
            refused => return Ok(refused),
        };
        let mut fenced = BTreeMap::new();
        if target > before {
            fenced = self.call_stores(Step::Fence, target).await?;
            fenced.values_mut().for_each(|release| *release = target.min(*release));
        }
        let (answer, receiver) = oneshot::channel();
        self.inner.jobs.send(Job::FinishUpgrade(fenced, answer)).await.map_err(|_| PlacementError::Stopping)?;
        let finished = receiver.await.unwrap_or(Err(PlacementError::Stopping))?;
        let finished = finished.map_err(|refusal| if target > before { refusal.after_fencing() } else { refusal });
        if let Ok(version) = finished
            && version > before
        {
            info!(self.inner.log, "raised the cluster version"; "from" => %before, "to" => %version);
            self.call_stores(Step::Activate, version).await?;
        }
        Ok(finished)
    }

    /// Calls all stores that take part in an upgrade; returns the releases of those that answered.
    async fn call_stores(&self, step: Step, version: Version) -> Result<BTreeMap<StoreId, Version>, PlacementError> {
        let members = self.replica_stores();
        let stores: Vec<(StoreId, String)> = self.look(|leader| {
            let address = |store| Some((store, leader.state.store(store)?.store.address.clone()));
            leader.state.upgrade_participants(&members).into_iter().filter_map(address).collect()
        })?;
        let calls = stores.into_iter().map(|(store, address)| async move {
            let (cluster_id, version) = (self.cluster_id(), version.to_string());
            let request = UpgradeStoreRequest { cluster_id, store_id: store.0, step: step.into(), version };
            let channel = self.inner.link.dial_store(store.0, &address).ok()?;
            match timeout(CALL_MAX, StoreUpgradeClient::new(channel).upgrade_store(request)).await.ok()? {
                Ok(response) => Some((store, Version::of_field(&response.into_inner().release))),
                Err(status) => (status.code() == Code::Unimplemented).then_some((store, Version::BASE)),
            }
        });
        Ok(join_all(calls).await.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_question_for_the_version_waits_while_it_rises_but_not_for_ever() {
        let mut looks = [(Version::BASE, true), (Version::BASE, true), (Version::CURRENT, false)].into_iter();
        assert_eq!(settle(|| Ok(looks.next().unwrap())).await.unwrap(), Version::CURRENT);
        let never = timeout(2 * SETTLE_MAX, settle(|| Ok((Version::BASE, true))));
        assert_eq!(never.await.unwrap().unwrap(), Version::BASE);
    }
}
