//! A cluster as a replicator sees it: its client, and calls to placement on links that are as bad as the client's.
//! Batches and pages are so small that a few keys take several steps.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::{Client, Error};
use nokv_proto::nokvpb::{
    ApplyMetadataRequest, ApplyMetadataResponse, ReadMetadataRequest, ReadMetadataResponse, ReplicationResponse,
};
use nokv_replication::{Call, Control, Options, Site};
use nokv_server::placement::Placement;
use tokio::time::sleep;

use super::{Side, Sites};
use crate::world::PlacementWay;

struct SimControl(Option<Arc<PlacementWay>>);

impl Control for SimControl {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<ReplicationResponse, Error>> {
        let asked = async move {
            let serve = |placement: Placement<_>| async move {
                match call {
                    Call::Get => placement.get_replication().await,
                    Call::Change(request) => placement.change_replication(request).await,
                    Call::Advance(request) => placement.advance_replication(request).await,
                }
            };
            self.0.as_ref()?.ask(serve).await
        };
        answered(asked)
    }

    fn read_metadata(
        &self,
        _: &Client,
        request: ReadMetadataRequest,
    ) -> BoxFuture<'_, Result<ReadMetadataResponse, Error>> {
        let serve = move |placement: Placement<_>| async move { placement.read_metadata(request).await };
        answered(async move { self.0.as_ref()?.ask(serve).await })
    }

    fn apply_metadata(
        &self,
        _: &Client,
        request: ApplyMetadataRequest,
    ) -> BoxFuture<'_, Result<ApplyMetadataResponse, Error>> {
        let serve = |placement: Placement<_>| async move { placement.apply_metadata(request, None).await };
        answered(async move { self.0.as_ref()?.ask(serve).await })
    }
}

fn answered<'a, T>(asked: impl Future<Output = Option<T>> + Send + 'a) -> BoxFuture<'a, Result<T, Error>> {
    let last = "no response".to_owned();
    let unavailable = Error::Unavailable { operation: "request to placement", waited: Duration::ZERO, last };
    Box::pin(async move { asked.await.ok_or(unavailable) })
}

/// The cluster at `side`, for a program that runs `at` either site and has these `clients` of both.
pub(super) fn site(sites: &Sites, side: Side, at: Side, clients: &[Client; 2]) -> Site {
    let (world, mut random) = (sites.world(side), sites.world(side).random());
    let control = SimControl(PlacementWay::new(world, sites.number(side, at)));
    let (in_flight, batch_bytes) = (random.index(6) + 1, random.index(1_000) + 1);
    // With a change or two for each round trip of a long link, a replicator would fall behind the writers for ever.
    let needed = if batch_bytes < 300 { world.distance.lock().delay.as_millis() as usize / 10 + 1 } else { 1 };
    let options = Options {
        in_flight: in_flight.max(needed),
        batch_bytes,
        step_keys: u32::try_from(random.between(2, 60)).unwrap_or(2),
        ..Options::default()
    };
    Site::new(side.name(), side.of(clients).clone(), Arc::new(control)).with_options(options)
}

/// Asks a cluster for its id from its first moment: placement has a leader before it has chosen one.
pub(super) async fn check_first_response(sites: &Sites, side: Side) -> Result<(), String> {
    let control = SimControl(PlacementWay::new(sites.world(side), sites.number(side, side)));
    for _ in 0..60_000 {
        match control.call(Call::Get).await {
            Ok(response) if response.cluster_id == 0 => return Err("a cluster reports its id: it reports 0".to_owned()),
            Ok(_) => return Ok(()),
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    }
    Err("a cluster reports its id: no response within a minute".to_owned())
}
