//! The calls about regions: where a key is, what lies in a range, ids for a split, what is under way.
//! They are answered from the leader's memory, which its regions' leaders keep new.

use std::collections::hash_map::Entry;

use nokv_engine::Engine;
use nokv_placement::regions::RegionInfo;
use nokv_placement::schedule::Kind;
use nokv_placement::state::{Command, Reply};
use nokv_proto::pdpb::*;
use nokv_raftstore::{RegionExt as _, RegionId, StoreId};
use tonic::Status;

use super::found_regions::FoundRegions;
use super::wire::{header, likely_leader, refused, region_answer};
use crate::placement::{Placement, PlacementError};
use crate::response_memory::{CONTENT_BYTES_MAX, Growing, TooLarge};

/// New regions of one split.
const SPLITS_MAX: u32 = 1_024;

impl<E: Engine> Placement<E> {
    /// This node's store.
    fn here(&self) -> StoreId {
        StoreId(self.inner.store.id)
    }

    pub(crate) async fn get_region(&self, request: GetRegionRequest) -> Result<GetRegionResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        Ok(self.look(|leader| {
            region_answer(cluster_id, leader.state.regions().holding(&request.region_key), self.here())
        })?)
    }

    pub(crate) async fn get_prev_region(&self, request: GetRegionRequest) -> Result<GetRegionResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        Ok(self.look(|leader| {
            region_answer(cluster_id, leader.state.regions().before(&request.region_key), self.here())
        })?)
    }

    pub(crate) async fn get_region_by_id(&self, request: GetRegionByIdRequest) -> Result<GetRegionResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        Ok(self.look(|leader| {
            region_answer(cluster_id, leader.state.regions().get(RegionId(request.region_id)), self.here())
        })?)
    }

    /// One question of a stream: many keys and ids at once. An answer has as many entries as there were keys.
    pub(crate) fn query_region(&self, request: &QueryRegionRequest) -> Result<QueryRegionResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        self.look(|leader| {
            let map = leader.state.regions();
            let mut size = Growing::new(CONTENT_BYTES_MAX);
            let mut answer = QueryRegionResponse { header: Some(header(cluster_id)), ..QueryRegionResponse::default() };
            let mut found = |info: Option<&RegionInfo>| -> Result<u64, TooLarge> {
                let Some(info) = info else { return Ok(0) };
                if let Entry::Vacant(entry) = answer.regions_by_id.entry(info.id().0) {
                    let (start, end) = info.bounds();
                    size.add(1, start.len() + end.len())?;
                    let mut region = info.to_response();
                    region.leader = region.leader.or_else(|| likely_leader(region.region.as_ref(), self.here()));
                    entry.insert(region);
                }
                Ok(info.id().0)
            };
            let by_key = request.keys.iter().map(|key| found(map.holding(key))).collect::<Result<_, TooLarge>>()?;
            let by_prev =
                request.prev_keys.iter().map(|key| found(map.before(key))).collect::<Result<_, TooLarge>>()?;
            request.ids.iter().try_for_each(|id| found(map.get(RegionId(*id))).map(drop))?;
            (answer.key_id_map, answer.prev_key_id_map) = (by_key, by_prev);
            Ok(answer)
        })?
    }

    pub(crate) async fn scan_regions(&self, request: ScanRegionsRequest) -> Result<ScanRegionsResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let found = FoundRegions::up_to(usize::try_from(request.limit).unwrap_or(0)).await?;
        let range = KeyRange { start_key: request.start_key, end_key: request.end_key };
        let regions = self.look(|leader| found.scan(leader.state.regions(), &range))??.finish(self.here());
        Ok(ScanRegionsResponse {
            header: Some(header(cluster_id)),
            region_metas: regions.iter().filter_map(|it| it.region.clone()).collect(),
            leaders: regions.iter().map(|it| it.leader.unwrap_or_default()).collect(),
            regions,
        })
    }

    pub(crate) async fn batch_scan_regions(
        &self,
        request: BatchScanRegionsRequest,
    ) -> Result<BatchScanRegionsResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let found = FoundRegions::up_to(usize::try_from(request.limit).unwrap_or(0)).await?;
        let contain_all = request.contain_all_key_range;
        Ok(match self.look(|leader| found.scan_all(leader.state.regions(), request.ranges, contain_all))?? {
            Some(found) => {
                BatchScanRegionsResponse { header: Some(header(cluster_id)), regions: found.finish(self.here()) }
            }
            None => {
                let text = "the known regions do not cover the whole key range yet";
                let header = Some(refused(cluster_id, ErrorType::RegionsNotContainAllKeyRange, text));
                BatchScanRegionsResponse { header, regions: Vec::new() }
            }
        })
    }

    pub(crate) async fn ask_split(&self, request: AskSplitRequest) -> Result<AskSplitResponse, Status> {
        let asked = AskBatchSplitRequest { header: request.header, region: request.region, split_count: 1, reason: 0 };
        let AskBatchSplitResponse { header, ids } = self.ask_batch_split(asked).await?;
        let SplitId { new_region_id, new_peer_ids } = ids.into_iter().next().unwrap_or_default();
        Ok(AskSplitResponse { header, new_region_id, new_peer_ids })
    }

    pub(crate) async fn ask_batch_split(&self, request: AskBatchSplitRequest) -> Result<AskBatchSplitResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let asked = request.region.unwrap_or_default();
        let known =
            self.look(|leader| leader.state.regions().get(asked.region_id()).map(|info| info.region.epoch()))?;
        if known.is_some_and(|known| known.version > asked.epoch().version) {
            let header = Some(refused(cluster_id, ErrorType::Unknown, "the region was split or merged already"));
            return Ok(AskBatchSplitResponse { header, ids: Vec::new() });
        }
        if asked.peers.is_empty() || request.split_count == 0 || request.split_count > SPLITS_MAX {
            return Err(Status::invalid_argument("a split requires 1 to 1024 new regions and a region with peers"));
        }
        let each = u32::try_from(asked.peers.len()).unwrap_or(u32::MAX).saturating_add(1);
        let count = each.saturating_mul(request.split_count);
        let reply = self.decide(Command::AllocateIds { count }).await?;
        let Reply::Ids { first, .. } = reply else {
            return Err(Status::internal("unexpected reply to an id allocation"));
        };
        let split = |at: u32| {
            let new_region_id = first + u64::from(at * each);
            SplitId { new_region_id, new_peer_ids: (new_region_id + 1..new_region_id + u64::from(each)).collect() }
        };
        let ids = (0..request.split_count).map(split).collect();
        Ok(AskBatchSplitResponse { header: Some(header(cluster_id)), ids })
    }

    pub(crate) async fn get_operator(&self, request: GetOperatorRequest) -> Result<GetOperatorResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let region = RegionId(request.region_id);
        let found = self.look(|leader| {
            let running = leader.scheduler.operator(region).map(|it| (it.clone(), OperatorStatus::Running));
            let ended = || {
                use nokv_placement::schedule::Outcome;
                let ended = leader.scheduler.ended().rev().find(|ended| ended.operator.region == region)?;
                let status = match ended.outcome {
                    Outcome::Done => OperatorStatus::Success,
                    Outcome::TimedOut => OperatorStatus::Timeout,
                    Outcome::Cancelled => OperatorStatus::Cancel,
                };
                Some((ended.operator.clone(), status))
            };
            running.or_else(ended)
        })?;
        let Some((operator, status)) = found else {
            let header = Some(refused(cluster_id, ErrorType::EntryNotFound, "no operator found for the region"));
            return Ok(GetOperatorResponse { header, ..GetOperatorResponse::default() });
        };
        Ok(GetOperatorResponse {
            header: Some(header(cluster_id)),
            region_id: region.0,
            // Clients that wait until a region is spread look for this very word.
            desc: if operator.kind == Kind::Scatter { "scatter-region".into() } else { operator.reason.into() },
            status: status.into(),
            kind: operator.kind.to_string().into(),
        })
    }

    /// What was split is taken in as if each part had reported, without a leader's figures.
    pub(crate) async fn report_split(&self, request: ReportSplitRequest) -> Result<ReportSplitResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        self.take_in(request.left.into_iter().chain(request.right)).await?;
        Ok(ReportSplitResponse { header: Some(header(cluster_id)) })
    }

    pub(crate) async fn report_batch_split(
        &self,
        request: ReportBatchSplitRequest,
    ) -> Result<ReportBatchSplitResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        self.take_in(request.regions.into_iter()).await?;
        Ok(ReportBatchSplitResponse { header: Some(header(cluster_id)) })
    }

    async fn take_in(&self, regions: impl Iterator<Item = nokv_proto::metapb::Region>) -> Result<(), Status> {
        for region in regions {
            let report = nokv_placement::regions::Report { region: region.into(), ..Default::default() };
            match self.decide(Command::Report(Box::new(report))).await {
                // What is old is known better already.
                Ok(_) | Err(PlacementError::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
