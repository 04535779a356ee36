//! One check of a region, on its leader: propose the entry, fetch the hashes, compare them, and replicate the result.
//! The result is in the log so that it survives restarts and leader changes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_engine::Engine;
use nokv_proto::metapb::Peer;
use nokv_proto::nokvpb::check_region_response::Verdict;
use nokv_proto::nokvpb::replica_digest::State;
use nokv_proto::nokvpb::{CheckRegionResponse, GetDigestRequest, ReplicaDigest};
use nokv_raftstore::digests::{CheckResult, DigestEntry};
use nokv_raftstore::{LeaderRegion, PeerId, RegionError, RegionExt as _, RegionId, RequestContext, StoreId};
use slog::{error, warn};
use tokio::time::{Instant, sleep, timeout};

use super::Checker;
use super::compare::{compare, has_responded};

/// Timeout of a proposal, and of a replica that neither has its hash nor is computing it.
const RESPONSE_MAX: Duration = Duration::from_secs(10);
/// First and longest pause between two requests for a hash.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(500);

impl<E: Engine> Checker<E> {
    /// Compares the replicas of a region that this store leads. Takes as long as the slowest needs to hash its data.
    ///
    /// # Errors
    /// This store is not the leader, or the entry could not be replicated.
    pub async fn check(&self, region: RegionId, verifies_values: bool) -> Result<CheckRegionResponse, RegionError> {
        let led = self.enter(region)?;
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.propose(&led, &DigestEntry::Digest { number, verifies_values }).await?;
        let request = GetDigestRequest { region_id: region.0, term: led.term, number };
        let replicas = join_all(led.region.peers.iter().map(|peer| self.fetch(peer, request))).await;
        let (verdict, minority_peer_ids) = compare(&led.region, &replicas);
        let index = replicas.iter().map(|replica| replica.index).max().unwrap_or(0);
        let response = CheckRegionResponse { verdict: verdict.into(), index, replicas, minority_peer_ids };
        self.report(region, &response);
        if verdict != Verdict::Incomplete {
            let result = DigestEntry::Result(self.result(&led, &response));
            // After a leader change or a split the region is still due, and is checked again.
            self.propose(&led, &result).await?;
        }
        Ok(response)
    }

    pub(super) fn enter(&self, region_id: RegionId) -> Result<LeaderRegion, RegionError> {
        self.raftstore.enter(&RequestContext { region_id, ..RequestContext::default() })
    }

    async fn propose(&self, led: &LeaderRegion, entry: &DigestEntry) -> Result<(), RegionError> {
        let proposed = timeout(RESPONSE_MAX, self.raftstore.propose_digest(led, entry)).await;
        proposed.unwrap_or(Err(RegionError::StaleCommand))
    }

    async fn fetch(&self, peer: &Peer, request: GetDigestRequest) -> ReplicaDigest {
        let (store, mut pause, mut deadline) = (StoreId(peer.store_id), POLL_MIN, Instant::now() + RESPONSE_MAX);
        loop {
            let replica = if store == self.raftstore.store_id() {
                self.digest(&request)
            } else {
                let response = timeout(RESPONSE_MAX, self.replicas.get_digest(store, request)).await;
                response.ok().flatten().unwrap_or_default()
            };
            if replica.state() == State::Hashing {
                deadline = Instant::now() + RESPONSE_MAX;
            } else if has_responded(&replica) || Instant::now() >= deadline {
                return ReplicaDigest { store_id: store.0, peer_id: peer.id, ..replica };
            }
            sleep(pause).await;
            pause = POLL_MAX.min(pause * 2);
        }
    }

    /// A peer that failed an earlier check stays in the minority until it agrees with a majority.
    fn result(&self, led: &LeaderRegion, response: &CheckRegionResponse) -> CheckResult {
        let lacks_majority = response.verdict() == Verdict::NoMajority;
        let earlier = self.raftstore.digests().result(led.region.region_id()).unwrap_or_default().minority;
        let is_minority = |it: &&ReplicaDigest| {
            let is_judged = has_responded(it) && !lacks_majority;
            response.minority_peer_ids.contains(&it.peer_id) || (!is_judged && earlier.contains(&PeerId(it.peer_id)))
        };
        CheckResult {
            index: response.index,
            epoch: led.region.epoch(),
            checked_at_ms: (self.wall_ms)(),
            lacks_majority,
            minority: response.replicas.iter().filter(is_minority).map(|it| PeerId(it.peer_id)).collect(),
        }
    }

    fn report(&self, region: RegionId, response: &CheckRegionResponse) {
        let stores = |is_listed: &dyn Fn(&ReplicaDigest) -> bool| {
            let listed = response.replicas.iter().filter(|it| is_listed(it));
            listed.map(|it| it.store_id.to_string()).collect::<Vec<_>>().join(",")
        };
        self.metrics.checks(response.verdict()).inc();
        let (region, index) = (region.0, response.index);
        match response.verdict() {
            Verdict::Consistent => {}
            Verdict::Incomplete => warn!(self.log, "consistency check is incomplete: replicas did not respond";
                "region" => region, "stores" => stores(&|it| !has_responded(it))),
            Verdict::Mismatch => error!(self.log, "consistency check failed: replicas differ from the majority";
                "region" => region, "index" => index,
                "stores" => stores(&|it| response.minority_peer_ids.contains(&it.peer_id))),
            Verdict::NoMajority => error!(self.log, "consistency check failed: no majority of the replicas agrees";
                "region" => region, "index" => index),
        }
        if let Some(missing @ 1..) = response.replicas.iter().map(|it| it.missing_values).max() {
            self.metrics.missing_values.inc_by(missing);
            error!(self.log, "consistency check found commit records without a value";
                   "region" => region, "records" => missing, "stores" => stores(&|it| it.missing_values > 0));
        }
    }
}
