//! A client's stream of changes from a store. Responses are delayed, and the stream breaks or falls silent where a
//! request would be lost. Limits are small, so that streams lag and scans take many responses.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nokv_client::{FeedStream, RpcError};
use nokv_proto::nokvpb::SubscribeRequest;
use nokv_server::feed::{FeedLimits, FeedService, Responses};
use nokv_server::service::RequestScope;
use nokv_transport::StoreId;
use tokio::time::Instant;

use super::link::classify;
use super::{Slot, World};
use crate::random::Random;
use crate::workloads::connect;

/// The number of the clients with which stores resolve expired locks.
const RESOLVER: u64 = 900;

pub(super) fn subscribe(world: &Arc<World>, client: u64, store: StoreId, request: SubscribeRequest) -> FeedStream {
    let Some(node) = world.slot(store).and_then(Slot::node) else {
        return stream::iter([Err(RpcError::Unreachable(format!("store {store} is down")))]).boxed();
    };
    world.note(format_args!("client {client}: subscribe at store {store} from {}", request.from_ts));
    let mut random = world.random();
    let lag_bytes_max = if random.chance(300) { random.index(20_000) } else { FeedLimits::default().lag_bytes_max };
    let limits = FeedLimits { lag_bytes_max, response_bytes: 1 + random.index(2_000) };
    let (resolver, stopping) = (connect(world, RESOLVER, &mut random).0, tokio::sync::watch::channel(false).1);
    let service = FeedService::new(node.executor.clone(), Some(resolver), stopping).with_limits(limits);
    let (responses, work) = service.stream(request, RequestScope::unrestricted());
    node.spawn(world, work);
    let state = (world.clone(), responses, random);
    let next = move |(world, mut responses, mut random): (Arc<World>, Responses, Random)| async move {
        let asked = Instant::now();
        let response = responses.recv().await?.map_err(|status| classify(&status));
        let distance = world.distance_of(client);
        // Responses that were waiting have travelled with the one before them.
        if !distance.delay.is_zero() && !asked.elapsed().is_zero() {
            tokio::time::sleep(distance.delay).await;
        }
        let (faults, is_cut) = {
            let weather = world.weather.lock();
            (weather.client_links, weather.client_partitions.contains(&(client, store.0)))
        };
        if is_cut || distance.is_cut {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(faults.delay_min.max(Duration::from_millis(1))).await;
        let is_lost = random.chance(u64::from(faults.drop_permille) / 10);
        let response = if is_lost { Err(RpcError::Disconnected("the connection broke".to_owned())) } else { response };
        Some((response, (world, responses, random)))
    };
    stream::unfold(state, next).boxed()
}
