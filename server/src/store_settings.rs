//! `nokvpb.StoreSettings`: settings of one store that can be changed until its node restarts.
//! The program says which exist and how they take effect; this keeps their values, and reports changes as events.

use std::sync::Arc;
use std::time::Duration;

use nokv_access::Caller;
use nokv_client::PlacementLink;
use nokv_engine::Engine;
use nokv_placement::state::{DEFAULT_VALUE, InvalidSetting};
use nokv_proto::nokvpb::event_log_client::EventLogClient;
use nokv_proto::nokvpb::store_settings_server::{StoreSettings, StoreSettingsServer};
use nokv_proto::nokvpb::{
    GetSettingsRequest, GetSettingsResponse, RecordEventRequest, SetSettingRequest, SetSettingResponse, Setting,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{Raftstore, StoreIdent};
use parking_lot::Mutex;
use slog::{Logger, warn};
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::access::{Access, caller_of, now_ms};
use crate::response_memory::Connection;

/// How long a change waits for its event. A store can be configured while placement is unavailable.
const RECORD_MAX: Duration = Duration::from_secs(2);

/// Makes a value take effect, and returns it in its normal form; the error says what is expected.
pub type Apply = Box<dyn Fn(&str) -> Result<String, String> + Send + Sync>;

/// A setting of a store.
pub struct StoreSetting {
    shown: Setting,
    apply: Apply,
}

impl StoreSetting {
    /// A setting with the value that the node was started with.
    pub fn new(name: &str, description: &str, value: String, apply: Apply) -> Self {
        let (name, description, default_value) = (name.to_owned(), description.to_owned(), value.clone());
        Self { shown: Setting { name, description, default_value, value, ..Setting::default() }, apply }
    }
}

impl std::fmt::Debug for StoreSetting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.shown.fmt(f)
    }
}

struct Service<E: Engine> {
    settings: Mutex<Vec<StoreSetting>>,
    raftstore: Raftstore<E>,
    access: Access,
    link: Option<PlacementLink>,
    log: Logger,
}

/// The service for these settings. `link` leads to the event log, if the cluster has placement.
pub fn routes<E: Engine>(
    settings: Vec<StoreSetting>,
    raftstore: Raftstore<E>,
    access: Access,
    link: Option<PlacementLink>,
    log: Logger,
) -> Routes {
    Routes::new(StoreSettingsServer::new(Service { settings: Mutex::new(settings), raftstore, access, link, log }))
}

/// Who asked for a change: the user or, if there is none, the client's IP address.
pub(crate) fn requester<T>(caller: Caller, request: &Request<T>) -> String {
    if let Caller::User(name) = caller {
        return name;
    }
    let address = request.extensions().get::<Arc<Connection>>().and_then(|connection| connection.address());
    address.map(|address| address.ip().to_string()).unwrap_or_default()
}

impl<E: Engine> Service<E> {
    /// Another store, or a node of another cluster, may have taken over the address that the caller knows.
    fn check_target(&self, cluster_id: u64, store_id: u64) -> Result<(), Status> {
        let ours = self.raftstore.store_id();
        if store_id != 0 && store_id != ours.0 {
            return Err(Status::failed_precondition(format!("the node at this address is store {ours}")));
        }
        let ident = || StoreIdent::load(self.raftstore.engine()).ok().flatten();
        if cluster_id != 0 && ident().is_none_or(|ident| ident.cluster != cluster_id) {
            return Err(Status::failed_precondition("the node at this address belongs to another cluster"));
        }
        Ok(())
    }

    /// Returns the setting after the change, and its previous value.
    fn change(&self, name: &str, value: &str, user: &str, now_ms: u64) -> Result<(Setting, String), InvalidSetting> {
        let mut settings = self.settings.lock();
        let Some(StoreSetting { shown, apply }) = settings.iter_mut().find(|it| it.shown.name == name) else {
            return Err(InvalidSetting::name(name, settings.iter().map(|it| it.shown.name.as_str())));
        };
        let value = if value == DEFAULT_VALUE { &shown.default_value } else { value };
        let value = apply(value).map_err(|expected| InvalidSetting::value(name, value, &expected))?;
        let previous = std::mem::replace(&mut shown.value, value);
        if previous != shown.value {
            (shown.changed_ms, shown.changed_by) = (now_ms, user.to_owned());
        }
        Ok((shown.clone(), previous))
    }

    /// Adds a change to the event log, if the cluster has one. False if that failed.
    async fn record(&self, message: String, user: String) -> bool {
        let has_events = self.raftstore.cluster_version().require(Feature::Events).is_ok();
        let Some(link) = self.link.as_ref().filter(|_| has_events) else { return true };
        let event = RecordEventRequest { cluster_id: 0, store_id: self.raftstore.store_id().0, message, user };
        let recorded = link.ask(|leader| {
            let request = RecordEventRequest { cluster_id: leader.cluster_id, ..event.clone() };
            async move { EventLogClient::new(leader.channel()).record_event(request).await }
        });
        matches!(timeout(RECORD_MAX, recorded).await, Ok(Ok(_)))
    }
}

#[tonic::async_trait]
impl<E: Engine> StoreSettings for Service<E> {
    async fn get_store_settings(
        &self,
        request: Request<GetSettingsRequest>,
    ) -> Result<Response<GetSettingsResponse>, Status> {
        self.check_target(request.get_ref().cluster_id, request.get_ref().store_id)?;
        let settings = self.settings.lock().iter().map(|it| it.shown.clone()).collect();
        Ok(Response::new(GetSettingsResponse { settings }))
    }

    async fn set_store_setting(
        &self,
        request: Request<SetSettingRequest>,
    ) -> Result<Response<SetSettingResponse>, Status> {
        let now_ms = now_ms();
        let caller = caller_of(request.metadata().as_ref(), request.extensions(), &self.access.rules(), now_ms);
        let user = requester(caller, &request);
        let SetSettingRequest { cluster_id, store_id, name, value } = request.into_inner();
        self.check_target(cluster_id, store_id)?;
        let changed = self.change(&name, value.trim(), &user, now_ms);
        let (setting, previous_value) = changed.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        let mut warnings = Vec::new();
        if setting.value != previous_value {
            // A warning, so that it is logged at most levels: the node now differs from its flags.
            warn!(self.log, "changed a store setting until the next restart";
                "name" => &name, "from" => &previous_value, "to" => &setting.value, "by" => ?user);
            let store = self.raftstore.store_id();
            let message = format!("{name} of store {store} changed from {previous_value} to {}", setting.value);
            if !self.record(message, user).await {
                warnings.push("placement is unavailable, so the change may be missing from the event log".to_owned());
            }
        }
        Ok(Response::new(SetSettingResponse { setting: Some(setting), previous_value, warnings }))
    }
}
