//! `nokv recover status` and `nokv recover placement`.
//!
//! The other surviving members of placement keep their replicas. They are a minority of the old members, and the fence
//! keeps the lost ones away from them, so they elect nobody; the new leader replaces their replicas.

use nokv_client::Timestamp;
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::{Fence, StoreInspection};
use nokv_raftstore::RegionExt as _;
use nokv_server::fence::next_fence;
use serde_json::json;

use super::command::{FutureTimestamps, PlacementArgs};
use super::survey::{Survey, add_stores, is_lost, stores_text};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;
use crate::node::recover_placement::PlacementRecovery;

/// How far a timestamp in the data may be ahead of placement's bound and of all clocks, in milliseconds.
const AHEAD_MAX_MS: u64 = 3_600_000;

/// Term and index of the last entry; `None` without a replica of placement.
fn log_end(store: &StoreInspection) -> Option<(u64, u64)> {
    store.placement.as_ref().map(|log| (log.last_term, log.last_index))
}

fn most_advanced(stores: &[StoreInspection]) -> Option<&StoreInspection> {
    stores.iter().rev().filter(|store| store.placement.is_some()).max_by_key(|store| log_end(store))
}

/// True if `stores` are a majority of placement's newest membership, in both halves of a joint change.
fn have_majority(stores: &[StoreInspection]) -> bool {
    let regions = stores.iter().filter_map(|store| store.placement.as_ref()?.region.as_ref());
    let is_majority = |region: &Region, also: PeerRole| {
        let voters = region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter || peer.role() == also);
        let living = voters.clone().filter(|peer| stores.iter().any(|store| store.store_id == peer.store_id));
        living.count() * 2 > voters.count()
    };
    regions.max_by_key(|region| region.epoch().conf_ver).is_some_and(|region| {
        is_majority(region, PeerRole::IncomingVoter) && is_majority(region, PeerRole::DemotingVoter)
    })
}

pub(super) async fn status(args: &ClusterArgs) -> Result<Answer, Failure> {
    let link = args.find.link(args.stores.scope.into())?;
    let survey = Survey::take(link.addresses(), &[], 0, link.tls().as_ref()).await?;
    let unreachable: String =
        survey.unreachable.iter().map(|(at, why)| format!("{at} is unreachable: {why}\n")).collect();
    let stores: Vec<StoreInspection> = survey.running.values().map(|it| it.inspection.clone()).collect();
    if stores.is_empty() {
        return Err(Failure::error(unreachable.trim_end()));
    }
    let mut table = Table::new(&["STORE", "ADDRESS", "RECOVERY", "PLACEMENT LOG"]);
    let mut values = Vec::new();
    for (id, store) in &survey.running {
        let (number, end) = (store.inspection.fence.as_ref().map_or(0, |it| it.number), log_end(&store.inspection));
        let log = end.map_or("none".to_owned(), |(term, index)| format!("term {term}, index {index}"));
        table.row([id.to_string(), store.address.clone(), number.to_string(), log]);
        let (term, index) = end.unzip();
        values.push(json!({
            "store_id": id, "address": store.address, "recovery_number": number, "last_term": term, "last_index": index,
        }));
    }
    let (best, has_majority) = (most_advanced(&stores).map(|it| it.store_id), have_majority(&stores));
    let verdict = match best {
        _ if has_majority => "These stores are a majority of placement.\n\
                              If regions have lost their majority, run `nokv recover plan --lost STORE,...`."
            .to_owned(),
        Some(best) => format!(
            "These stores are not a majority of placement. Store {best} has the most advanced log.\n\
             If no other node is left, stop store {best} and run `nokv recover placement` on its machine."
        ),
        None => "None of these stores has a replica of placement.\n\
                 Name the other surviving nodes with --addr. If there are none, restore a backup."
            .to_owned(),
    };
    let value = json!({
        "stores": values, "unreachable": survey.unreachable, "has_majority": has_majority,
        "most_advanced_store_id": best,
    });
    let answer = said(args.output.json, format!("{}{unreachable}{verdict}", table.render()), &value);
    Ok(if best.is_some() { answer } else { answer.with_exit(Exit::Error) })
}

/// Checks that no store has a more advanced log than `me`.
fn check_log(me: &StoreInspection, survivors: &[StoreInspection]) -> Result<(), Failure> {
    match most_advanced(survivors) {
        Some(best) if log_end(best) <= log_end(me) => Ok(()),
        Some(best) => {
            let (best, me) = (best.store_id, me.store_id);
            let failure = Failure::refused(format!("store {best} has a more advanced placement log than store {me}"));
            Err(failure.with_advice(format!("start this node, stop store {best}, and run the command there")))
        }
        None => Err(Failure::refused("no surviving store has a replica of placement").with_advice("restore a backup")),
    }
}

