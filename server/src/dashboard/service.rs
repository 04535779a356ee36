//! The service `nokvpb.Dashboard`.
//! Calls that read all regions run on a thread that may block.

use nokv_engine::Engine;
use nokv_placement::key_map::{KeyMap, Measure, Window};
use nokv_proto::nokvpb::dashboard_server::{Dashboard, DashboardServer};
use nokv_proto::nokvpb::get_key_map_request::Measure as WireMeasure;
use nokv_proto::nokvpb::get_key_map_response::{Column, Row};
use nokv_proto::nokvpb::{
    GetKeyMapRequest, GetKeyMapResponse, GetSamplesRequest, GetSamplesResponse, ListRegionsRequest, ListRegionsResponse,
};
use nokv_proto::pdpb::RequestHeader;
use parking_lot::Mutex;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::History;
use crate::placement::{Placement, PlacementError, shown_bound};

type Answered<T> = Result<Response<T>, Status>;

impl<E: Engine> History<E> {
    /// Its gRPC service.
    pub fn routes(&self) -> Routes {
        Routes::new(DashboardServer::new(self.clone()))
    }

    async fn on_leader<T: Send + 'static>(
        &self,
        cluster_id: u64,
        read: impl FnOnce(&Placement<E>) -> Result<T, PlacementError> + Send + 'static,
    ) -> Answered<T> {
        let placement = self.placement.clone().ok_or(PlacementError::NotLeader)?;
        placement.check_cluster(Some(&RequestHeader { cluster_id, ..RequestHeader::default() }))?;
        let read = tokio::task::spawn_blocking(move || read(&placement)).await;
        Ok(Response::new(read.map_err(|_| PlacementError::Stopping)??))
    }
}

#[tonic::async_trait]
impl<E: Engine> Dashboard for History<E> {
    async fn get_samples(&self, request: Request<GetSamplesRequest>) -> Answered<GetSamplesResponse> {
        Ok(Response::new(self.samples.lock().after(request.get_ref().after_ms)))
    }

    async fn list_regions(&self, request: Request<ListRegionsRequest>) -> Answered<ListRegionsResponse> {
        let request = request.into_inner();
        self.on_leader(request.cluster_id, move |placement| placement.list_regions(&request)).await
    }

    async fn get_key_map(&self, request: Request<GetKeyMapRequest>) -> Answered<GetKeyMapResponse> {
        let (request, key_map) = (request.into_inner(), self.key_map.clone());
        self.on_leader(request.cluster_id, move |placement| draw(placement, &key_map, &request)).await
    }
}

fn draw<E: Engine>(
    placement: &Placement<E>,
    key_map: &Mutex<KeyMap>,
    request: &GetKeyMapRequest,
) -> Result<GetKeyMapResponse, PlacementError> {
    let regions = placement.region_loads(1)?;
    let to_ms = if request.to_ms == 0 { placement.key_map_time_ms() } else { request.to_ms };
    let position = |position: u64| usize::try_from(position).unwrap_or(usize::MAX);
    let end = if request.end_position == 0 { usize::MAX } else { position(request.end_position) };
    let window = Window {
        time: to_ms.saturating_sub(request.period_ms)..to_ms,
        regions: position(request.first_position)..end,
        measure: match request.measure() {
            WireMeasure::BytesWritten => Measure::BytesWritten,
            WireMeasure::KeysWritten => Measure::KeysWritten,
            WireMeasure::BytesRead => Measure::BytesRead,
            WireMeasure::KeysRead => Measure::KeysRead,
        },
    };
    let key_map = key_map.lock();
    let picture = key_map.picture(&window, &regions.starts);
    let bound = |position: usize| regions.starts.get(position).map(|start| shown_bound(start));
    let rows = picture.rows.iter().map(|row| Row {
        start: bound(row.start),
        first_position: row.start as u64,
        regions: row.len() as u64,
        first_region_id: regions.ids.get(row.start).map_or(0, |id| id.0),
    });
    Ok(GetKeyMapResponse {
        leader_store_id: placement.raftstore().store_id().0,
        since_ms: key_map.since_ms().unwrap_or_default(),
        from_ms: picture.from_ms,
        step_ms: picture.step_ms,
        rows: rows.collect(),
        end: picture.rows.last().and_then(|last| bound(last.end)),
        columns: picture.columns.into_iter().map(|values| Column { values }).collect(),
    })
}
