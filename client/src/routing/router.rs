//! Routing: the peer to ask for a key, and the lessons of each failure. The only state of the client that operations
//! share, besides known transaction outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp};
use nokv_proto::errors::{ErrorCode, code_of, tag};
use nokv_proto::history::{Cause, Lineage};
use nokv_proto::pdpb::ScanRegionsRequest;
use nokv_proto::{errorpb, kvrpcpb, metapb};
use parking_lot::Mutex;

use super::budget::{Budget, Wait};
use super::directory::{Located, RegionDirectory};
use super::leader_watch::LeaderWatches;
use super::region_cache::{CachedRegion, PeerFailure, RegionCache};
use super::store_health::StoreHealth;
use crate::error::{Error, InvalidInput, Result};
use crate::options::ReadFrom;
use crate::placement::link::PlacementLink;
use crate::rpc::RpcError;

/// Regions that are looked up with one request.
const PREFETCHED_REGIONS: i32 = 1_024;

/// Destination of one request.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) region: Arc<metapb::Region>,
    pub(crate) peer: metapb::Peer,
    pub(crate) address: Arc<str>,
    /// The cluster that the store at `address` must belong to; 0 without placement.
    pub(crate) cluster_id: u64,
    /// Kind of the read: by the leader, or by a peer that may be a follower.
    pub(crate) read_from: ReadFrom,
}

impl Route {
    /// The text of a region error, with the address if that is at fault.
    pub(crate) fn describe(&self, error: &errorpb::Error) -> String {
        match error.store_not_match {
            Some(_) => format!("store {} at {}: {}", self.peer.store_id, self.address, error.message),
            None => format!("store {}: {}", self.peer.store_id, error.message),
        }
    }

    /// Request context for the store.
    pub(crate) fn context(&self) -> kvrpcpb::Context {
        kvrpcpb::Context {
            cluster_id: self.cluster_id,
            region_id: self.region.id,
            region_epoch: self.region.region_epoch,
            peer: Some(self.peer),
            replica_read: self.read_from != ReadFrom::Leader,
            stale_read: self.read_from == ReadFrom::ResolvedTs,
            ..Default::default()
        }
    }
}

/// Consequence of a failed request for the operation.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// Ask for the route anew and try again, after a pause of this kind and at least this length.
    Again {
        wait: Wait,
        at_least: Duration,
        /// True if the store may have executed the request, or still will.
        may_have_run: bool,
    },
    /// Trying again cannot help.
    Final { error: Error, may_have_run: bool },
}

/// Regions, leaders, stores and their addresses.
pub(crate) struct Router {
    directory: Arc<dyn RegionDirectory>,
    regions: Mutex<RegionCache>,
    health: Mutex<StoreHealth>,
    addresses: Mutex<BTreeMap<u64, Arc<str>>>,
    placement: Option<PlacementLink>,
    /// The recovery number under which `regions` and `addresses` were filled.
    recovery_number: AtomicU64,
    /// The history for which `regions` was last emptied, and when.
    emptied: Mutex<Option<(u64, tokio::time::Instant)>>,
    /// Held by the task that looks the history up for [`Router::forget_before`].
    pub(super) history_lookup: Arc<tokio::sync::Mutex<()>>,
    /// Counter for reads from replicas in turn.
    turn: AtomicUsize,
    pub(crate) watches: LeaderWatches,
}

impl Router {
    pub(crate) fn new(directory: Arc<dyn RegionDirectory>) -> Self {
        Router {
            placement: directory.placement(),
            recovery_number: AtomicU64::new(0),
            emptied: Mutex::default(),
            history_lookup: Arc::default(),
            directory,
            regions: Mutex::default(),
            health: Mutex::default(),
            addresses: Mutex::default(),
            turn: AtomicUsize::new(0),
            watches: LeaderWatches::default(),
        }
    }

