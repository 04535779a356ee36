//! A client's stream of changes from a store. Responses are delayed, and the stream breaks or falls silent where a
//! request would be lost. Limits are small, so that streams lag and scans take many responses.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nokv_client::{FeedStream, FollowRequests, FollowStream, RpcError};
use nokv_engine::MemoryEngine;
use nokv_proto::nokvpb::SubscribeRequest;
use nokv_server::feed::{FeedLimits, FeedService};
use nokv_server::service::RequestScope;
use nokv_transport::StoreId;
use tokio::time::Instant;
use tonic::Status;

use super::link::classify;
use super::{Node, Slot, World};
use crate::random::Random;
use crate::workloads::connect;

/// The number of the clients with which stores resolve expired locks.
const RESOLVER: u64 = 900;

/// Now and then the store answers as one of 0.3 does, and the client falls back to [`subscribe`].
pub(super) fn follow(world: &Arc<World>, client: u64, store: StoreId, requests: FollowRequests) -> FollowStream {
    let Some(node) = world.slot(store).and_then(Slot::node) else {
        return stream::iter([Err(RpcError::Unreachable(format!("store {store} is down")))]).boxed();
    };
    let mut random = world.random();
    if random.chance(150) {
        return stream::iter([Err(RpcError::Unimplemented("not supported by this node".to_owned()))]).boxed();
    }
    world.note(format_args!("client {client}: follow at store {store}"));
    let service = service(world, &node, &mut random);
    let (its_world, node) = (world.clone(), Arc::downgrade(&node));
    let responses = service.shared_stream(requests.map(Ok).boxed(), RequestScope::unrestricted(), move |work| {
        if let Some(node) = node.upgrade() {
            node.spawn(&its_world, work);
        }
    });
    carry(world, client, store, responses, random)
}

pub(super) fn subscribe(world: &Arc<World>, client: u64, store: StoreId, request: SubscribeRequest) -> FeedStream {
    let Some(node) = world.slot(store).and_then(Slot::node) else {
        return stream::iter([Err(RpcError::Unreachable(format!("store {store} is down")))]).boxed();
    };
    world.note(format_args!("client {client}: subscribe at store {store} from {}", request.from_ts));
    let mut random = world.random();
    let (mut responses, work) = service(world, &node, &mut random).stream(request, RequestScope::unrestricted());
    node.spawn(world, work);
    carry(world, client, store, stream::poll_fn(move |cx| responses.poll_recv(cx)).boxed(), random)
}

fn service(world: &Arc<World>, node: &Node, random: &mut Random) -> FeedService<MemoryEngine> {
    // Subscriptions keep up here, so that hardly any limit but 0 evicts one.
    let bytes_max = if random.chance(300) { random.index(2_000).saturating_sub(1_000) } else { usize::MAX };
    node.handle.limit_observers(bytes_max);
    let lag_bytes_max = if random.chance(300) { random.index(20_000) } else { FeedLimits::default().lag_bytes_max };
    let limits = FeedLimits { lag_bytes_max, response_bytes: 1 + random.index(2_000) };
    let (resolver, stopping) = (connect(world, RESOLVER, random).0, tokio::sync::watch::channel(false).1);
    FeedService::new(node.executor.clone(), Some(resolver), stopping).with_limits(limits)
}

type Responses<T> = BoxStream<'static, Result<T, Status>>;

fn carry<T: Send + 'static>(
    world: &Arc<World>,
    client: u64,
    store: StoreId,
    responses: Responses<T>,
    random: Random,
) -> BoxStream<'static, Result<T, RpcError>> {
    let state = (world.clone(), responses, random);
    let next = move |(world, mut responses, mut random): (Arc<World>, Responses<T>, Random)| async move {
        let asked = Instant::now();
        let response = responses.next().await?.map_err(|status| classify(&status));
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
