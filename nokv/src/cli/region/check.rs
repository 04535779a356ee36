//! `nokv region check` compares the replicas of regions, and `nokv region replace-peer` rebuilds one.
//! The region's leader runs the check; the command finds the leader and prints the result.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use nokv_client::PlacementLink;
use nokv_proto::errors;
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::check_region_response::Verdict;
use nokv_proto::nokvpb::replica_digest::State;
use nokv_proto::nokvpb::{CheckRegionResponse, ReplicaDigest};
use nokv_proto::version::Feature;
use nokv_server::doctor::words::counted;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Code;

use super::args::{AddPeerArgs, ClusterArgs, RemovePeerArgs};
use super::cluster_admin::{ClusterAdmin, pause};
use super::command::{leader_of, no_peer, peer_on, refused};
use super::members::{add_peer, remove_peer};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::find_args::not_served;

#[derive(Clone, Debug, Args)]
pub(crate) struct CheckRegionArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..), required_unless_present = "all")]
    region: Option<u64>,
    /// Check all regions, one after the other
    #[arg(long, conflicts_with = "region")]
    all: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ReplacePeerArgs {
    /// Region id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    region: u64,
    /// Store whose replica is discarded
    store: u64,
    /// Time for the new peer to catch up, in seconds
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    catch_up: u32,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The response of a region's leader, or why there is none.
type Checked = Result<CheckRegionResponse, String>;

pub(crate) async fn check(args: &CheckRegionArgs) -> Result<Answer, Failure> {
    let admin = args.cluster.admin().await?;
    let results = match args.region {
        Some(region) => vec![(region, Ok(check_one(&admin, region, &args.cluster).await?.map_err(Failure::error)?))],
        None => check_all(&admin, &args.cluster).await?,
    };
    let passed = results.iter().filter(|(_, checked)| result_name(checked) == "consistent").count();
    let answer = if args.cluster.output.json {
        Answer::json(&json!({ "regions": results.iter().map(region_json).collect::<Vec<_>>() }))
    } else {
        let text: String = results.iter().map(region_text).collect();
        Answer::ok(format!("{text}{passed} of {} passed the check\n", counted(results.len() as u64, "region")))
    };
    Ok(if passed == results.len() { answer } else { answer.with_exit(Exit::Error) })
}

/// Lists the regions again until no new one is found, since they may be split or merged meanwhile.
async fn check_all(admin: &ClusterAdmin, cluster: &ClusterArgs) -> Result<Vec<(u64, Checked)>, Failure> {
    let (mut results, mut seen) = (Vec::<(u64, Checked)>::new(), BTreeSet::new());
    loop {
        let listed = region_ids(admin).await?;
        results.retain(|(region, checked)| checked.is_ok() || listed.contains(region));
        let new: Vec<u64> = listed.into_iter().filter(|region| seen.insert(*region)).collect();
        if new.is_empty() {
            return Ok(results);
        }
        for region in new {
            let checked = check_one(admin, region, cluster).await?;
            results.push((region, checked.map_err(|why| errors::plain(&why).into_owned())));
        }
    }
}

async fn region_ids(admin: &ClusterAdmin) -> Result<BTreeSet<u64>, Failure> {
    let mut regions = admin.all_regions().await?;
    // An empty end key is the end of the key space.
    regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    let mut covered = Some(&[][..]);
    for region in &regions {
        covered = covered.and_then(|end| match &region.end_key[..] {
            _ if region.start_key[..] > *end => Some(end),
            [] => None,
            next => Some(next.max(end)),
        });
    }
    if covered.is_some() {
        return Err(Failure::error("cannot list all regions: stores are unreachable; see `nokv cluster status`"));
    }
    Ok(regions.iter().map(|region| region.id).collect())
}

/// Retries through leader changes. An error means that no other region can be checked either.
async fn check_one(admin: &ClusterAdmin, region: u64, cluster: &ClusterArgs) -> Result<Checked, Failure> {
    let mut deadline = None;
    loop {
        let picture = admin.look(region).await?;
        let why = match leader_of(region, &picture) {
            Ok(Ok(leader)) => match admin.check_region(leader.store, region).await {
                Ok(response) => return Ok(Ok(response)),
                Err(status) if PlacementLink::is_refused(&status) => return Err(not_served(&status)),
                Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) => {
                    return Err(refused(Feature::Digest.refusal()));
                }
                Err(status) => format!("store {}: {}", leader.store, status.message()),
            },
            Ok(Err(why)) => why,
            Err(not_found) => return Ok(Err(not_found.text)),
        };
        if let Err(timed_out) = pause(*deadline.get_or_insert_with(|| cluster.deadline()), &why, false).await {
            return Ok(Err(timed_out.text));
        }
    }
}

fn result_name(checked: &Checked) -> &'static str {
    let Ok(response) = checked else { return "not_checked" };
    match response.verdict() {
        Verdict::Mismatch => "mismatch",
        Verdict::NoMajority => "no_majority",
        _ if response.replicas.iter().any(|replica| replica.missing_values > 0) => "missing_values",
        Verdict::Incomplete => "incomplete",
        Verdict::Consistent => "consistent",
    }
}

