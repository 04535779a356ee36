//! `nokv region merge`: a region ends in its neighbour. That the two are neighbours on the same stores is looked at
//! first, so that the refusal can say what to do.

use std::ops::ControlFlow;

use nokv_proto::metapb;
use nokv_proto::nokvpb::MergeRequest;
use nokv_proto::nokvpb::admin_client::AdminClient;
use tokio::time::Instant;

use super::args::MergeArgs;
use super::cluster_admin::{ClusterAdmin, Picture, Taken, pause};
use super::command::{drive_until_done, leader_of, refused};
use crate::cli::exit::{Answer, Failure};

pub(crate) async fn merge(args: &MergeArgs) -> Result<Answer, Failure> {
    let (admin, deadline) = (args.cluster.admin().await?, args.cluster.deadline());
    let (source, target) = (args.source, args.target);
    if source == target {
        return Err(refused("cannot merge a region into itself"));
    }
    let (first, _) = region_of_leader(&admin, source, deadline, false).await?;
    let done = drive_until_done(deadline, async |sent| {
        let (successor, targets) = region_of_leader(&admin, target, deadline, sent).await?;
        if holds(&successor, &first) {
            return Ok(ControlFlow::Break(targets));
        }
        let picture = admin.look(source).await?;
        let Some(leader) = picture.leader() else {
            return Ok(ControlFlow::Continue(Taken::NotYet(format!("region {source} has no leader"))));
        };
        if !sent {
            check(&leader.region, &successor)?;
        }
        let request = MergeRequest {
            source_region_id: source,
            source_epoch: leader.region.region_epoch,
            target_region_id: target,
            target_epoch: successor.region_epoch,
        };
        let call = |mut client: AdminClient<_>| async move { client.merge(request).await };
        Ok(ControlFlow::Continue(admin.request(leader.store, call).await))
    })
    .await?;
    Ok(args.cluster.answer(target, &done, &format!("region {source} merged into region {target}")))
}

/// A region as its leader has it, and as all stores have it.
async fn region_of_leader(
    admin: &ClusterAdmin,
    region: u64,
    deadline: Instant,
    sent: bool,
) -> Result<(metapb::Region, Picture), Failure> {
    loop {
        let picture = admin.look(region).await?;
        match leader_of(region, &picture)?.map(|leader| leader.region.clone()) {
            Ok(region) => return Ok((region, picture)),
            Err(why) => pause(deadline, &why, sent).await?,
        }
    }
}

/// Whether the range of `other` lies within the region.
fn holds(region: &metapb::Region, other: &metapb::Region) -> bool {
    let reaches = region.end_key.is_empty() || (!other.end_key.is_empty() && other.end_key <= region.end_key);
    region.start_key <= other.start_key && reaches
}

fn check(source: &metapb::Region, target: &metapb::Region) -> Result<(), Failure> {
    let adjoin =
        |left: &metapb::Region, right: &metapb::Region| !left.end_key.is_empty() && left.end_key == right.start_key;
    let (one, other) = (source.id, target.id);
    if !adjoin(source, target) && !adjoin(target, source) {
        return Err(refused(&format!("regions {one} and {other} are not adjacent")));
    }
    let stores = |region: &metapb::Region| {
        let mut stores: Vec<u64> = region.peers.iter().map(|peer| peer.store_id).collect();
        stores.sort_unstable();
        stores
    };
    if stores(source) != stores(target) {
        return Err(refused(&format!(
            "regions {one} and {other} have peers on different stores ({:?}, {:?}); add and remove peers until the \
             stores match",
            stores(source),
            stores(target)
        )));
    }
    Ok(())
}
