//! `nokv recover status` and `nokv recover placement`.
//! Neither needs a placement leader; the second works in the directory of a stopped node.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_client::{PlacementLink, Timestamp};
use nokv_proto::nokvpb::{FencedStore, StoreInspection};
use nokv_proto::values;
use nokv_server::maintenance::placement::{Fenced, Stopped, have_majority, log_end, most_advanced};
use nokv_server::maintenance::{Survey, stores_text};
use serde_json::json;

use super::command::{FutureTimestamps, PlacementArgs};
use super::coordinator::coordinator;
use super::next_command::{cluster_flags, list_flag, printed};
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::Preview;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;
use crate::node::recover_placement::PlacementRecovery;

/// How far a timestamp in the data may be ahead of placement's bound and of all clocks, in milliseconds.
const AHEAD_MAX_MS: u64 = 3_600_000;

pub(super) async fn status(args: &ClusterArgs) -> Result<Answer, Failure> {
    let survey = Survey::discover(&args.coordinator()?).await?;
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
    let (best, has_majority, missing) = (most_advanced(&stores), have_majority(&stores), survey.missing());
    let missing_ids = Vec::from_iter(missing.iter().map(|store| store.store_id));
    let verdict = match best {
        _ if has_majority => "These stores are a majority of placement.".to_owned(),
        Some(StoreInspection { store_id, .. }) => {
            format!("These stores are not a majority of placement. Store {store_id} has the most advanced log.")
        }
        None => "None of these stores has a replica of placement.".to_owned(),
    };
    let advice = match best {
        _ if has_majority => advice_on_regions(args, &survey, &missing_ids),
        Some(best) => advice_on_placement(args, &survey, best, &missing_ids),
        None => "Name the other surviving nodes with --addr. If there are none, restore a backup.".to_owned(),
    };
    let value = json!({
        "stores": values, "unreachable": survey.unreachable, "has_majority": has_majority,
        "most_advanced_store_id": best.map(|store| store.store_id), "missing_store_ids": missing_ids,
    });
    let missing: String = missing.iter().map(missing_line).collect();
    let answer = said(args.output.json, format!("{}{unreachable}{verdict}\n{missing}{advice}", table.render()), &value);
    Ok(if best.is_some() { answer } else { answer.with_exit(Exit::Error) })
}

fn missing_line(FencedStore { store_id, address, .. }: &FencedStore) -> String {
    let place = if address.is_empty() { ", whose address is unknown".to_owned() } else { format!(" at {address}") };
    format!("not responding: store {store_id}{place}\n")
}

fn advice_on_regions(args: &ClusterArgs, survey: &Survey, missing: &[u64]) -> String {
    let plan = printed("recover plan", [list_flag("--lost", missing), cluster_flags(args)].concat());
    match survey.fences().map(|fence| fence.number).max().unwrap_or(0) {
        _ if !missing.is_empty() => format!("If those stores are permanently lost, run {plan}."),
        0 => "All known stores respond.".to_owned(),
        number => format!("If recovery {number} is not complete, run {plan}."),
    }
}

fn advice_on_placement(args: &ClusterArgs, survey: &Survey, best: &StoreInspection, missing: &[u64]) -> String {
    let id = best.store_id;
    // A node of release 0.4 does not report its directory.
    let workdir = if best.workdir.is_empty() { "DIR" } else { best.workdir.as_str() };
    // The flag is required, even if an interrupted run has declared all stores lost.
    let declared = survey.fences().flat_map(|fence| &fence.lost).map(|store| store.store_id);
    let lost = if missing.is_empty() { Vec::from_iter(BTreeSet::from_iter(declared)) } else { missing.to_vec() };
    let others = survey.running.values().filter(|store| store.inspection.store_id != id);
    let words = [
        list_flag("--workdir", [workdir]),
        list_flag("--lost", lost),
        vec!["--lost-are-off".to_owned()],
        list_flag("--addr", others.map(|store| &store.address)),
        args.find.tls.flags(),
    ];
    format!(
        "If no other node is left, power off the lost machines, stop store {id}, and run this on its machine:\n{}",
        printed("recover placement", words.concat())
    )
}

