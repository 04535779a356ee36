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
use nokv_transport::{Channel, Recipient};
use tokio::time::timeout;
use tonic::Status;

use super::{Coordinator, Error};

/// Timeout of the first call. Later ones may read a whole store, so they end only with the connection.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A store that has answered.
pub struct Running {
    /// HOST:PORT.
    pub address: String,
    /// Its first answer.
    pub inspection: StoreInspection,
    channel: Channel,
}

impl Running {
    fn fence_client(&self) -> RecoveryFenceClient<Channel> {
        RecoveryFenceClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(super) fn client(&self) -> RecoveryClient<Channel> {
        RecoveryClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(super) fn failure(&self, status: &Status) -> Error {
        Error::failed(format!(
            "store {} at {}: {}",
            self.inspection.store_id,
            self.address,
            PlacementLink::reason(status)
        ))
    }

    pub(super) async fn replicas(&self) -> Result<StoreReport, Error> {
        let listed = self.client().list_replicas(ListReplicasRequest::default()).await;
        Ok(listed.map_err(|status| self.failure(&status))?.into_inner())
    }
}

/// The stores that answer, and why the other addresses do not.
pub struct Survey {
    /// By id.
    pub running: BTreeMap<u64, Running>,
    /// The reason, by address.
    pub unreachable: BTreeMap<String, String>,
    /// The unreachable addresses at which a program runs that could not be identified.
    occupied: BTreeSet<String>,
}

async fn inspect(address: &str, link: &PlacementLink) -> Result<Running, Status> {
    let channel = link.dial(address)?;
    let mut client = RecoveryFenceClient::new(channel.clone());
    let answer = timeout(ANSWER_MAX, client.inspect_store(InspectStoreRequest { with_watermarks: false })).await;
    let inspection = answer.map_err(|_| Status::deadline_exceeded("request timed out"))??.into_inner();
    let cluster_id = inspection.fence.as_ref().map_or(0, |fence| fence.cluster_id);
    let channel = channel.to(Recipient { cluster_id, store_id: inspection.store_id });
    Ok(Running { address: address.to_owned(), inspection, channel })
}

/// "store 2" or "stores 2, 3".
pub fn stores_text(stores: impl IntoIterator<Item = u64>) -> String {
    let ids: Vec<String> = stores.into_iter().map(|id| id.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "store" } else { "stores" }, ids.join(", "))
}

impl Survey {
    /// Asks `addresses`. Nodes of another cluster than `cluster_id` (0 = any) are treated as unreachable. So is
    /// whatever is not identified at the addresses that the operator has named as `reassigned`.
    pub async fn take(
        addresses: BTreeSet<String>,
        reassigned: &[String],
        cluster_id: u64,
        coordinator: &Coordinator,
    ) -> Result<Self, Error> {
        let (survey, refusal) = Self::ask(addresses, reassigned, cluster_id, coordinator).await?;
        refusal.map_or(Ok(survey), |status| Err(Error::unreached(status)))
    }

    /// Asks the coordinator's addresses, and then those of all stores that the running stores know.
    pub async fn discover(coordinator: &Coordinator) -> Result<Self, Error> {
        let mut asked = coordinator.link.addresses();
        let mut survey = Self::take(asked.clone(), &[], 0, coordinator).await?;
        let cluster_id = survey.fences().map(|fence| fence.cluster_id).max().unwrap_or(0);
        loop {
            let addresses = survey.missing().into_iter().map(|store| store.address);
            let new = BTreeSet::from_iter(addresses.filter(|address| asked.insert(address.clone())));
            if new.is_empty() {
                return Ok(survey);
            }
            let (found, _) = Self::ask(new, &[], cluster_id, coordinator).await?;
            survey.running.extend(found.running);
            survey.unreachable.extend(found.unreachable);
        }
    }

    /// The fences of the running stores.
    pub fn fences(&self) -> impl Iterator<Item = &Fence> {
        self.running.values().filter_map(|store| store.inspection.fence.as_ref())
    }