fn region_text((region, checked): &(u64, Checked)) -> String {
    let response = match checked {
        Ok(response) => response,
        Err(why) => return format!("region {region}: not checked: {why}\n"),
    };
    let name = result_name(checked);
    let mut text = format!("region {region}: {} at index {}\n", name.replace('_', " "), response.index);
    for replica in response.replicas.iter().filter(|_| name != "consistent") {
        let ReplicaDigest { store_id, digest, records, bytes, missing_values, error, .. } = replica;
        let mut line = match replica.state() {
            State::Done => format!("digest {digest:016x}, {records} records, {bytes} bytes"),
            State::Unreadable => format!("unreadable: {error}"),
            State::Unknown | State::Hashing => "no response".to_owned(),
        };
        if *missing_values > 0 {
            line.push_str(&format!(", {missing_values} commit records without a value"));
        }
        if replica.state() == State::Unreadable {
            // A new replica would leave the damaged file on the disk.
            let has_copies = response.verdict() == Verdict::Mismatch;
            line.push_str(if has_copies { "; replace this node" } else { "; keep this node's directory" });
            line.push_str(" (see \"Damaged files\" in docs/operations.md)");
        } else if response.minority_peer_ids.contains(&replica.peer_id) {
            line.push_str(&format!("; differs from the majority: run `nokv region replace-peer {region} {store_id}`"));
        }
        text.push_str(&format!("  store {store_id}: {line}\n"));
    }
    if name == "missing_values" {
        text.push_str(
            "  write or delete the keys that these stores log with \"a commit record has no value\" (see \"Missing \
             values\" in docs/operations.md)\n",
        );
    }
    text
}

fn region_json((region, checked): &(u64, Checked)) -> Value {
    let result = result_name(checked);
    let response = match checked {
        Ok(response) => response,
        Err(why) => return json!({ "region_id": region, "result": result, "error": why }),
    };
    let replica = |it: &ReplicaDigest| {
        json!({
            "store_id": it.store_id,
            "peer_id": it.peer_id,
            "digest": (it.state() == State::Done).then(|| format!("{:016x}", it.digest)),
            "records": it.records,
            "bytes": it.bytes,
            "missing_values": it.missing_values,
            "minority": response.minority_peer_ids.contains(&it.peer_id),
            "error": (!it.error.is_empty()).then_some(&it.error),
        })
    };
    let replicas: Vec<_> = response.replicas.iter().map(replica).collect();
    json!({ "region_id": region, "result": result, "index": response.index, "replicas": replicas })
}

pub(crate) async fn replace_peer(args: &ReplacePeerArgs) -> Result<Answer, Failure> {
    let (admin, deadline) = (args.cluster.admin().await?, args.cluster.deadline());
    let (region, store, cluster) = (args.region, args.store, args.cluster.clone());
    let before = loop {
        match leader_of(region, &admin.look(region).await?)? {
            Ok(leader) => break leader.region.clone(),
            Err(why) => pause(deadline, &why, false).await?,
        }
    };
    let old = *peer_on(&before, store).ok_or_else(|| no_peer(&before, store))?;
    let has_placement = async { cluster.placement()?.view(0).await }.await.is_ok();
    remove_peer(&RemovePeerArgs { region, store, force: false, cluster: cluster.clone() }).await?;
    let (learner, catch_up) = (old.role() == PeerRole::Learner, u64::from(args.catch_up));
    if !has_placement {
        let added = add_peer(&AddPeerArgs { region, store, learner, peer_id: None, catch_up, cluster }).await;
        let advice = format!("the old peer was removed; run `nokv region add-peer {region} {store}`");
        return added.map_err(|failure| Failure { advice: Some(advice), exit: Exit::Undetermined, ..failure });
    }
    // Placement adds the missing voter by itself, and would remove a second learner.
    let voters = |region: &Region| region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter).count();
    let deadline = Instant::now() + Duration::from_secs(catch_up);
    loop {
        let picture = admin.look(region).await?;
        let is_whole = |now: &Region| voters(now) >= voters(&before) && now.peers.iter().all(|it| it.id != old.id);
        if picture.leader_up_to_date().is_some_and(|leader| is_whole(&leader.region)) {
            let done = if learner { "removed; placement does not replace a learner" } else { "replaced" };
            let said = format!("peer {} of region {region} on store {store} was {done}", old.id);
            return Ok(cluster.answer(region, &picture, &said));
        }
        if let Err(failure) = pause(deadline, "placement has not added a new peer yet", true).await {
            let advice = "the old peer was removed; see `nokv cluster status` for the progress of the new one";
            return Err(Failure { advice: Some(advice.to_owned()), ..failure });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_a_damaged_file_is_to_be_replaced_and_not_only_its_replica() {
        let text = |state: State, verdict| {
            let replica = ReplicaDigest { store_id: 3, peer_id: 7, state: state.into(), ..ReplicaDigest::default() };
            let mut response = CheckRegionResponse { replicas: vec![replica], ..CheckRegionResponse::default() };
            response.minority_peer_ids.push(7);
            response.set_verdict(verdict);
            region_text(&(1, Ok(response)))
        };
        let [differs, damaged] = [State::Done, State::Unreadable].map(|state| text(state, Verdict::Mismatch));
        assert!(text(State::Unreadable, Verdict::NoMajority).contains("keep this node's directory"));
        assert!(differs.contains("replace-peer 1 3"), "{differs}");
        assert!(damaged.contains("replace this node") && !damaged.contains("replace-peer"), "{damaged}");
    }
}
