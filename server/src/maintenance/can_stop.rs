//! `nokv store can-stop`: whether every region and placement keep their quorum without one store. It gathers fresh
//! evidence, because a node that was killed a moment ago still looks healthy; `stop_verdict.rs` judges it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::{RegionOnStore, RegionsRequest, ViewResponse};
use nokv_proto::view::StoreCondition;
use nokv_transport::Channel;
use tokio::time::{Instant, sleep, timeout};

use super::Error;
use super::stop_verdict::{Evidence, Replicas, reasons_against};
use crate::response_memory::RESPONSE_BYTES_MAX;

/// A planted bug: the store that is to be stopped is the only one that is taken for absent.
pub const COUNT_FAILED_VOTERS: &str = "can-stop: count voters that have failed";

/// Time that followers get to apply what was committed, and the interval between two looks at the heartbeats.
const CATCH_UP: Duration = Duration::from_millis(500);
/// Longest wait for a new heartbeat of every store. Earlier versions send one every three seconds.
const HEARTBEATS_MAX: Duration = Duration::from_secs(4);

/// The reasons not to stop `store`; none if it is safe. `view` asks placement, and each store has `answer_max`.
pub async fn check<E: From<Error>>(
    store: u64,
    link: &PlacementLink,
    answer_max: Duration,
    view: impl AsyncFn() -> Result<ViewResponse, E>,
) -> Result<Vec<String>, E> {
    let began = Instant::now();
    let first = view().await?;
    if !first.stores.iter().filter_map(|view| view.store.as_ref()).any(|known| known.id == store) {
        return Err(Error::unknown_store(store).with_advice("see `nokv store list --all`").into());
    }
    let mut stores = BTreeMap::new();
    for it in first.stores.iter().filter(|view| !view.is_removed()).filter_map(|view| view.store.as_ref()) {
        let channel = link.dial_store(it.id, &it.address);
        let channel = channel.map_err(|status| Error::failed(format!("store {}: {}", it.id, status.message())))?;
        stores.insert(it.id, AdminClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX));
    }
    let before = replicas(&stores, answer_max).await?;
    let (view, waited_ms) = loop {
        sleep(CATCH_UP).await;
        // Taken before the request: a heartbeat younger than this arrived after the check began.
        let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let view = view().await?;
        if !awaits_heartbeat(&view, waited_ms) || began.elapsed() >= HEARTBEATS_MAX {
            break (view, waited_ms);
        }
    };
    Ok(reasons_against(store, &Evidence { view, waited_ms, before, after: replicas(&stores, answer_max).await? }))
}

/// True if a store that looks healthy has sent no heartbeat in the last `waited_ms`.
fn awaits_heartbeat(view: &ViewResponse, waited_ms: u64) -> bool {
    view.stores.iter().any(|store| match store.is_serving() {
        true => store.heartbeat_age_ms > waited_ms,
        false => store.state() == StoreCondition::NotHeardOf,
    })
}

/// All replicas of each store that answers. It fails only if a store rejects the caller.
pub async fn replicas(stores: &BTreeMap<u64, AdminClient<Channel>>, answer_max: Duration) -> Result<Replicas, Error> {
    let answers = join_all(stores.iter().map(|(id, client)| replicas_of(*id, client.clone(), answer_max))).await;
    let mut replicas = Replicas::new();
    for (id, answer) in stores.keys().zip(answers) {
        replicas.extend(answer?.map(|found| (*id, found)));
    }
    Ok(replicas)
}

async fn replicas_of(
    store: u64,
    mut client: AdminClient<Channel>,
    answer_max: Duration,
) -> Result<Option<BTreeMap<u64, RegionOnStore>>, Error> {
    let mut found = BTreeMap::new();
    loop {
        let after_region_id = found.keys().next_back().copied().unwrap_or(0);
        let page = match timeout(answer_max, client.regions(RegionsRequest { region_id: 0, after_region_id })).await {
            Ok(Ok(page)) if page.get_ref().store_id == store => page.into_inner(),
            Ok(Err(status)) if PlacementLink::is_refused(&status) => return Err(Error::unreached(status)),
            _ => return Ok(None),
        };
        found.extend(page.regions.into_iter().filter_map(|said| Some((said.region.as_ref()?.id, said))));
        if !page.more {
            return Ok(Some(found));
        }
    }
}