/// Checks that none of `fences` names a survivor as lost. That cannot be undone, even if the store has not learned it.
fn check_fences(fences: &[Fence], survivors: &[StoreInspection]) -> Result<(), Failure> {
    for id in survivors.iter().map(|store| store.store_id) {
        if let Some(fence) = fences.iter().find(|fence| is_lost(fence, id)) {
            let failure = Failure::refused(format!("store {id} was declared lost in recovery {}", fence.number));
            return Err(failure.with_advice("stop its node and recover from the other stores, or restore a backup"));
        }
    }
    Ok(())
}

/// Any writer can commit or roll back at a timestamp of its choice, and placement's timestamps never go back.
fn check_timestamps(survivors: &mut [StoreInspection], bound_ms: u64, action: FutureTimestamps) -> Result<(), Failure> {
    let clocks = survivors.iter().filter_map(|store| store.watermarks.as_ref()).map(|marks| marks.clock_ms);
    let limit_ms = clocks.fold(bound_ms, u64::max).saturating_add(AHEAD_MAX_MS);
    for store in survivors {
        let marks = store.watermarks.as_mut().filter(|marks| Timestamp(marks.timestamp).physical_ms() > limit_ms);
        match (marks, action) {
            (None, _) | (_, FutureTimestamps::Accept) => {}
            (Some(marks), FutureTimestamps::Ignore) => marks.timestamp = 0,
            (Some(marks), FutureTimestamps::Refuse) => {
                let (id, timestamp, date) = (store.store_id, marks.timestamp, date_of(marks.timestamp));
                let text = format!("store {id} has timestamp {timestamp} ({date}), more than an hour in the future");
                return Err(Failure::refused(text).with_advice(
                    "check the clocks; pass --future-timestamps ignore if a client made it up, or --future-timestamps \
                     accept to move the cluster's time there permanently",
                ));
            }
        }
    }
    Ok(())
}

