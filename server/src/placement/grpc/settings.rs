//! `nokvpb.ClusterSettings` and `nokvpb.EventLog`.
//! The router has checked the caller's right; here the caller is only named.

use nokv_engine::Engine;
use nokv_placement::state::EventKind;
use nokv_proto::nokvpb::cluster_settings_server::ClusterSettings;
use nokv_proto::nokvpb::event_log_server::EventLog;
use nokv_proto::nokvpb::{
    Event, GetSettingsRequest, GetSettingsResponse, ListEventsRequest, ListEventsResponse, RecordEventRequest,
    RecordEventResponse, SetSettingRequest, SetSettingResponse,
};
use tonic::{Request, Response, Status};

use super::view::header;
use crate::placement::Placement;
use crate::store_settings::requester;

/// The settings and the event log of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct SettingsService<E: Engine>(pub(crate) Placement<E>);

#[tonic::async_trait]
impl<E: Engine> ClusterSettings for SettingsService<E> {
    async fn get_settings(
        &self,
        request: Request<GetSettingsRequest>,
    ) -> Result<Response<GetSettingsResponse>, Status> {
        self.0.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        self.0.check_not_stalled()?;
        Ok(Response::new(GetSettingsResponse { settings: self.0.settings().await? }))
    }

    async fn set_setting(&self, request: Request<SetSettingRequest>) -> Result<Response<SetSettingResponse>, Status> {
        self.0.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        self.0.check_not_stalled()?;
        let user = requester(self.0.caller_of(&request)?, &request);
        let SetSettingRequest { name, value, .. } = request.into_inner();
        let changed = self.0.set_setting(name, value, user).await?;
        changed.map(Response::new).map_err(|invalid| Status::invalid_argument(invalid.to_string()))
    }
}

#[tonic::async_trait]
impl<E: Engine> EventLog for SettingsService<E> {
    async fn list_events(&self, request: Request<ListEventsRequest>) -> Result<Response<ListEventsResponse>, Status> {
        let mut filter = request.into_inner();
        self.0.check_cluster(Some(&header(filter.cluster_id)))?;
        self.0.check_not_stalled()?;
        if !filter.kinds.iter().all(|kind| EventKind::NAMES.contains(&kind.as_str())) {
            let kinds = EventKind::NAMES.join(", ");
            return Err(Status::invalid_argument(format!("unknown kind of event; the kinds are {kinds}")));
        }
        filter.kinds.sort_unstable();
        filter.kinds.dedup();
        Ok(Response::new(self.0.events(filter).await??))
    }

    async fn record_event(
        &self,
        request: Request<RecordEventRequest>,
    ) -> Result<Response<RecordEventResponse>, Status> {
        let RecordEventRequest { cluster_id, store_id, message, user } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        self.0.record_event(Event { store_id, user, ..EventKind::Setting.event(message) }).await?;
        Ok(Response::new(RecordEventResponse {}))
    }
}