/// The nodes to ask beside those that the directory has recorded, and those of them that must respond.
/// `NOKV_ADDR` may also list the lost nodes.
fn named_nodes(args: &PlacementArgs, own: Option<&String>) -> Result<(PlacementLink, BTreeSet<String>), Failure> {
    let variable = std::env::var("NOKV_ADDR").ok().filter(|_| args.addr.is_empty()).unwrap_or_default();
    let listed = values::list(&variable).filter(|address| !address.is_empty()).map(str::to_owned);
    let link = PlacementLink::new(args.addr.iter().cloned().chain(listed));
    let mut required = PlacementLink::new(args.addr.clone()).addresses();
    required.retain(|address| Some(address) != own);
    Ok((link.with_tls(args.tls.load().map_err(Failure::usage)?), required))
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

/// The fence would exclude a survivor that does not respond for good. It may have the former address of a lost store.
fn check_addresses(planned: Fenced, of_others: &BTreeSet<String>) -> Result<Fenced, Failure> {
    match planned.survey.unreachable.iter().find(|(address, _)| of_others.contains(*address)) {
        Some((address, why)) => Err(Failure::refused(format!("no surviving store responds at {address} ({why})"))
            .with_advice("start that node or correct --addr; omit the addresses of this node and of lost nodes")),
        None => Ok(planned),
    }
}

pub(super) async fn run(args: &PlacementArgs) -> Result<Answer, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::error(format!("{}: {error}", args.workdir.display()));
    let directory = PlacementRecovery::open(&args.workdir).map_err(|error| failed(&error))?;
    let stopped = Stopped {
        me: directory.disk.inspect(false).map_err(|error| failed(&error))?,
        stores: directory.stores().map_err(|error| failed(&error))?,
        is_removed: &|store| directory.is_removed(store),
        fences: directory.recorded_fences().map_err(|error| failed(&error))?,
        is_rewriting: directory.fence.is_rewriting_placement(),
    };
    let id = stopped.me.store_id;
    let own_address = stopped.stores.iter().find(|store| store.store_id == id).map(|store| &store.address);
    let (link, of_others) = named_nodes(args, own_address)?;
    let coordinator = coordinator(link, Duration::ZERO);
    let plan = async || {
        check_addresses(coordinator.plan_fence(stopped.clone(), &args.lost, &args.reassigned).await?, &of_others)
    };
    let (mut planned, me) = (plan().await?, directory.disk.inspect(true).map_err(|error| failed(&error))?);
    let with_me = |mut survivors: Vec<StoreInspection>| {
        survivors.push(me.clone());
        check_timestamps(&mut survivors, directory.timestamp_bound_ms(), args.future_timestamps).map(|()| survivors)
    };
    with_me(planned.survivors.clone())?;
    if args.consent.shows_preview() {
        let lost = stores_text(planned.fence.lost.iter().map(|it| it.store_id));
        let kept = stores_text(BTreeSet::from_iter(planned.fence.surviving_store_ids.clone()));
        let preview =
            Preview::new(format!("give up {lost}, keep {kept}, and make store {id} the only member of placement"));
        let preview = preview.cluster(planned.fence.cluster_id, args.workdir.display());
        if let Some(answer) = args.consent.confirm(&preview, args.output.json)? {
            return Ok(answer);
        }
        // A lost store may have returned while the question was open.
        planned = plan().await?;
    }
    let unfinished = |failure: Failure| {
        let advice = failure.advice.clone().unwrap_or_else(|| "run the command again".to_owned());
        failure.after_change(format!("the lost stores may be fenced already; {advice}"))
    };
    let Fenced { fence, survey, survivors, losses } =
        planned.install(&me).await.map_err(|error| unfinished(error.into()))?;
    let survivors = with_me(survivors).map_err(unfinished)?;
    let state = directory.rewrite(&fence, &survivors).map_err(|error| unfinished(failed(&error)))?;

    let (number, lost) = (state.recovery_number(), fence.lost.iter().map(|it| it.store_id).collect::<Vec<_>>());
    let kept = BTreeSet::from_iter(fence.surviving_store_ids);
    let value = json!({
        "recovery_number": number, "store_id": id, "lost_store_ids": lost, "next_id": state.next_id(),
        "timestamp_bound_ms": state.timestamp_bound_ms(), "safe_point": state.safe_point(),
        "unreachable": survey.unreachable, "surviving_store_ids": kept,
    });
    let apply = printed("recover apply --lost-are-off", [list_flag("--addr", own_address), args.tls.flags()].concat());
    let text = format!(
        "{losses}recovery {number}: store {id} is the only member of placement; lost: {}\n\
         kept: {}\n\
         timestamps continue after {}, ids at {}\n\
         Start this node, then run {apply}. Add --dry-run to see what would be lost.",
        stores_text(lost),
        stores_text(kept),
        date_of(Timestamp::compose(state.timestamp_bound_ms(), 0).0),
        state.next_id(),
    );
    Ok(said(args.output.json, text, &value))
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::StoreWatermarks;

    use super::*;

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
}
