//! Advances the resolved timestamp of the regions that this store leads and that somebody reads in the past: in each
//! interval one timestamp for all of them, and one request to each other store, whatever the number of regions.
//!
//! The request is kvproto's `CheckLeader`: "in these regions and terms, do you follow me?" It carries the timestamps
//! that the last round resolved, so a follower is a round behind. Without such readers a store sends nothing.
//!
//! A new subscription gets a round at once, which leaves out the regions that have a resolved timestamp.
//! While commits wait for a semi-synchronous standby, rounds follow each other within milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join4};
use futures_util::stream::FuturesUnordered;
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{CheckLeaderRequest, CheckLeaderResponse, LeaderInfo, ReadState};
use nokv_raftstore::RegionExt as _;
use nokv_transport::{PeerId, RegionId, StoreId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::executor::{Claim, Executor, ResolvedTs};

/// How long the others are waited for; who is later is not counted.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long a round that a new feed asks for waits for other new feeds.
const GATHER: Duration = Duration::from_millis(10);
/// The pause between rounds while commits wait for the standby: at least, and for each region, whose feeds all send.
const HURRIED_PAUSE_MIN: Duration = Duration::from_millis(4);
const HURRIED_PAUSE_PER_REGION: Duration = Duration::from_micros(100);

/// The regions in which each store says that it follows.
type Following = BTreeMap<StoreId, BTreeSet<u64>>;

/// The stores that may follow this one.
pub trait Followers: Send + Sync + 'static {
    /// Asks `store` in which of these regions it follows; `None` if it does not answer.
    fn check_leader(&self, store: StoreId, request: CheckLeaderRequest) -> BoxFuture<'_, Option<CheckLeaderResponse>>;
}

/// Advances the resolved timestamps of a store's regions.
pub struct ResolvedTsWorker<E: Engine> {
    executor: Executor<E>,
    followers: Arc<dyn Followers>,
    interval: Duration,
    /// By region, for the next message to followers.
    resolved: BTreeMap<RegionId, ResolvedTs>,
}

impl<E: Engine> ResolvedTsWorker<E> {
    /// On the regions of `executor`, a round every `interval`.
    pub fn new(executor: Executor<E>, followers: Arc<dyn Followers>, interval: Duration) -> Self {
        Self { executor, followers, interval, resolved: BTreeMap::new() }
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        let executor = self.executor.clone();
        join4(
            executor.watch_waiting_commits(),
            executor.follow_mode(),
            executor.timestamp_leaderships(),
            self.keep_turning(),
        )
        .await;
    }

    async fn keep_turning(&mut self) {
        loop {
            if self.executor.is_hurried() {
                let regions = u32::try_from(self.resolved.len()).unwrap_or(u32::MAX);
                sleep((HURRIED_PAUSE_PER_REGION * regions).max(HURRIED_PAUSE_MIN).min(self.interval)).await;
            } else {
                self.start_feeds_until(Instant::now() + self.interval).await;
            }
            self.turn().await;
        }
    }

    /// Serves new subscriptions until the next round for all regions is due.
    async fn start_feeds_until(&mut self, due: Instant) {
        let executor = self.executor.clone();
        while timeout_at(due, executor.resolved_ts_awaited().notified()).await.is_ok() && !executor.is_hurried() {
            sleep(GATHER).await;
            if Instant::now() >= due {
                return;
            }
            executor.look_at_clock().await;
            let claims = executor.claim_starting().await;
            if !claims.is_empty() {
                self.resolve(claims).await;
            }
        }
    }

    /// One round.
    pub async fn turn(&mut self) {
        self.executor.look_at_clock().await;
        let claims = self.executor.claim().await;
        let claimed: BTreeSet<RegionId> = claims.iter().map(Claim::region_id).collect();
        self.resolved.retain(|region, _| claimed.contains(region));
        self.executor.prune_resolved_ts();
        if !claims.is_empty() {
            self.resolve(claims).await;
            self.executor.resolved_ts_advanced().notify_waiters();
        }
    }

    async fn resolve(&mut self, claims: Vec<Claim>) {
        let follow = self.ask(&claims).await;
        for claim in claims {
            let region = claim.region_id();
            if claim.has_quorum(&follow) {
                self.executor.update_resolved_ts(region, claim.resolved);
                self.resolved.insert(region, claim.resolved);
            }
        }
        self.executor.resolved_ts_started().notify_waiters();
    }

    /// Asks the other stores. The request carries what was resolved before.
    async fn ask(&self, claims: &[Claim]) -> Following {
        let mut infos: BTreeMap<StoreId, Vec<LeaderInfo>> = BTreeMap::new();
        for claim in claims {
            let state = &claim.standing.state;
            let info = LeaderInfo {
                region_id: state.region.id,
                peer_id: state.peer.id,
                term: state.term,
                region_epoch: state.region.region_epoch,
                read_state: self.earlier(claim),
            };
            for peer in state.region.peers.iter().filter(|peer| peer.id != state.peer.id) {
                infos.entry(StoreId(peer.store_id)).or_default().push(info);
            }
        }
        let asked = infos.into_iter().map(|(store, regions)| {
            let (followers, request) = (self.followers.clone(), CheckLeaderRequest { regions, ts: 0 });
            async move {
                let answer = timeout(ANSWER_MAX, followers.check_leader(store, request)).await.ok().flatten();
                (store, answer.map(|answer| answer.regions.into_iter().collect()).unwrap_or_default())
            }
        });
        let (mut asked, mut follow) = (asked.collect::<FuturesUnordered<_>>(), Following::new());
        while let Some((store, regions)) = asked.next().await {
            follow.insert(store, regions);
            // A store that hangs must not delay every commit. Its request is not cancelled: it carries timestamps.
            if self.executor.is_semi_synchronous() && claims.iter().all(|claim| claim.has_quorum(&follow)) {
                tokio::spawn(asked.count());
                break;
            }
        }
        follow
    }

    /// What an earlier round resolved, as long as the region is the same.
    fn earlier(&self, claim: &Claim) -> Option<ReadState> {
        let resolved = self.resolved.get(&claim.region_id()).filter(|it| it.version == claim.resolved.version)?;
        Some(ReadState { applied_index: resolved.index, safe_ts: resolved.ts.0 })
    }
}

impl Claim {
    fn region_id(&self) -> RegionId {
        self.standing.state.region.region_id()
    }

    fn has_quorum(&self, follow: &Following) -> bool {
        self.standing.is_quorum(|store| follow.get(&store).is_some_and(|regions| regions.contains(&self.region_id().0)))
    }
}

impl<E: Engine> fmt::Debug for ResolvedTsWorker<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResolvedTsWorker").field("interval", &self.interval).finish_non_exhaustive()
    }
}

/// Answers another store's request, and takes in the timestamps that it has resolved.
pub fn check_leader<E: Engine>(executor: &Executor<E>, request: &CheckLeaderRequest) -> CheckLeaderResponse {
    let mut response = CheckLeaderResponse::default();
    for info in &request.regions {
        let region = RegionId(info.region_id);
        let version = info.region_epoch.unwrap_or_default().version;
        if let Some(ReadState { applied_index, safe_ts }) = info.read_state {
            executor.update_resolved_ts(region, ResolvedTs { ts: Timestamp(safe_ts), index: applied_index, version });
        }
        if executor.raftstore().follows(region, PeerId(info.peer_id), info.term) {
            response.regions.push(info.region_id);
        }
    }
    response
}
