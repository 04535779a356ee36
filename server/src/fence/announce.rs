//! The task that exchanges fences: with the addresses of lost stores, for ever, so that they stop when they return; and
//! with any node that has shown another number, so that the older side learns the newer fence.

use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_engine::Engine;
use nokv_proto::nokvpb::Fence;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::admin::{PartEnded, StoreHandshake};

/// Shorter than an election timeout.
const EVERY: Duration = Duration::from_millis(500);
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Runs for ever. It calls nobody in a cluster that was never recovered.
pub async fn announce_fence<E: Engine>(handshake: StoreHandshake<E>, link: PlacementLink) {
    loop {
        let fence = own_fence(&handshake);
        link.require_recovery_number(fence.number);
        let mut addresses = handshake.fence().take_addresses();
        if link.recovery_number() > fence.number {
            addresses.extend(link.addresses());
        }
        addresses.remove(&handshake.address());
        let exchanges = addresses.iter().map(|address| async {
            let theirs = exchange(address, fence.clone(), &link).await?;
            // After a failed write the fence is learned at the next exchange.
            learn(&handshake, theirs).await.ok()
        });
        join_all(exchanges).await;
        sleep(EVERY).await;
    }
}

async fn exchange(address: &str, fence: Fence, link: &PlacementLink) -> Option<Fence> {
    let mut client = RecoveryFenceClient::new(link.dial(address).ok()?);
    Some(timeout(ANSWER_MAX, client.exchange_fence(fence)).await.ok()?.ok()?.into_inner())
}

/// The store's fence, with its cluster id even if there was no recovery.
pub(super) fn own_fence<E: Engine>(handshake: &StoreHandshake<E>) -> Fence {
    Fence { cluster_id: handshake.ident().cluster, ..handshake.fence().get() }
}

/// Stores `fence` if it is newer, and stops the node if that excludes it.
pub(super) async fn learn<E: Engine>(handshake: &StoreHandshake<E>, fence: Fence) -> Result<(), Status> {
    if fence.number <= handshake.fence().number() {
        return Ok(());
    }
    let handshake = handshake.clone();
    let learning = crate::blocking::run(move || {
        let learned = handshake.fence().learn(&handshake.ident(), &fence);
        if let Some(why) = handshake.fence().refusal() {
            handshake.end_part(PartEnded::Mistaken(why));
        }
        learned.map_err(|error| Status::internal(error.to_string()))
    });
    learning.await.map_err(|error| Status::internal(error.to_string()))?
}
