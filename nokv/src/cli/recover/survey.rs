//! Asks every known address which store runs there. An address proves nothing: a store is identified by its answer.
//! A recovery needs each store to answer or to be named as lost, and never both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use nokv_client::PlacementLink;
use nokv_proto::nokvpb::recovery_client::RecoveryClient;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::{
    Fence, FencedStore, InspectStoreRequest, InstallFenceRequest, ListReplicasRequest, StoreInspection, StoreReport,
};
use nokv_transport::tls::Tls;
use nokv_transport::{Channel, buffered};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use crate::cli::exit::Failure;
use crate::cli::find_args::unreached;

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Timeout of the first call. Later ones may read a whole store, so they end only with the connection.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A store that has answered.
pub(super) struct Running {
    pub(super) address: String,
    pub(super) inspection: StoreInspection,
    channel: Channel,
}

impl Running {
    fn fence_client(&self) -> RecoveryFenceClient<Channel> {
        RecoveryFenceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(super) fn client(&self) -> RecoveryClient<Channel> {
        RecoveryClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(super) fn failure(&self, status: &Status) -> Failure {
        Failure::error(format!(
            "store {} at {}: {}",
            self.inspection.store_id,
            self.address,
            PlacementLink::reason(status)
        ))
    }

    pub(super) async fn replicas(&self) -> Result<StoreReport, Failure> {
        let listed = self.client().list_replicas(ListReplicasRequest {}).await;
        Ok(listed.map_err(|status| self.failure(&status))?.into_inner())
    }
}

/// The stores that answer, by id, and why the other addresses do not.
pub(super) struct Survey {
    pub(super) running: BTreeMap<u64, Running>,
    pub(super) unreachable: BTreeMap<String, String>,
}

async fn inspect(address: &str, tls: Option<&Tls>) -> Result<Running, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let endpoint = endpoint.http2_keep_alive_interval(ANSWER_MAX).keep_alive_timeout(ANSWER_MAX);
    let channel = buffered::connect_lazy(&endpoint, CONNECT_MAX, tls);
    let mut client = RecoveryFenceClient::new(channel.clone());
    let answer = timeout(ANSWER_MAX, client.inspect_store(InspectStoreRequest { with_watermarks: false })).await;
    let inspection = answer.map_err(|_| Status::deadline_exceeded("request timed out"))??.into_inner();
    Ok(Running { address: address.to_owned(), inspection, channel })
}

/// "store 2" or "stores 2, 3".
pub(super) fn stores_text(stores: impl IntoIterator<Item = u64>) -> String {
    let ids: Vec<String> = stores.into_iter().map(|id| id.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "store" } else { "stores" }, ids.join(", "))
}

impl Survey {
    /// Asks `addresses`. Nodes of another cluster than `cluster_id` (0 = any) are treated as unreachable.
    pub(super) async fn take(
        mut addresses: BTreeSet<String>,
        cluster_id: u64,
        tls: Option<&Tls>,
    ) -> Result<Self, Failure> {
        addresses.remove("");
        let answers = join_all(addresses.iter().map(|address| inspect(address, tls))).await;
        let mut survey = Self { running: BTreeMap::new(), unreachable: BTreeMap::new() };
        let is_ours =
            |it: &Running| cluster_id == 0 || it.inspection.fence.iter().all(|it| it.cluster_id == cluster_id);
        for (address, answer) in addresses.into_iter().zip(answers) {
            match answer {
                Ok(store) if is_ours(&store) => drop(survey.running.insert(store.inspection.store_id, store)),
                Ok(_) => drop(survey.unreachable.insert(address, "it belongs to another cluster".to_owned())),
                Err(status) if PlacementLink::is_refused(&status) => return Err(unreached(&status)),
                Err(status) => drop(survey.unreachable.insert(address, PlacementLink::reason(&status))),
            }
        }
        Ok(survey)
    }

    /// Checks that each of `stores` either runs or is `lost`; returns the lost ones.
    pub(super) fn account_for(&self, stores: &[FencedStore], lost: &[u64]) -> Result<Vec<FencedStore>, Failure> {
        if let Some(store) = lost.iter().find_map(|id| self.running.get(id)) {
            let (id, address) = (store.inspection.store_id, &store.address);
            let failure = Failure::refused(format!("store {id} is named as lost, but is running at {address}"));
            return Err(failure.with_advice("remove it from --lost, or stop its node"));
        }
        if let Some(id) = lost.iter().find(|id| stores.iter().all(|store| store.store_id != **id)) {
            return Err(Failure::not_found(format_args!("store {id}")));
        }
        let (lost, others): (Vec<_>, Vec<_>) = stores.iter().cloned().partition(|it| lost.contains(&it.store_id));
        let missing: Vec<String> = others
            .iter()
            .filter(|store| !self.running.contains_key(&store.store_id))
            .map(|FencedStore { store_id, address, .. }| match self.unreachable.get(address) {
                Some(why) => format!("store {store_id} at {address} ({why})"),
                None => format!("store {store_id}"),
            })
            .collect();
        if missing.is_empty() {
            return Ok(lost);
        }
        let failure = Failure::refused(format!("neither running nor named as lost: {}", missing.join("; ")));
        Err(failure.with_advice("start every surviving node; name the others with --lost"))
    }

    /// Stores `fence` on all running stores.
    pub(super) async fn install(&self, fence: &Fence) -> Result<(), Failure> {
        let calls = self.running.iter().map(|(id, store)| async move {
            let request = InstallFenceRequest { store_id: *id, fence: Some(fence.clone()) };
            store.fence_client().install_fence(request).await.map_err(|status| store.failure(&status))
        });
        try_join_all(calls).await.map(drop)
    }

    /// New reports of all running stores, with watermarks.
    pub(super) async fn watermarks(&self) -> Result<Vec<StoreInspection>, Failure> {
        let calls = self.running.values().map(|store| async move {
            let answer = store.fence_client().inspect_store(InspectStoreRequest { with_watermarks: true }).await;
            answer.map(tonic::Response::into_inner).map_err(|status| store.failure(&status))
        });
        try_join_all(calls).await
    }
}

/// Adds the stores that are known only by `ids`, such as members of regions.
pub(super) fn add_stores(stores: &mut Vec<FencedStore>, ids: impl IntoIterator<Item = u64>) {
    for store_id in ids {
        if stores.iter().all(|store| store.store_id != store_id) {
            stores.push(FencedStore { store_id, ..FencedStore::default() });
        }
    }
}
