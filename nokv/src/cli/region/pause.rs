//! Pauses placement's scheduling of a region while `add-peer` or `remove-peer` changes its members.
//! A cluster without placement, or below cluster version 0.5, rejects the pause, and the command runs without it.

use std::time::Duration;

use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::scheduling_client::SchedulingClient;
use nokv_proto::nokvpb::{PauseRegionRequest, PauseRegionResponse};
use tokio::time::{sleep, timeout};

use super::args::ClusterArgs;
use super::cluster_admin::{ANSWER_MAX, Picture};
use crate::cli::exit::Failure;

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// The duration of each pause while the command runs. The last pause ends by itself if the command fails.
const RUNNING_MS: u64 = 5_000;
/// The time for which placement leaves a surplus peer, so that `remove-peer` can complete a move.
const SURPLUS_MS: u64 = 60_000;

/// Runs `change` while the region is paused. Returns its result, and a note on what placement will do next.
pub(super) async fn while_paused(
    cluster: &ClusterArgs,
    region_id: u64,
    change: impl Future<Output = Result<Picture, Failure>>,
) -> Result<(Picture, Option<String>), Failure> {
    let placement = cluster.placement().ok();
    let pause = async |duration_ms| {
        let call = placement.as_ref()?.link().ask(|leader| async move {
            let request = PauseRegionRequest { cluster_id: leader.cluster_id, region_id, duration_ms };
            SchedulingClient::new(leader.channel()).pause_region(request).await
        });
        timeout(ANSWER_MAX, call).await.ok()?.ok()
    };
    let first = pause(RUNNING_MS).await;
    let renew = async {
        loop {
            sleep(RENEW_EVERY).await;
            pause(RUNNING_MS).await;
        }
    };
    let picture = tokio::select! {
        changed = change => changed?,
        never = renew => never,
    };
    let (Some(first), Some(now)) = (first, picture.best()) else { return Ok((picture, None)) };
    let has_surplus = voters(&now.region) < now.region.peers.len() || voters(&now.region) > first.replicas as usize;
    let last = pause(if has_surplus { SURPLUS_MS } else { 0 }).await;
    let note = next_action(&now.region, last.unwrap_or(first));
    Ok((picture, Some(note)))
}

fn voters(region: &Region) -> usize {
    region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).count()
}

fn next_action(region: &Region, pause: PauseRegionResponse) -> String {
    let (id, voters, replicas, seconds) =
        (region.id, voters(region), pause.replicas as usize, pause.duration_ms / 1_000);
    let differs = format!("region {id} has {voters} voters, and the setting replicas is {replicas}");
    if voters > replicas {
        format!("{differs}: placement will remove a voter in {seconds} s, unless `nokv region remove-peer` has")
    } else if voters < replicas {
        format!("{differs}: placement will add a voter as soon as a store can take it")
    } else if voters < region.peers.len() {
        format!("placement keeps no learners: it will remove the learner of region {id} in {seconds} s")
    } else {
        format!("placement may move the replicas of region {id} again, to balance or isolate them")
    }
}
