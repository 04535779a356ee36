//! Heartbeats of stores and of regions' leaders, and the streams of timestamps and lookups.
//! A stream ends with its client, or with a status that says who leads instead.

use std::pin::Pin;

use futures_util::stream::{self, Stream, StreamExt as _, unfold};
use nokv_engine::Engine;
use nokv_placement::schedule::StoreReport;
use nokv_placement::state::Refusal;
use nokv_proto::metapb::NodeState;
use nokv_proto::pdpb::*;
use nokv_raftstore::StoreId;
use tokio::sync::{oneshot, watch};
use tonic::{Code, Status, Streaming};

use super::calls::last_of;
use super::wire::{flow, header, refusal, report};
use crate::placement::Grant;
use crate::placement::leader::leader_loop::Job;
use crate::placement::leader::pushes::pushed_between;
use crate::placement::{Placement, PlacementError};

/// Answers of a stream.
pub(crate) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl<E: Engine> Placement<E> {
    /// Takes in how a store is.
    ///
    /// # Errors
    /// Placement does not lead here, or is not begun.
    pub async fn store_heartbeat(&self, request: StoreHeartbeatRequest) -> Result<StoreHeartbeatResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        self.check_not_stalled()?;
        let stats = request.stats.unwrap_or_default();
        let id = StoreId(stats.store_id);
        let report = StoreReport {
            capacity_bytes: stats.capacity,
            available_bytes: stats.available,
            peers: stats.region_count.into(),
            busy: stats.is_busy,
            stopping: stats.is_stopping,
            slow_score: stats.slow_score,
        };
        let flow = flow(stats.interval, [stats.bytes_written, stats.keys_written, stats.bytes_read, stats.keys_read]);
        let now_ms = self.now_ms();
        let (known, version, nokv_stores_digest) = self.look(|leader| {
            let record = leader.state.store(id);
            let known = record.map(|record| record.store.node_state());
            if known.is_some() {
                leader.scheduler.on_store(id, report, now_ms);
                leader.scheduler.on_store_cpu(id, crate::pd_client::cpu_usages::decode(&stats.cpu_usages));
                leader.scheduler.on_store_flow(id, flow);
                leader.scheduler.on_store_pressure(id, stats.nokv_write_pressure, now_ms);
                self.inner.health.lock().on_pressure(id, stats.nokv_write_pressure, stats.nokv_write_pressure_cause);
                self.inner.health.lock().on_heartbeat(id, stats.network_slow_scores.into_iter().collect());
                self.inner.health.lock().on_inconsistent_regions(id, stats.damaged_regions_id);
                self.inner.health.lock().on_stray_regions(id, stats.nokv_stray_regions);
                self.inner.health.lock().delivery.on_heartbeat(id, stats.nokv_safe_point);
            }
            (known, leader.durable_version, leader.stores_digest)
        })?;
        let refused = |why| {
            let header = Some(refusal(cluster_id, &why));
            Ok(StoreHeartbeatResponse { header, ..StoreHeartbeatResponse::default() })
        };
        let Some(state) = known else { return refused(Refusal::StoreNotFound(id)) };
        if state == NodeState::Removed {
            return refused(Refusal::StoreTombstone(id));
        }
        if stats.is_stopping {
            // So that a restart leaves no timestamp in doubt.
            self.version_with_lineage(true).await?;
        }
        Ok(StoreHeartbeatResponse {
            header: Some(header(cluster_id)),
            state: state.into(),
            cluster_version: format!("{version}.0"),
            nokv_stores_digest,
            ..StoreHeartbeatResponse::default()
        })
    }

    /// Answers one heartbeat of a region's leader; `None` = there is nothing to do.
    ///
    /// # Errors
    /// Placement does not lead here, or is not begun.
    pub async fn region_beat(
        &self,
        request: RegionHeartbeatRequest,
    ) -> Result<Option<RegionHeartbeatResponse>, Status> {
        self.check_cluster(request.header.as_ref())?;
        let (answer, receiver) = oneshot::channel();
        let job = Job::Heartbeat(Box::new(report(request)), answer);
        self.inner.jobs.send(job).await.map_err(|_| PlacementError::Stopping)?;
        match receiver.await.unwrap_or(Err(PlacementError::Stopping)) {
            Ok(next) => Ok(next),
            // An old report needs no error: whoever sent it will report anew.
            Err(PlacementError::Refused(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn region_heartbeats(
        self,
        incoming: Streaming<RegionHeartbeatRequest>,
    ) -> Answers<RegionHeartbeatResponse> {
        self.clone().until_shutdown(pushed_between(|way| {
            answers(incoming, move |request: RegionHeartbeatRequest| {
                let placement = self.clone();
                if let Some(leader) = &request.leader {
                    placement.inner.pushes.note(StoreId(leader.store_id), &way);
                }
                async move { placement.region_beat(request).await }
            })
        }))
    }

    pub(crate) fn query_regions(self, incoming: Streaming<QueryRegionRequest>) -> Answers<QueryRegionResponse> {
        self.clone().until_shutdown(answers(incoming, move |request| {
            let placement = self.clone();
            async move { placement.query_region(&request).map(Some) }
        }))
    }

    pub(crate) fn tso_stream(self, incoming: Streaming<TsoRequest>) -> Answers<TsoResponse> {
        // A stream is not polled on behalf of its connection, so `check_cluster` cannot close that.
        let connection = crate::response_memory::current();
        self.clone().until_shutdown(answers(incoming, move |request: TsoRequest| {
            let cluster_id = self.check_cluster(request.header.as_ref());
            if cluster_id.as_ref().is_err_and(|it| it.code() == Code::FailedPrecondition) {
                connection.iter().for_each(|connection| connection.close_as_misdirected());
            }
            let placement = self.clone();
            async move { placement.tso(cluster_id?, &request).await.map(Some) }
        }))
    }

    /// The signal by which the gRPC server ends streams.
    pub(crate) fn stopping(&self) -> watch::Sender<bool> {
        self.inner.stopping.clone()
    }

    /// Ends a stream that its client keeps open, and a graceful shutdown would wait for.
    pub(super) fn until_shutdown<A: Send + 'static>(self, responses: Answers<A>) -> Answers<A> {
        let mut stopping = self.inner.stopping.subscribe();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let why = move || self.inner.stopping.borrow().then(|| Err(PlacementError::Stopping.into()));
        Box::pin(responses.take_until(stopped).chain(stream::iter(std::iter::once_with(why).flatten())))
    }

    async fn tso(&self, cluster_id: u64, request: &TsoRequest) -> Result<TsoResponse, Status> {
        if !matches!(request.dc_location.as_str(), "" | "global") {
            return Err(Status::invalid_argument(
                "local timestamp allocators are not supported; leave dc_location empty or set it to global",
            ));
        }
        let granted = self.grant_timestamps(request.count, request.accepts_repeat).await;
        // In the header, so that NoKV's client keeps its stream and does not look for another leader.
        if let Some(why) = granted.as_ref().err().and_then(|it| it.standby_reason()).filter(|_| request.accepts_repeat)
        {
            let header = Some(super::wire::refused(cluster_id, nokv_proto::pdpb::ErrorType::Unknown, why));
            return Ok(TsoResponse { header, ..TsoResponse::default() });
        }
        let Grant { first, repeated, history } = granted?;
        let timestamp = Some(last_of(first, if repeated { 1 } else { request.count }));
        Ok(TsoResponse {
            header: Some(header(cluster_id)),
            count: request.count,
            timestamp,
            repeated,
            nokv_history: history,
        })
    }
}

/// Answers each request in turn; after an error the stream ends.
fn answers<Q, A, F>(incoming: Streaming<Q>, answer: impl Fn(Q) -> F + Send + 'static) -> Answers<A>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<Option<A>, Status>> + Send + 'static,
{
    Box::pin(unfold(Some((incoming, answer)), |state| async move {
        let (mut incoming, answer) = state?;
        loop {
            match incoming.message().await {
                Ok(Some(request)) => match answer(request).await {
                    Ok(Some(answered)) => return Some((Ok(answered), Some((incoming, answer)))),
                    Ok(None) => {}
                    Err(status) => return Some((Err(status), None)),
                },
                // The client has ended, or its connection.
                Ok(None) | Err(_) => return None,
            }
        }
    }))
}
