//! Transfers the leaders of a store that cannot reach placement to stores that can.
//!
//! Raft needs only a majority, but writes also need timestamps. So a store whose link to placement's leader is broken
//! can win elections, and then rejects every prewrite. If no store reaches placement, the leaders stay where they are.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_engine::{Engine, failpoint};
use nokv_proto::metapb::PeerRole;
use nokv_proto::pb::GetRegionByKeyRequest;
use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pdpb::GetMembersRequest;
use nokv_raftstore::{Raftstore, RegionExt as _, RegionId, Role, StoreId};
use nokv_transport::AddressBook;
use parking_lot::Mutex;
use slog::{Logger, warn};
use tokio::time::{Instant, sleep, timeout};

use crate::failpoints::LEAD_WITHOUT_PLACEMENT;

/// A store checks its link when no heartbeat has succeeded for this long. An election of placement takes less time.
const SILENCE_MIN: Duration = Duration::from_millis(2_500);
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The timeout of each probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time of a store's last successful heartbeat.
#[derive(Debug)]
pub(super) struct LastHeartbeat(Mutex<Instant>);

impl LastHeartbeat {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    pub(super) fn record(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Runs until it is dropped.
    pub(super) async fn transfer_when_isolated<E: Engine>(
        &self,
        raftstore: &Raftstore<E>,
        (link, book): (&PlacementLink, &AddressBook),
        log: &Logger,
    ) {
        let mut attempt = 0;
        while !failpoint::is_on(LEAD_WITHOUT_PLACEMENT) {
            sleep(CHECK_EVERY).await;
            if self.0.lock().elapsed() < SILENCE_MIN {
                continue;
            }
            let mut led = raftstore.regions();
            led.retain(|status| status.state.role == Role::Leader);
            let voters = led.iter().flat_map(|it| &it.state.region.peers).filter(|it| it.role() == PeerRole::Voter);
            let mut others: BTreeSet<_> = voters.map(|peer| StoreId(peer.store_id)).collect();
            others.remove(&raftstore.store_id());
            let probe = async |store| reaches_placement(link, book, store).await.then_some(store);
            let connected: Vec<_> = join_all(others.into_iter().map(probe)).await.into_iter().flatten().collect();
            // This store probes last, so that a placement leader which was elected meanwhile counts for it too.
            if connected.is_empty() || self.0.lock().elapsed() < SILENCE_MIN || is_connected(link).await {
                continue;
            }
            warn!(log, "this store cannot reach placement, but other stores can; transferring its leaders";
                "regions" => led.len());
            let transfers = led.iter().filter_map(|status| {
                let region = &status.state.region;
                let is_voter =
                    |store: &&StoreId| region.peer_on(**store).is_some_and(|it| it.role() == PeerRole::Voter);
                let candidates: Vec<_> = connected.iter().filter(is_voter).copied().collect();
                let to = choose(region.region_id(), attempt, &candidates)?;
                Some(raftstore.transfer_leader(region.region_id(), Some(to)))
            });
            join_all(transfers).await;
            attempt += 1;
        }
    }
}

/// Spreads the leaders over the candidates. Each attempt takes the next candidate, because a store that responds to the
/// probe may still be unable to send Raft messages here.
fn choose(region: RegionId, attempt: usize, candidates: &[StoreId]) -> Option<StoreId> {
    candidates.get((region.shard(candidates.len()) + attempt).checked_rem(candidates.len())?).copied()
}

/// True if `store` responds to a request that it must forward to placement's leader.
async fn reaches_placement(link: &PlacementLink, book: &AddressBook, store: StoreId) -> bool {
    let Some(Ok(channel)) = book.get(store).map(|address| link.dial_store(store.0, &address)) else { return false };
    let mut client = PdClient::new(channel);
    matches!(timeout(PROBE_TIMEOUT, client.get_region_by_key(GetRegionByKeyRequest::default())).await, Ok(Ok(_)))
}

/// True if placement's leader responds to this store, even with a rejection.
async fn is_connected(link: &PlacementLink) -> bool {
    let members = link.ask(async |leader| leader.client().get_members(GetMembersRequest::default()).await);
    let responded = timeout(PROBE_TIMEOUT, members).await;
    responded.is_ok_and(|response| response.err().is_none_or(|status| PlacementLink::is_refused(&status)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_of_every_fourth_region_id_are_spread_and_try_each_candidate() {
        let candidates = [StoreId(2), StoreId(3)];
        let regions = || (1_003..).step_by(4).take(100).map(RegionId);
        let to_first = regions().filter(|region| choose(*region, 0, &candidates) == Some(StoreId(2))).count();
        assert!((40..=60).contains(&to_first), "{to_first} of 100 leaders go to one store");
        assert!(regions().all(|region| choose(region, 0, &candidates) != choose(region, 1, &candidates)));
        assert_eq!(choose(RegionId(1), 0, &[]), None);
    }
}
