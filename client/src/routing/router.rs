//! The router selects the peer that receives a request for a key. It holds the region cache, the store addresses and
//! the store health, and updates them after each failure. All operations of a client share one router.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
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
use super::lookups::{Lookups, Outcome};
use super::region_cache::{CachedRegion, PeerFailure, RegionCache, contains};
use super::store_health::StoreHealth;
use crate::error::{Error, InvalidInput, Result};
use crate::options::ReadFrom;
use crate::per_runtime::PerRuntime;
use crate::placement::link::PlacementLink;
use crate::rpc::RpcError;

/// The maximum number of regions that one prefetch request loads.
const PREFETCHED_REGIONS: i32 = 1_024;
/// A caller that has waited this long for the lookup of another region looks up its own key.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// The result of a directory lookup.
type Found<T> = std::result::Result<Option<T>, String>;

/// Destination of one request.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) region: Arc<metapb::Region>,
    pub(crate) peer: metapb::Peer,
    pub(crate) address: Arc<str>,
    /// The cluster that the store at `address` must belong to; 0 without placement.
    pub(crate) cluster_id: u64,
    /// Whether the request must be served by the leader or may be served by a follower.
    pub(crate) read_from: ReadFrom,
}

impl Route {
    /// Formats a region error. The text includes the address if the wrong store was listening there.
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

/// The action that an operation takes after a failed request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// Back off for the reason `wait` and for at least `at_least`, then locate the region again and retry.
    Again {
        wait: Wait,
        at_least: Duration,
        /// True if the store may have executed the request, or may still execute it.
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
    /// The lookups in progress. Each result includes the recovery number at which its lookup began.
    region_lookups: Lookups<Bytes, (u64, Found<CachedRegion>)>,
    address_lookups: Lookups<u64, (u64, Found<Arc<str>>)>,
    placement: Option<PlacementLink>,
    /// The cluster's recovery number at the time when `regions` and `addresses` were filled. The number rises with each
    /// recovery from lost stores, which makes both caches invalid.
    recovery_number: AtomicU64,
    /// The history id and the time at which [`Router::forget_before`] last cleared `regions`.
    emptied: Mutex<Option<(u64, tokio::time::Instant)>>,
    /// Held by the task that asks placement whether the cluster has lost data, so that only one such task runs at a
    /// time. The task passes the response to [`Router::forget_before`].
    pub(super) history_lookup: PerRuntime<Arc<tokio::sync::Mutex<()>>>,
    /// The round-robin counter for replica reads.
    turn: AtomicUsize,
    pub(crate) watches: LeaderWatches,
}

impl Router {
    pub(crate) fn new(directory: Arc<dyn RegionDirectory>) -> Self {
        Router {
            placement: directory.placement(),
            recovery_number: AtomicU64::new(0),
            emptied: Mutex::default(),
            history_lookup: PerRuntime::default(),
            directory,
            regions: Mutex::default(),
            health: Mutex::default(),
            addresses: Mutex::default(),
            region_lookups: Lookups::default(),
            address_lookups: Lookups::default(),
            turn: AtomicUsize::new(0),
            watches: LeaderWatches::default(),
        }
    }

    /// Raises the cluster's GC safe point towards `target`, but not above versions that snapshots and services still
    /// hold. Returns the new safe point, or `target` if the cluster stores no safe point.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if placement does not respond by the deadline.
    pub(crate) async fn raise_safe_point(&self, target: Timestamp, budget: &mut Budget) -> Result<Timestamp> {
        loop {
            match self.directory.raise_safe_point(target).await {
                Ok(agreed) => return Ok(agreed.unwrap_or(target)),
                Err(reason) => budget.note_unreachable(reason.to_string()),
            }
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }

    /// Returns the route to the presumed leader of the region that contains the encoded `key`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the region, or an address of one of its stores, is not found by the deadline.
    pub(crate) async fn locate(&self, key: &[u8], budget: &mut Budget) -> Result<Route> {
        self.locate_one(key, ReadFrom::Leader, budget).await
    }

    /// Returns the route to a replica of the region that contains `key`. Replicas are chosen in round-robin order.
    ///
    /// # Errors
    /// As [`Router::locate`].
    pub(crate) async fn locate_replica(&self, key: &[u8], from: ReadFrom, budget: &mut Budget) -> Result<Route> {
        self.locate_one(key, from, budget).await
    }

    /// Returns the route to the region that contains the keys just before the encoded `bound`. An empty bound selects
    /// the last region.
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
            // Another region starts between `key` and `bound`.
            key = end.to_vec();
        }
    }