pub(super) async fn run(args: &PlacementArgs) -> Result<Answer, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::error(format!("{}: {error}", args.workdir.display()));
    let tls = args.tls.load().map_err(Failure::usage)?;
    let directory = PlacementRecovery::open(&args.workdir).map_err(|error| failed(&error))?;
    let me = directory.disk.inspect(false).map_err(|error| failed(&error))?;
    let (id, cluster_id) = (me.store_id, me.fence.as_ref().map_or(0, |fence| fence.cluster_id));
    let mut stores = directory.stores().map_err(|error| failed(&error))?;
    let addresses = stores.iter().map(|store| store.address.clone()).chain(args.addr.iter().cloned()).collect();
    let survey = Survey::take(addresses, &args.reassigned, cluster_id, tls.as_ref()).await?;
    if let Some(copy) = survey.running.get(&id) {
        return Err(Failure::refused(format!("store {id} is running at {}; this directory is a copy", copy.address)));
    }
    let others = survey.running.values().map(|store| store.inspection.clone());
    let survivors: Vec<StoreInspection> = others.chain([me.clone()]).collect();
    let mut fences: Vec<Fence> = survivors.iter().filter_map(|it| it.fence.clone()).collect();
    fences.extend(directory.recorded_fences().map_err(|error| failed(&error))?);
    check_fences(&fences, &survivors)?;
    let last = fences.iter().max_by_key(|fence| fence.number).cloned().unwrap_or_default();
    let fenced = || fences.iter().flat_map(|fence| &fence.lost).map(|it| it.store_id);
    let lost: Vec<u64> = args.lost.iter().copied().chain(fenced()).collect();
    if lost.contains(&id) {
        return Err(Failure::refused(format!("this directory belongs to store {id}, which is named as lost")));
    }
    let members = survivors.iter().flat_map(|it| it.member_store_ids.clone()).filter(|id| !directory.is_removed(*id));
    add_stores(&mut stores, members.chain(fenced()));
    stores.retain(|store| store.store_id != id);
    let lost = survey.account_for(&stores, &lost, &last)?;
    if have_majority(&survivors) && !directory.fence.is_rewriting_placement() {
        let failure = Failure::refused("placement has a majority on the surviving stores, and needs no recovery");
        return Err(failure.with_advice("start this node, and run `nokv recover plan`"));
    }
    check_log(&me, &survivors)?;

    let fence = next_fence(&last, &lost, survivors.iter().map(|it| it.store_id).collect());
    survey.install(&fence).await?;
    // Behind the fence, the others read no more raft messages from the lost stores.
    let mut survivors = survey.watermarks().await?;
    survivors.push(directory.disk.inspect(true).map_err(|error| failed(&error))?);
    check_log(&me, &survivors)?;
    check_timestamps(&mut survivors, directory.timestamp_bound_ms(), args.future_timestamps)?;
    let state = directory.rewrite(&fence, &survivors).map_err(|error| failed(&error))?;

    let (number, lost) = (state.recovery_number(), fence.lost.iter().map(|it| it.store_id).collect::<Vec<_>>());
    let value = json!({
        "recovery_number": number, "store_id": id, "lost_store_ids": lost, "next_id": state.next_id(),
        "timestamp_bound_ms": state.timestamp_bound_ms(), "safe_point": state.safe_point(),
        "unreachable": survey.unreachable,
    });
    let text = format!(
        "{}recovery {number}: store {id} is the only member of placement; lost: {}\n\
         timestamps continue after {}, ids at {}\n\
         Start this node, then run `nokv recover plan`.",
        survey.explain_losses(&fence, &last),
        stores_text(lost),
        date_of(Timestamp::compose(state.timestamp_bound_ms(), 0).0),
        state.next_id(),
    );
    Ok(said(args.output.json, text, &value))
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::{Peer, RegionEpoch};
    use nokv_proto::nokvpb::{FencedStore, PlacementLog, StoreWatermarks};

    use super::*;

    fn store(store_id: u64, (last_term, last_index): (u64, u64), conf_ver: u64, roles: &[PeerRole]) -> StoreInspection {
        let peer = |(store_id, role): (u64, &PeerRole)| Peer { store_id, role: (*role).into(), ..Peer::default() };
        let (region_epoch, peers) = (Some(RegionEpoch { conf_ver, version: 1 }), (1..).zip(roles).map(peer).collect());
        let region = Some(Region { region_epoch, peers, ..Region::default() });
        let placement = Some(PlacementLog { region, term: 9, last_term, last_index });
        StoreInspection { store_id, placement, ..StoreInspection::default() }
    }

    #[test]
    fn the_higher_term_wins_and_then_the_higher_index() {
        let stores = [(1, (5, 90)), (2, (6, 10)), (3, (6, 11)), (4, (6, 11))].map(|(id, end)| store(id, end, 1, &[]));
        assert_eq!(stores.each_ref().map(|me| check_log(me, &stores).is_ok()), [false, false, true, true]);
        assert!(check_log(&StoreInspection::default(), &stores).is_err());
        assert!(check_log(&StoreInspection::default(), &[StoreInspection::default()]).is_err());
    }

    #[test]
    fn a_majority_is_counted_in_the_newest_membership_and_in_both_halves_of_a_joint_one() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let has = |roles: &[PeerRole]| have_majority(&[store(1, (1, 1), 4, &[Voter]), store(2, (1, 1), 5, roles)]);
        assert!(has(&[Voter, Voter, Voter]));
        assert!(!has(&[Voter, Learner, Voter]));
        assert!(!has(&[Voter, IncomingVoter, Voter, DemotingVoter]));
        assert!(!has(&[Voter, DemotingVoter, Voter, IncomingVoter]));
    }

    #[test]
    fn a_timestamp_far_above_the_bound_and_all_clocks_needs_a_decision() {
        let check = |ahead_ms, bound_ms, action| {
            let mut stores = [(ahead_ms, 0), (7, 1_000)].map(|(ms, clock_ms)| {
                let marks = StoreWatermarks { timestamp: Timestamp::compose(ms, 0).0, clock_ms, ..Default::default() };
                StoreInspection { watermarks: Some(marks), ..StoreInspection::default() }
            });
            check_timestamps(&mut stores, bound_ms, action).ok()?;
            Some(stores.map(|store| Timestamp(store.watermarks.unwrap().timestamp).physical_ms()))
        };
        let far = AHEAD_MAX_MS + 1_001;
        assert_eq!(check(far - 1, 0, FutureTimestamps::Refuse), Some([far - 1, 7]));
        assert_eq!(check(far, 1_001, FutureTimestamps::Refuse), Some([far, 7]));
        assert_eq!(check(far, 0, FutureTimestamps::Refuse), None);
        assert_eq!(check(far, 0, FutureTimestamps::Ignore), Some([0, 7]));
        assert_eq!(check(far, 0, FutureTimestamps::Accept), Some([far, 7]));
    }

    #[test]
    fn a_survivor_that_any_fence_names_as_lost_is_refused() {
        let lost = |store_id| vec![FencedStore { store_id, ..FencedStore::default() }];
        let fences = [2, 3].map(|store| Fence { number: 1, lost: lost(store), ..Fence::default() });
        let is_accepted = |id| check_fences(&fences, &[store(1, (1, 1), 1, &[]), store(id, (1, 1), 1, &[])]).is_ok();
        assert_eq!([2, 3, 4].map(is_accepted), [false, false, true]);
    }
}
