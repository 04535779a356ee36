//! Regions that somebody wants split at certain keys, or spread over the stores: `SplitRegions`, `ScatterRegion` and
//! both in one. What is wanted becomes operators like any other; their leaders get splits at once, and the rest with
//! their next heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_placement::schedule::Unwilling;
use nokv_proto::pdpb::*;
use nokv_raftstore::RegionId;
use tokio::time::Instant;
use tonic::Status;

use super::leader_state::LeaderState;
use crate::placement::grpc::wire::{header, refused};
use crate::placement::{Placement, PlacementError};

/// Keys, or regions, of one request.
const ASKED_MAX: usize = 4_096;
/// Keys at which one region is split at a time.
const SPLIT_KEYS_MAX: usize = 128;
/// Timeout for regions to be split: a region may be busy with another operator for a while.
const SPLIT_MAX: Duration = Duration::from_secs(25);
/// How often it is looked.
const LOOK: Duration = Duration::from_millis(100);

impl<E: Engine> Placement<E> {
    pub(crate) async fn scatter_region(&self, request: ScatterRegionRequest) -> Result<ScatterRegionResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        #[expect(deprecated, reason = "older clients ask so")]
        let one = request.region_id;
        let ids = if request.regions_id.is_empty() { vec![one] } else { request.regions_id };
        check_count(ids.len())?;
        let failed = self.scatter(&ids, &request.group)?;
        let percentage = share(ids.len() - failed.len(), ids.len());
        let why = failed.first().map(|(id, why)| format!("region {id}: {why}"));
        let header = match why {
            // Of several, those that failed are named.
            Some(why) if ids.len() == 1 => {
                let kind = match failed.first() {
                    Some((_, Unwilling::NoRegion)) => ErrorType::RegionNotFound,
                    _ => ErrorType::Unknown,
                };
                refused(cluster_id, kind, why)
            }
            _ => header(cluster_id),
        };
        let failed_regions_id = failed.into_iter().map(|(id, _)| id).collect();
        Ok(ScatterRegionResponse { header: Some(header), finished_percentage: percentage, failed_regions_id })
    }

    pub(crate) async fn split_regions(&self, request: SplitRegionsRequest) -> Result<SplitRegionsResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let (finished_percentage, regions_id) = self.split_at(request.split_keys).await?;
        Ok(SplitRegionsResponse { header: Some(header(cluster_id)), finished_percentage, regions_id })
    }

    pub(crate) async fn split_and_scatter_regions(
        &self,
        request: SplitAndScatterRegionsRequest,
    ) -> Result<SplitAndScatterRegionsResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let (split_finished_percentage, regions_id) = self.split_at(request.split_keys).await?;
        let failed = self.scatter(&regions_id, &request.group)?;
        Ok(SplitAndScatterRegionsResponse {
            header: Some(header(cluster_id)),
            split_finished_percentage,
            scatter_finished_percentage: share(regions_id.len() - failed.len(), regions_id.len()),
            regions_id,
        })
    }

    /// Has regions spread; those with which that cannot be done now, and why.
    fn scatter(&self, ids: &[u64], group: &str) -> Result<Vec<(u64, Unwilling)>, PlacementError> {
        let now_ms = self.now_ms();
        self.look(|leader| {
            let LeaderState { scheduler, state, peer_ids, .. } = leader;
            let next_id = state.next_id();
            let mut spread =
                |id: u64| scheduler.scatter(state, RegionId(id), group, now_ms, &mut || peer_ids.take(next_id));
            ids.iter().filter_map(|id| spread(*id).err().map(|why| (*id, why))).collect()
        })
    }

    /// Has regions split at these keys, and waits until it is done or its time is over: for how many in a hundred it
    /// is, and the regions that begin there.
    async fn split_at(&self, keys: Vec<Bytes>) -> Result<(u64, Vec<u64>), Status> {
        check_count(keys.len())?;
        let keys: BTreeSet<Bytes> = keys.into_iter().filter(|key| !key.is_empty()).collect();
        let deadline = Instant::now() + SPLIT_MAX;
        loop {
            let now_ms = self.now_ms();
            let (begun, steps) = self.look(|leader| split(leader, &keys, now_ms))?;
            self.push(steps);
            if begun.len() >= keys.len() || Instant::now() >= deadline {
                return Ok((share(begun.len(), keys.len()), begun));
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Begins what can be begun now. The regions that begin at one of the keys already, and steps for the others' leaders.
fn split(leader: &mut LeaderState, keys: &BTreeSet<Bytes>, now_ms: u64) -> (Vec<u64>, Vec<RegionHeartbeatResponse>) {
    let (mut begun, mut steps) = (Vec::new(), Vec::new());
    let mut wanted: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
    for key in keys {
        let Some(info) = leader.state.regions().holding(key) else { continue };
        if info.bounds().0 == key {
            begun.push(info.id().0);
        } else {
            wanted.entry(info.id()).or_default().push(key.clone());
        }
    }
    for (region, mut split_keys) in wanted {
        split_keys.truncate(SPLIT_KEYS_MAX);
        // What cannot be done now is tried again at the next look.
        steps.extend(leader.scheduler.split(&leader.state, region, split_keys, now_ms).ok().flatten());
    }
    (begun, leader.responses(steps))
}

fn check_count(count: usize) -> Result<(), Status> {
    if count == 0 || count > ASKED_MAX {
        return Err(Status::invalid_argument(format!(
            "invalid number of regions or split keys: {count}; must be between 1 and {ASKED_MAX}"
        )));
    }
    Ok(())
}

/// In hundredths, rounded down.
fn share(done: usize, all: usize) -> u64 {
    u64::try_from(done * 100 / all.max(1)).unwrap_or(100)
}