    /// The stores that a running store knows, and that neither run nor were declared lost. An address may be empty.
    pub fn missing(&self) -> Vec<FencedStore> {
        let reports = || self.running.values().map(|store| &store.inspection);
        let listed = reports().flat_map(|report| &report.other_stores).map(|store| (store.store_id, store.clone()));
        let mut stores = Vec::from_iter(BTreeMap::from_iter(listed).into_values());
        let placement = reports().filter_map(|report| report.placement.as_ref()?.region.as_ref());
        add_stores(&mut stores, placement.flat_map(|region| &region.peers).map(|peer| peer.store_id));
        add_stores(&mut stores, reports().flat_map(|report| report.member_store_ids.iter().copied()));
        let is_known = |id: u64| self.running.contains_key(&id) || self.fences().any(|fence| is_lost(fence, id));
        stores.retain(|store| !is_known(store.store_id));
        stores.sort_by_key(|store| store.store_id);
        stores
    }

    /// As [`Self::take`], but a node that refuses this client is unidentified. Also returns the first such refusal.
    pub(super) async fn ask(
        mut addresses: BTreeSet<String>,
        reassigned: &[String],
        cluster_id: u64,
        coordinator: &Coordinator,
    ) -> Result<(Self, Option<Status>), Error> {
        addresses.remove("");
        let answers = join_all(addresses.iter().map(|address| inspect(address, &coordinator.link))).await;
        if cluster_id == 0 {
            check_one_cluster(answers.iter().flatten())?;
        }
        let mut survey = Self { running: BTreeMap::new(), unreachable: BTreeMap::new(), occupied: BTreeSet::new() };
        let (mut failed, mut refusal) = (Vec::new(), None);
        let is_ours =
            |it: &Running| cluster_id == 0 || it.inspection.fence.iter().all(|it| it.cluster_id == cluster_id);
        for (address, answer) in addresses.into_iter().zip(answers) {
            match answer {
                Ok(store) if is_ours(&store) => drop(survey.running.insert(store.inspection.store_id, store)),
                Ok(_) => drop(survey.unreachable.insert(address, "it belongs to another cluster".to_owned())),
                Err(status) => {
                    survey.unreachable.insert(address.clone(), PlacementLink::reason(&status));
                    if reassigned.contains(&address) {
                        continue;
                    }
                    if PlacementLink::is_refused(&status) {
                        survey.occupied.insert(address);
                        refusal.get_or_insert(status);
                    } else {
                        failed.push(address);
                    }
                }
            }
        }
        let probes = failed
            .into_iter()
            .map(|address| async { (coordinator.is_occupied)(address.clone()).await.then_some(address) });
        survey.occupied.extend(join_all(probes).await.into_iter().flatten());
        Ok((survey, refusal))
    }

    /// Checks that each of `stores` either runs or is `lost`; returns the lost ones. `last` is the last fence.
    pub(super) fn account_for(
        &self,
        stores: &[FencedStore],
        lost: &[u64],
        last: &Fence,
    ) -> Result<Vec<FencedStore>, Error> {
        if let Some(store) = lost.iter().find_map(|id| self.running.get(id)) {
            let (id, address) = (store.inspection.store_id, &store.address);
            let failure = Error::refused(format!("store {id} is named as lost, but is running at {address}"));
            return Err(failure.with_advice("remove it from --lost, or stop its node"));
        }
        if let Some(id) = lost.iter().find(|id| stores.iter().all(|store| store.store_id != **id)) {
            let known: BTreeSet<u64> =
                stores.iter().map(|it| it.store_id).chain(self.running.keys().copied()).collect();
            let advice = format!("name one or more of {}", stores_text(known));
            return Err(Error::unknown_store(*id).with_advice(advice));
        }
        let (lost, others): (Vec<_>, Vec<_>) = stores.iter().cloned().partition(|it| lost.contains(&it.store_id));
        if let Some(store) = lost.iter().find(|it| self.occupied.contains(&it.address) && !is_lost(last, it.store_id)) {
            let text = format!("named as lost, but a program is running at its address: {}", self.describe(store));
            return Err(Error::refused(text).with_advice(format!(
                "if that is the store, check --certs-dir and its log, or stop it; if the address belongs to another \
                 program, pass --reassigned {}",
                store.address
            )));
        }
        let missing = others.iter().filter(|store| !self.running.contains_key(&store.store_id));
        let missing: Vec<String> = missing.map(|store| self.describe(store)).collect();
        if missing.is_empty() {
            return Ok(lost);
        }
        let failure = Error::refused(format!("neither running nor named as lost: {}", missing.join("; ")));
        Err(failure
            .with_advice("start every surviving node, wait a few seconds and retry; name the others with --lost"))
    }