    /// Raises the cluster's safe point to `target`, as far as snapshots and services allow, and returns it. In a
    /// cluster that keeps none it is `target`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if placement does not respond by the deadline.
    pub(crate) async fn raise_safe_point(&self, target: Timestamp, budget: &mut Budget) -> Result<Timestamp> {
        loop {
            match self.directory.raise_safe_point(target).await {
                Ok(agreed) => return Ok(agreed.unwrap_or(target)),
                Err(reason) => budget.note_unreached(reason.to_string()),
            }
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }

    /// The region that holds `key` (encoded as bounds are), and the peer to ask.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if by the deadline no region or no address of any of its stores is known.
    pub(crate) async fn locate(&self, key: &[u8], budget: &mut Budget) -> Result<Route> {
        self.locate_one(key, ReadFrom::Leader, budget).await
    }

    /// The region that holds `key`, and one of its peers, in turn, to read from.
    ///
    /// # Errors
    /// As [`Router::locate`].
    pub(crate) async fn locate_replica(&self, key: &[u8], from: ReadFrom, budget: &mut Budget) -> Result<Route> {
        self.locate_one(key, from, budget).await
    }

    /// The region that holds the last keys before `bound` (encoded as bounds are; empty: the last of all), and the peer
    /// to ask.
    ///
    /// # Errors
    /// As [`Router::locate`].
    pub(crate) async fn locate_below(&self, bound: &[u8], from: ReadFrom, budget: &mut Budget) -> Result<Route> {
        let mut key = shortly_before(bound);
        loop {
            let route = self.locate_one(&key, from, budget).await?;
            let end = &route.region.end_key;
            if end.is_empty() || (!bound.is_empty() && end.as_ref() >= bound) {
                return Ok(route);
            }
            // A region begins between the two.
            key = end.to_vec();
        }
    }

    /// The region that holds `key` (encoded as bounds are), if that is known without asking.
    pub(crate) fn known_region(&self, key: &[u8]) -> Option<u64> {
        self.regions.lock().find(key).map(|cached| cached.region.id)
    }

    /// Caches the first regions of a range of encoded keys with one request, unless the very first is known. If that
    /// fails, or there is no placement, [`Router::locate`] finds them one by one.
    pub(crate) async fn prefetch(&self, start: &Bytes, end: &Bytes) {
        let Some(placement) = self.placement.as_ref().filter(|_| self.known_region(start).is_none()) else { return };
        let number = self.forget_if_recovered(self.recovery_number.load(Ordering::Acquire));
        let asked = placement.ask(|leader| {
            let (header, start_key, end_key) = (Some(leader.header()), start.clone(), end.clone());
            let request = ScanRegionsRequest { header, start_key, end_key, limit: PREFETCHED_REGIONS };
            async move { leader.client().scan_regions(request).await }
        });
        let Ok(response) = asked.await else { return };
        for located in
            response.regions.into_iter().filter_map(|it| Some(Located { region: it.region?, leader: it.leader }))
        {
            self.regions.lock().insert(located);
        }
        self.forget_if_recovered(number);
    }

    /// Forgets the region that holds `key`, and the addresses of its stores.
    pub(crate) fn forget_region(&self, key: &[u8]) {
        let Some(region) = self.regions.lock().find(key).map(|cached| cached.region.clone()) else { return };
        self.regions.lock().forget(&region);
        for peer in &region.peers {
            self.forget_address(peer.store_id);
        }
    }

    /// The source of regions, for a look past the cache.
    pub(crate) fn directory(&self) -> &dyn RegionDirectory {
        &*self.directory
    }

    /// The way to placement, in a cluster that has it.
    pub(crate) fn placement(&self) -> Option<PlacementLink> {
        self.directory.placement()
    }

    async fn locate_one(&self, key: &[u8], read_from: ReadFrom, budget: &mut Budget) -> Result<Route> {
        loop {
            budget.check()?;
            match self.region(key).await {
                Ok(Some(cached)) => {
                    let mut are_all_unknown = true;
                    for peer in self.in_order(&cached, read_from != ReadFrom::Leader) {
                        match self.address(peer.store_id).await {
                            Ok(Some(address)) => {
                                let cluster_id = self.placement.as_ref().map_or(0, PlacementLink::cluster_id);
                                return Ok(Route { region: cached.region, peer, address, cluster_id, read_from });
                            }
                            Ok(None) => budget.note(format!("the address of store {} is unknown", peer.store_id)),
                            Err(reason) => {
                                are_all_unknown = false;
                                budget.note_unreached(reason);
                            }
                        }
                    }
                    if are_all_unknown {
                        // Its stores have been removed, so none of them can say where it is.
                        self.regions.lock().forget(&cached.region);
                    }
                }
                Ok(None) => budget.note(format!("no region found for key {}", ShownKey::new(key))),
                Err(reason) => budget.note_unreached(reason),
            }
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }

    /// Records that a peer served a request.
    pub(crate) fn succeeded(&self, route: &Route) {
        self.health.lock().answered(route.peer.store_id);
        if route.read_from == ReadFrom::Leader {
            self.regions.lock().succeeded(&route.region, &route.peer);
        }
    }

    /// Learns from a request without a response.
    pub(crate) fn rpc_failed(&self, route: &Route, error: RpcError) -> Verdict {
        let may_have_run = error.may_have_run();
        if route.cluster_id != 0 && matches!(error, RpcError::Unimplemented(_)) {
            // It may be no store at all, so the next operation asks placement.
            self.regions.lock().forget(&route.region);
            self.forget_address(route.peer.store_id);
        }
        if error.is_final() {
            let (address, reason) = (route.address.to_string(), error.to_string());
            let error = match error {
                RpcError::TooLarge(_) => InvalidInput::MessageTooLarge { address, reason }.into(),
                RpcError::Refused(reason) => Error::Refused { address, reason },
                _ => Error::Refused { address, reason },
            };
            return Verdict::Final { error, may_have_run };
        }
        if !matches!(error, RpcError::Other(_)) {
            self.health.lock().failed(route.peer.store_id);
            // The store may have moved.
            self.forget_address(route.peer.store_id);
        }
        self.regions.lock().failed(&route.region, &route.peer, PeerFailure::Unreachable);
        Verdict::Again { wait: Wait::Network, at_least: Duration::ZERO, may_have_run }
    }

    /// Learns from a request that was given up because `leader` was elected while it had no response.
    pub(crate) fn leader_replaced(&self, route: &Route, leader: metapb::Peer) -> Verdict {
        self.health.lock().failed(route.peer.store_id);
        self.regions.lock().failed(&route.region, &route.peer, PeerFailure::NotLeader(Some(leader)));
        Verdict::Again { wait: Wait::Moved, at_least: Duration::ZERO, may_have_run: true }
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.placement.is_some()
    }

    /// Learns from a region error.
    ///
    /// Only errors that a store can return before it proposes anything, or that it returns because the entry was
    /// refused when applied, prove that the request did not and will not run. The others may follow a proposal whose
    /// outcome the store could not wait for.
    pub(super) fn region_failed(&self, route: &Route, error: errorpb::Error) -> Verdict {
        self.health.lock().answered(route.peer.store_id);
        let mut regions = self.regions.lock();
        let mut peer_failed = |failure| regions.failed(&route.region, &route.peer, failure);
        let again = |wait, may_have_run| Verdict::Again { wait, at_least: Duration::ZERO, may_have_run };
        if let Some(not_leader) = error.not_leader {
            let wait = if not_leader.leader.is_some() { Wait::Moved } else { Wait::Leader };
            peer_failed(PeerFailure::NotLeader(not_leader.leader));
            // Said of what was not handed to raft, or was refused by it; what was is answered as stale.
            again(wait, false)
        } else if let Some(epoch) = error.epoch_not_match {
            regions.take_correction(&route.region, epoch.current_regions);
            again(Wait::Moved, false)
        } else if error.key_not_in_region.is_some() {
            regions.forget(&route.region);
            again(Wait::Moved, false)
        } else if error.store_not_match.is_some() {
            peer_failed(PeerFailure::Unknown);
            self.forget_address(route.peer.store_id);
            again(Wait::Network, false)
        } else if error.region_not_found.is_some() || error.region_not_initialized.is_some() {
            peer_failed(PeerFailure::Unknown);
            again(Wait::Leader, true)
        } else if code_of(&error.message) == Some(ErrorCode::ReadOnly) {
            let error = Error::Refused { address: route.address.to_string(), reason: error.message };
            Verdict::Final { error, may_have_run: false }
        } else if let Some(large) = error.raft_entry_too_large {
            let input = InvalidInput::WriteTooLarge { region: route.region.id, entry_bytes: large.entry_size };
            Verdict::Final { error: input.into(), may_have_run: false }
        } else if let Some(full) = error.disk_full {
            // An administrator has to make room: waiting does not help.
            let error =
                Error::Refused { address: route.address.to_string(), reason: tag(ErrorCode::DiskFull, full.reason) };
            Verdict::Final { error, may_have_run: false }
        } else if let Some(busy) = error.server_is_busy {
            let at_least = Duration::from_millis(busy.backoff_ms);
            Verdict::Again { wait: Wait::Busy, at_least, may_have_run: true }
        } else if error.proposal_in_merging_mode.is_some() {
            // Instead of a proposal, or of an entry's effects: the region is frozen until its neighbour has it.
            again(Wait::Busy, false)
        } else if error.stale_command.is_some() {
            again(Wait::Moved, true)
        } else {
            again(Wait::Busy, true)
        }
    }

    /// Empties the region cache, once for each history. After a recovery it does so up to once a second, because
    /// placement returns regions that stores have lost until those have reported.
    pub(crate) fn forget_before(&self, lineage: &Lineage) {
        let is_recovered = lineage.last_change().is_some_and(|it| it.cause() == Cause::Recovery);
        let mut emptied = self.emptied.lock();
        let (history, is_recent) = emptied.map_or((0, false), |(history, at)| (history, at.elapsed().as_secs() == 0));
        if history != lineage.current() || (is_recovered && !is_recent) {
            *emptied = Some((lineage.current(), tokio::time::Instant::now()));
            *self.regions.lock() = RegionCache::default();
        }
    }

    /// Empties the caches if the recovery number has risen above `since`: lost stores that still run would go on
    /// serving their old regions. Returns the number.
    fn forget_if_recovered(&self, since: u64) -> u64 {
        let number = self.placement.as_ref().map_or(0, PlacementLink::recovery_number);
        if number > since {
            *self.regions.lock() = RegionCache::default();
            self.addresses.lock().clear();
            self.recovery_number.fetch_max(number, Ordering::AcqRel);
        }
        number
    }

    /// The region from the cache, else from the directory.
    async fn region(&self, key: &[u8]) -> std::result::Result<Option<CachedRegion>, String> {
        let number = self.forget_if_recovered(self.recovery_number.load(Ordering::Acquire));
        if let Some(cached) = self.regions.lock().find(key) {
            return Ok(Some(cached.clone()));
        }
        let located = self.directory.region(key).await.map_err(|error| error.to_string())?;
        let cached = located.map(|located| self.regions.lock().insert_around(located, key));
        self.forget_if_recovered(number);
        Ok(cached)
    }

    /// The peers to try: those on stores that respond, then the others.
    fn in_order(&self, cached: &CachedRegion, in_turn: bool) -> Vec<metapb::Peer> {
        let mut peers: Vec<_> = cached.candidates().copied().collect();
        if in_turn {
            peers.sort_unstable_by_key(|peer| peer.id);
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % peers.len().max(1);
            peers.rotate_left(turn);
        }
        let health = self.health.lock();
        let (suspect, fine): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| health.is_suspect(peer.store_id));
        fine.into_iter().chain(suspect).collect()
    }

    /// Has the address of a store looked up again: it may have moved.
    pub(crate) fn forget_address(&self, store_id: u64) {
        self.addresses.lock().remove(&store_id);
    }

    pub(crate) async fn address(&self, store_id: u64) -> std::result::Result<Option<Arc<str>>, String> {
        if let Some(address) = self.addresses.lock().get(&store_id) {
            return Ok(Some(address.clone()));
        }
        let number = self.recovery_number.load(Ordering::Acquire);
        let address = self.directory.address(store_id).await.map_err(|error| error.to_string())?;
        Ok(address.map(|address| {
            let address: Arc<str> = address.into();
            self.addresses.lock().insert(store_id, address.clone());
            self.forget_if_recovered(number);
            address
        }))
    }
}

/// A key before `bound`, with hardly any between them; the empty bound lies behind all keys.
fn shortly_before(bound: &[u8]) -> Vec<u8> {
    const NEARLY: [u8; 16] = [u8::MAX; 16];
    let Some((last, before)) = bound.split_last() else { return NEARLY.to_vec() };
    match last.checked_sub(1) {
        Some(smaller) => [before, &[smaller], &NEARLY].concat(),
        None => before.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::DirectoryError;
    use crate::routing::budget::Shared;

    /// Its region is on store 1 at the first request, and on store 2 afterwards. Store 1 has been removed.
    #[derive(Default)]
    struct Recovered(AtomicUsize);

    impl RegionDirectory for Recovered {
        fn region<'a>(&'a self, _: &'a [u8]) -> BoxFuture<'a, std::result::Result<Option<Located>, DirectoryError>> {
            let store_id = if self.0.fetch_add(1, Ordering::Relaxed) == 0 { 1 } else { 2 };
            let peers = vec![metapb::Peer { id: store_id, store_id, ..Default::default() }];
            let region = metapb::Region { id: 1, peers, ..Default::default() };
            Box::pin(std::future::ready(Ok(Some(Located { region, leader: None }))))
        }

        fn address(&self, store_id: u64) -> BoxFuture<'_, std::result::Result<Option<String>, DirectoryError>> {
            Box::pin(std::future::ready(Ok((store_id == 2).then(|| "two:1".to_owned()))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_region_whose_stores_were_all_removed_is_looked_up_again() {
        let mut budget = Budget::new("test", Duration::from_secs(60), &Shared::new(7, None));
        let route = Router::new(Arc::new(Recovered::default())).locate(b"k", &mut budget).await.unwrap();
        assert_eq!(&*route.address, "two:1");
    }

    /// Its addresses change with the first recovery, and its region moves with the second.
    struct Moving(PlacementLink);

    impl RegionDirectory for Moving {
        fn region<'a>(&'a self, _: &'a [u8]) -> BoxFuture<'a, std::result::Result<Option<Located>, DirectoryError>> {
            let peers = vec![metapb::Peer { id: 9, store_id: self.0.recovery_number() / 2 + 1, ..Default::default() }];
            let region = metapb::Region { id: 1, peers, ..Default::default() };
            Box::pin(std::future::ready(Ok(Some(Located { region, leader: None }))))
        }

        fn address(&self, store_id: u64) -> BoxFuture<'_, std::result::Result<Option<String>, DirectoryError>> {
            Box::pin(std::future::ready(Ok(Some(format!("store-{store_id}:{}", self.0.recovery_number())))))
        }

        fn placement(&self) -> Option<PlacementLink> {
            Some(self.0.clone())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn regions_and_addresses_are_forgotten_when_the_recovery_number_rises() {
        let link = PlacementLink::new([]);
        let router = Router::new(Arc::new(Moving(link.clone())));
        let mut budget = Budget::new("test", Duration::from_secs(60), &Shared::new(7, None));
        for (number, address) in [(0, "store-1:0"), (1, "store-1:1"), (2, "store-2:2")] {
            link.require_recovery_number(number);
            assert_eq!(&*router.locate(b"k", &mut budget).await.unwrap().address, address);
        }
    }
}
