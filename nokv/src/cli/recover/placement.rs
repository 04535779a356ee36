//! `nokv recover status` and `nokv recover placement`.
//! Neither needs a placement leader; the second works in the directory of a stopped node.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_client::{PlacementLink, Timestamp};
use nokv_proto::nokvpb::StoreInspection;
use nokv_server::maintenance::placement::{Fenced, Stopped, have_majority, log_end, most_advanced};
use nokv_server::maintenance::{Survey, stores_text};
use serde_json::json;

use super::command::{FutureTimestamps, PlacementArgs};
use super::coordinator::coordinator;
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
    let coordinator = args.coordinator()?;
    let survey = Survey::take(coordinator.link.addresses(), &[], 0, &coordinator).await?;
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
    let tls = args.tls.load().map_err(Failure::usage)?;
    let directory = PlacementRecovery::open(&args.workdir).map_err(|error| failed(&error))?;
    let stopped = Stopped {
        me: directory.disk.inspect(false).map_err(|error| failed(&error))?,
        stores: directory.stores().map_err(|error| failed(&error))?,
        is_removed: &|store| directory.is_removed(store),
        fences: directory.recorded_fences().map_err(|error| failed(&error))?,
        is_rewriting: directory.fence.is_rewriting_placement(),
    };
    let id = stopped.me.store_id;
    let coordinator = coordinator(PlacementLink::new(args.addr.clone()).with_tls(tls), Duration::ZERO);
    let mut of_others = coordinator.link.addresses();
    of_others.retain(|address| !stopped.stores.iter().any(|it| it.store_id == id && it.address == *address));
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
    let text = format!(
        "{losses}recovery {number}: store {id} is the only member of placement; lost: {}\n\
         kept: {}\n\
         timestamps continue after {}, ids at {}\n\
         Start this node, then run `nokv recover plan`.",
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