    /// An address at which a program runs that could not be identified, and why not.
    pub(super) fn unidentified(&self) -> Option<(&String, &String)> {
        self.unreachable.iter().find(|(address, _)| self.occupied.contains(*address))
    }

    /// The store, and why it did not answer.
    pub(super) fn describe(&self, FencedStore { store_id, address, .. }: &FencedStore) -> String {
        match self.unreachable.get(address) {
            Some(why) => format!("store {store_id} at {address} ({why})"),
            None if address.is_empty() => format!("store {store_id} (its address is unknown, so it may be running)"),
            None => format!("store {store_id}"),
        }
    }

    /// A line for each store that is lost in `fence`, which follows `last`.
    pub(super) fn explain_losses(&self, fence: &Fence, last: &Fence) -> String {
        let line = |store: &FencedStore| match store.store_id {
            id if is_lost(last, id) => format!("already declared lost: store {id}\n"),
            _ => format!("unreachable: {}\n", self.describe(store)),
        };
        fence.lost.iter().map(line).collect()
    }

    /// Stores `fence` on all running stores.
    pub(super) async fn install(&self, fence: &Fence) -> Result<(), Error> {
        let calls = self.running.iter().map(|(id, store)| async move {
            let request = InstallFenceRequest { store_id: *id, fence: Some(fence.clone()) };
            store.fence_client().install_fence(request).await.map_err(|status| store.failure(&status))
        });
        try_join_all(calls).await.map(drop)
    }

    /// New reports of all running stores, with watermarks.
    pub(super) async fn watermarks(&self) -> Result<Vec<StoreInspection>, Error> {
        let calls = self.running.values().map(|store| async move {
            let answer = store.fence_client().inspect_store(InspectStoreRequest { with_watermarks: true }).await;
            answer.map(tonic::Response::into_inner).map_err(|status| store.failure(&status))
        });
        try_join_all(calls).await
    }
}

/// True if `fence` names `store` as lost.
pub(super) fn is_lost(fence: &Fence, store: u64) -> bool {
    fence.lost.iter().any(|lost| lost.store_id == store)
}

fn check_one_cluster<'a>(stores: impl Iterator<Item = &'a Running>) -> Result<(), Error> {
    let mut clusters = BTreeMap::<u64, Vec<&str>>::new();
    for store in stores {
        clusters.entry(store.inspection.fence.as_ref().map_or(0, |it| it.cluster_id)).or_default().push(&store.address);
    }
    // A node that has not joined yet.
    clusters.remove(&0);
    if clusters.len() < 2 {
        return Ok(());
    }
    let clusters: Vec<_> = clusters.iter().map(|(id, at)| format!("cluster {id} at {}", at.join(", "))).collect();
    Err(Error::refused(format!("the nodes belong to different clusters: {}", clusters.join("; ")))
        .with_advice("stop the nodes that were started with empty directories, and name only the survivors"))
}

/// Adds the stores that are known only by `ids`, such as members of regions.
pub(super) fn add_stores(stores: &mut Vec<FencedStore>, ids: impl IntoIterator<Item = u64>) {
    for store_id in ids {
        if stores.iter().all(|store| store.store_id != store_id) {
            stores.push(FencedStore { store_id, ..FencedStore::default() });
        }
    }
}
