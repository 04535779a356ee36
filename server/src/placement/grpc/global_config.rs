//! Global configuration, which clients of PD keep for each other, and the external timestamp, at which they agree to
//! read. Both are values that placement keeps; the configuration can be read with etcd's calls as well, as with PD.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_placement::state::{Command, Refusal, State};
use nokv_proto::pdpb::*;
use tonic::Status;

use super::heartbeats::Answers;
use super::watch::watch;
use super::wire::{header, refusal};
use crate::placement::Placement;

/// Where all of it is kept.
pub(crate) const ROOT: &str = "/global/config/";

/// The folder that a request names: the root if none.
fn folder(path: &str) -> Result<String, Status> {
    if path.is_empty() || format!("{path}/") == ROOT {
        return Ok(ROOT.to_owned());
    }
    if !path.starts_with(ROOT) {
        return Err(Status::invalid_argument(format!(
            "invalid global configuration path {path:?}: must start with {ROOT}"
        )));
    }
    Ok(path.to_owned())
}

fn key(folder: &str, name: &str) -> Bytes {
    let folder = folder.strip_suffix('/').unwrap_or(folder);
    Bytes::from(if name.is_empty() { folder.to_owned() } else { format!("{folder}/{name}") })
}

fn item(name: impl Into<String>, payload: Bytes) -> GlobalConfigItem {
    GlobalConfigItem { name: name.into(), payload, kind: EventType::Put.into(), ..GlobalConfigItem::default() }
}

impl<E: Engine> Placement<E> {
    pub(crate) async fn store_global_config(
        &self,
        request: StoreGlobalConfigRequest,
    ) -> Result<StoreGlobalConfigResponse, Status> {
        self.check_cluster(None)?;
        let folder = folder(&request.config_path)?;
        let change = |item: GlobalConfigItem| {
            // Older clients send a text, newer ones bytes.
            let value = if item.value.is_empty() { item.payload.clone() } else { Bytes::from(item.value.clone()) };
            (key(&folder, &item.name), (item.kind() == EventType::Put).then_some(value))
        };
        let changes = request.changes.into_iter().map(change).collect();
        self.decide(Command::ChangeValues { changes }).await?;
        Ok(StoreGlobalConfigResponse::default())
    }

    pub(crate) async fn load_global_config(
        &self,
        request: LoadGlobalConfigRequest,
    ) -> Result<LoadGlobalConfigResponse, Status> {
        self.check_cluster(None)?;
        let folder = folder(&request.config_path)?;
        Ok(self.look(|leader| {
            let state = &leader.state;
            let revision = i64::try_from(state.revision()).unwrap_or(i64::MAX);
            if request.names.is_empty() {
                let under = state.values_under(Bytes::from(folder));
                let items = under.map(|(key, value)| item(String::from_utf8_lossy(key), value.clone())).collect();
                return LoadGlobalConfigResponse { items, revision };
            }
            let named = |name: &String| match state.value(&key(&folder, name)) {
                Some(value) => item(name, value.clone()),
                None => {
                    let message = format!("there is no {name:?} in the global configuration");
                    let error = Some(Error { r#type: ErrorType::GlobalConfigNotFound.into(), message });
                    GlobalConfigItem { name: name.clone(), error, ..GlobalConfigItem::default() }
                }
            };
            LoadGlobalConfigResponse { items: request.names.iter().map(named).collect(), revision }
        })?)
    }

    /// Begins with all there is, whatever revision is asked for: earlier ones are not kept.
    pub(crate) fn watch_global_config(
        &self,
        request: &WatchGlobalConfigRequest,
    ) -> Result<Answers<WatchGlobalConfigResponse>, Status> {
        let cluster_id = self.check_cluster(None)?;
        let folder = Bytes::from(folder(&request.config_path)?);
        let all = move |state: &State| -> BTreeMap<Bytes, Bytes> {
            state.values_under(folder.clone()).map(|(key, value)| (key.clone(), value.clone())).collect()
        };
        Ok(watch(self.clone(), all, move |changes, revision| {
            let change = |(key, value): (Bytes, Option<Bytes>)| {
                let kind = if value.is_some() { EventType::Put } else { EventType::Delete };
                let item = item(String::from_utf8_lossy(&key), value.unwrap_or_default());
                GlobalConfigItem { kind: kind.into(), ..item }
            };
            WatchGlobalConfigResponse {
                changes: changes.into_iter().map(change).collect(),
                revision: i64::try_from(revision).unwrap_or(i64::MAX),
                header: Some(header(cluster_id)),
            }
        }))
    }

    pub(crate) async fn get_external_timestamp(
        &self,
        request: GetExternalTimestampRequest,
    ) -> Result<GetExternalTimestampResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let timestamp = self.look(|leader| leader.state.external_timestamp())?;
        Ok(GetExternalTimestampResponse { header: Some(header(cluster_id)), timestamp })
    }

    pub(crate) async fn set_external_timestamp(
        &self,
        request: SetExternalTimestampRequest,
    ) -> Result<SetExternalTimestampResponse, Status> {
        let cluster_id = self.check_cluster(request.header.as_ref())?;
        let header = if request.timestamp > self.timestamps(1).await? {
            refusal(
                cluster_id,
                &Refusal::Wrong(
                    "the external timestamp must not be in the future: it is greater than every allocated timestamp",
                ),
            )
        } else {
            let command = Command::SetExternalTimestamp { timestamp: request.timestamp };
            self.answered_header(request.header.as_ref(), command).await?
        };
        Ok(SetExternalTimestampResponse { header: Some(header) })
    }

    /// A cluster is never restored from elsewhere here.
    pub(crate) async fn is_snapshot_recovering(
        &self,
        _: IsSnapshotRecoveringRequest,
    ) -> Result<IsSnapshotRecoveringResponse, Status> {
        Ok(IsSnapshotRecoveringResponse { header: Some(header(self.check_cluster(None)?)), marked: false })
    }
}