    /// Returns the id of the cached region that contains the encoded `key`, without sending a request.
    pub(crate) fn known_region(&self, key: &[u8]) -> Option<u64> {
        self.regions.lock().find(key).map(|cached| cached.region.id)
    }

    /// Loads the first regions of an encoded key range with one request, unless the region of `start` is already
    /// cached. If the request fails or there is no placement, [`Router::locate`] loads the regions one by one.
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

    /// The region directory, for lookups that bypass the cache.
    pub(crate) fn directory(&self) -> &dyn RegionDirectory {
        &*self.directory
    }

    /// The connection to placement, if the cluster has placement.
    pub(crate) fn placement(&self) -> Option<PlacementLink> {
        self.directory.placement()
    }

    async fn locate_one(&self, key: &[u8], read_from: ReadFrom, budget: &mut Budget) -> Result<Route> {
        loop {
            budget.check()?;
            match self.region(key, budget).await {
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
                                budget.note_unreachable(reason);
                            }
                        }
                    }
                    if are_all_unknown {
                        // All stores of the cached region have been removed, so reload the region from the directory.
                        self.regions.lock().forget(&cached.region);
                    }
                }
                Ok(None) => budget.note(format!("no region found for key {}", ShownKey::new(key))),
                Err(reason) => budget.note_unreachable(reason),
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

    /// Updates the routing state after a request that received no response.
    pub(crate) fn rpc_failed(&self, route: &Route, error: RpcError) -> Verdict {
        let may_have_run = error.may_have_run();
        if route.cluster_id != 0 && matches!(error, RpcError::Unimplemented(_)) {
            // The server at this address may not be a store, so make the next operation query placement.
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

    /// Updates the routing state after a request was abandoned because `leader` had been elected.
    pub(crate) fn leader_replaced(&self, route: &Route, leader: metapb::Peer) -> Verdict {
        self.health.lock().failed(route.peer.store_id);
        self.regions.lock().failed(&route.region, &route.peer, PeerFailure::NotLeader(Some(leader)));
        Verdict::Again { wait: Wait::Moved, at_least: Duration::ZERO, may_have_run: true }
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.placement.is_some()
    }

    /// Updates the routing state after a region error.
    ///
    /// The verdict has `may_have_run: false` only for errors that a store returns before it proposes the request, or
    /// after it has rejected the Raft entry at apply time. Any other error may follow a proposal whose outcome is
    /// unknown.
    pub(super) fn region_failed(&self, route: &Route, error: errorpb::Error) -> Verdict {
        self.health.lock().answered(route.peer.store_id);
        let mut regions = self.regions.lock();
        let mut peer_failed = |failure| regions.failed(&route.region, &route.peer, failure);
        let again = |wait, may_have_run| Verdict::Again { wait, at_least: Duration::ZERO, may_have_run };
        if let Some(not_leader) = error.not_leader {
            let wait = if not_leader.leader.is_some() { Wait::Moved } else { Wait::Leader };
            peer_failed(PeerFailure::NotLeader(not_leader.leader));
            // `NotLeader` means that Raft did not accept the request. An accepted request fails with `StaleCommand`.
            again(wait, false)
        } else if let Some(epoch) = error.epoch_not_match {
            regions.apply_epoch_not_match(&route.region, epoch.current_regions);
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
            // Retrying does not help until an administrator frees disk space.
            let error =
                Error::Refused { address: route.address.to_string(), reason: tag(ErrorCode::DiskFull, full.reason) };
            Verdict::Final { error, may_have_run: false }
        } else if let Some(busy) = error.server_is_busy {
            let at_least = Duration::from_millis(busy.backoff_ms);
            Verdict::Again { wait: Wait::Busy, at_least, may_have_run: true }
        } else if error.proposal_in_merging_mode.is_some() {
            // The request had no effect. The region accepts no writes until the merge is complete.
            again(Wait::Busy, false)
        } else if error.stale_command.is_some() {
            again(Wait::Moved, true)
        } else {
            again(Wait::Busy, true)
        }
    }

    /// Clears the region cache if `lineage` shows a new history. A history is a period without data loss, so the
    /// regions of a new history may have older epochs than the cached regions.
    ///
    /// If the history began with a recovery, further calls clear the cache again, at most once a second. Placement
    /// still returns the lost regions until the stores have sent their heartbeats, so the cache may be refilled with
    /// them.
    pub(crate) fn forget_before(&self, lineage: &Lineage) {
        let is_recovered = lineage.last_change().is_some_and(|it| it.cause() == Cause::Recovery);
        let mut emptied = self.emptied.lock();
        let (history, is_recent) = emptied.map_or((0, false), |(history, at)| (history, at.elapsed().as_secs() == 0));
        if history != lineage.current() || (is_recovered && !is_recent) {
            *emptied = Some((lineage.current(), tokio::time::Instant::now()));
            *self.regions.lock() = RegionCache::default();
        }
    }

    /// Clears the region and address caches if the cluster's recovery number is above `since`, and returns the current
    /// number. A recovery declares stores lost. Such a store may still be running, and a cached route would let it
    /// serve stale data to this client.
    fn forget_if_recovered(&self, since: u64) -> u64 {
        let number = self.placement.as_ref().map_or(0, PlacementLink::recovery_number);
        if number > since {
            *self.regions.lock() = RegionCache::default();
            self.addresses.lock().clear();
            self.recovery_number.fetch_max(number, Ordering::AcqRel);
        }
        number
    }

    /// Returns the region of `key` from the cache or, on a miss, from the directory. All keys in one gap of the cache
    /// may belong to one region, so a gap has one lookup at a time, unless lookups are slow.
    async fn region(&self, key: &[u8], budget: &Budget) -> Found<CachedRegion> {
        let mut is_slow = false;
        loop {
            let number = self.forget_if_recovered(self.recovery_number.load(Ordering::Acquire));
            let gap = {
                let regions = self.regions.lock();
                if let Some(cached) = regions.find(key) {
                    return Ok(Some(cached.clone()));
                }
                regions.gap(key)
            };
            let (own, began) = (Bytes::copy_from_slice(key), tokio::time::Instant::now());
            let near = if is_slow { (Included(own.clone()), Included(own.clone())) } else { gap };
            let look_up = async { (number, self.look_up_region(key).await) };
            // The futures are boxed so that they do not enlarge operations that find their region in the cache.
            match Box::pin(self.region_lookups.share(own, near, look_up)).await {
                Outcome::Own((_, found)) | Outcome::Shared((_, found @ Err(_))) => return found,
                // Another key has no region. Waiting for more such lookups could starve a key that has one.
                Outcome::Shared((_, Ok(None))) => return Box::pin(self.look_up_region(key)).await,
                Outcome::Shared((began_at, Ok(Some(cached))))
                    if began_at >= number && contains(&cached.region, key) =>
                {
                    return Ok(Some(cached));
                }
                Outcome::Shared(_) if budget.remaining().is_zero() => return Err(budget.last()),
                Outcome::Shared(_) => is_slow = began.elapsed() >= SLOW_LOOKUP,
            }
        }
    }

    /// Queries the directory, unless another lookup has filled the cache in the meantime.
    async fn look_up_region(&self, key: &[u8]) -> Found<CachedRegion> {
        let number = self.forget_if_recovered(self.recovery_number.load(Ordering::Acquire));
        if let Some(cached) = self.regions.lock().find(key) {
            return Ok(Some(cached.clone()));
        }
        let located = self.directory.region(key).await.map_err(|error| error.to_string())?;
        let cached = located.map(|located| self.regions.lock().insert_around(located, key));
        self.forget_if_recovered(number);
        Ok(cached)
    }

    /// Returns the peers in the order in which to try them. Peers on stores that failed recently come last.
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

    /// Evicts a store's cached address, because the store may have moved.
    pub(crate) fn forget_address(&self, store_id: u64) {
        self.addresses.lock().remove(&store_id);
    }

    /// Returns a store's address from the cache or, on a miss, from the directory.
    pub(crate) async fn address(&self, store_id: u64) -> Found<Arc<str>> {
        loop {
            if let Some(address) = self.addresses.lock().get(&store_id) {
                return Ok(Some(address.clone()));
            }
            let (number, same) = (self.recovery_number.load(Ordering::Acquire), Included(store_id));
            let look_up = async { (number, self.look_up_address(store_id).await) };
            let (Outcome::Own((began_at, found)) | Outcome::Shared((began_at, found))) =
                Box::pin(self.address_lookups.share(store_id, (same, same), look_up)).await;
            if began_at >= number {
                return found;
            }
        }
    }

    /// Queries the directory, unless another lookup has filled the cache in the meantime.
    async fn look_up_address(&self, store_id: u64) -> Found<Arc<str>> {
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

/// Returns a key that is close below `bound`, though other keys may lie between the two. An empty bound stands for the
/// end of the keyspace.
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

    /// A directory that returns a region on the removed store 1 at first, and on store 2 afterwards.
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

    /// A directory whose addresses change with each recovery, and whose region moves with the second recovery.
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
