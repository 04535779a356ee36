//! `nokv recover apply`: placement records the fence and pauses, every survivor stores the fence, the regions are
//! recovered, and placement resumes. Placement stays paused after a failure, until the command is run again.

use std::io::Write as _;
use std::time::Duration;

use nokv_client::{PlacementOracle, TimestampOracle as _};
use nokv_placement::recovery::{Cluster, Outcome, Recovery, recover};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_step::Action;
use nokv_proto::nokvpb::{ChangeRecoveryResponse, GetNewestCommitRequest, RecoveryRange, RecoveryStep, StoreReport};
use nokv_server::fence::placement_regions;
use serde_json::json;

use super::command::ApplyArgs;
use super::plan::{Plan, Situation, change, nothing_to_recover, range_text, region_text};
use super::survey::{Running, stores_text};
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;
use crate::cli::signals::interruption;
use crate::cli::table::Table;

const PLAN_AGAIN: &str = "run `nokv recover plan` again";

/// The cluster, as the recovery calls it.
struct Calls<'a> {
    args: &'a ClusterArgs,
    situation: &'a Situation,
}

impl Calls<'_> {
    fn store(&self, id: u64) -> Result<&Running, String> {
        self.situation.survey.running.get(&id).ok_or_else(|| format!("store {id} is not running"))
    }

    async fn change(&self, step: Step) -> Result<ChangeRecoveryResponse, Failure> {
        change(self.args, step, Some(&self.situation.fence)).await
    }

    fn say(&self, line: &str) {
        if !self.args.output.json {
            // A closed standard error is no reason to stop.
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    }
}

impl Cluster for Calls<'_> {
    type Error = String;

    async fn report(&self, store: u64) -> Result<StoreReport, String> {
        self.store(store)?.replicas().await.map_err(|failure| failure.text)
    }

    async fn execute(&self, step: RecoveryStep) -> Result<(), String> {
        let store = self.store(step.store_id)?;
        store.client().execute_step(step).await.map(drop).map_err(|status| store.failure(&status).text)
    }

    async fn newest_commit(&self, store: u64, range: RecoveryRange) -> Result<u64, String> {
        let store = self.store(store)?;
        let answer = store.client().get_newest_commit(GetNewestCommitRequest { range: Some(range) }).await;
        answer.map(|it| it.get_ref().commit_ts).map_err(|status| store.failure(&status).text)
    }

    async fn allocate_id(&self) -> Result<u64, String> {
        self.change(Step::AllocateIds).await.map(|it| it.first_id).map_err(|failure| failure.text)
    }

    async fn timestamp(&self) -> Result<u64, String> {
        let oracle = PlacementOracle::new(self.args.placement().map_err(|failure| failure.text)?.link().clone());
        oracle.timestamps(1).await.map(|it| it.0).map_err(|error| error.to_string())
    }

    async fn placement_regions(&self) -> Result<Vec<Region>, String> {
        let placement = self.args.placement().map_err(|failure| failure.text)?;
        placement_regions(placement.link()).await.map_err(|status| status.message().to_owned())
    }

    async fn pause(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn progress(&self, step: &RecoveryStep) {
        let done = match step.action {
            Some(Action::Retire(_)) => "stopped the replica",
            Some(Action::ApplyLog(_)) => "applied the log",
            Some(Action::Rewrite(_)) => "recovered",
            Some(Action::Create(_)) => "created empty",
            _ => "released the retired replica",
        };
        self.say(&format!("region {} on store {}: {done}", step.region_id, step.store_id));
    }
}

/// What has changed since `seen` was written, if that matters. A recovery that has begun changes the regions itself.
fn outdated(seen: &Plan, now: &Plan, has_begun: bool) -> Option<&'static str> {
    let is_unseen = |range: &String| !seen.lost_ranges.contains(range);
    if (seen.recovery_number, &seen.lost_store_ids) != (now.recovery_number, &now.lost_store_ids) {
        Some("another recovery has begun")
    } else if seen.surviving_store_ids != now.surviving_store_ids {
        Some("the surviving stores have changed")
    } else if now.lost_ranges.iter().any(is_unseen) {
        Some("other ranges have no replica left")
    } else {
        (!has_begun && seen.regions != now.regions).then_some("the regions have changed")
    }
}

/// Reads the plan, and checks it against the cluster.
async fn check(args: &ApplyArgs) -> Result<Situation, Failure> {
    let unreadable = |error: &dyn std::fmt::Display| {
        Failure::error(format!("failed to read the plan {}: {error}", args.plan.display())).with_advice(PLAN_AGAIN)
    };
    let bytes = std::fs::read(&args.plan).map_err(|error| unreadable(&error))?;
    if matches!(bytes.as_slice(), [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return Err(unreadable(&"it is encoded as UTF-16").with_advice(format!("save it as UTF-8, or {PLAN_AGAIN}")));
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    let seen: Plan = serde_json::from_slice(bytes).map_err(|error| unreadable(&error))?;
    let last = change(&args.cluster, Step::Read, None).await?.record.and_then(|it| it.fence);
    if last.is_some_and(|fence| fence.cluster_id.to_string() != seen.cluster_id) {
        return Err(Failure::refused("the plan is for another cluster"));
    }
    let situation = Situation::find(&args.cluster, &seen.lost_store_ids, &seen.reassigned_addresses).await?;
    if situation.is_healthy() && !situation.is_recorded {
        return Err(nothing_to_recover());
    }
    let has_begun = situation.is_recorded && (situation.has_changed_replicas || situation.is_healthy());
    if let Some(why) = outdated(&seen, &situation.plan, has_begun) {
        return Err(Failure::refused(format!("the plan is outdated: {why}")).with_advice(PLAN_AGAIN));
    }
    if !args.accept_loss && !situation.plan.lost_ranges.is_empty() {
        let failure = Failure::refused(format!("no replica is left of {}", situation.plan.lost_ranges.join(", ")));
        return Err(failure.with_advice("pass --accept-loss to create these ranges empty, or restore a backup"));
    }
    Ok(situation)
}

pub(super) async fn run(args: &ApplyArgs) -> Result<Answer, Failure> {
    let situation = check(args).await?;
    let number = situation.fence.number;
    if situation.is_healthy() {
        let value = json!({ "recovery_number": number, "regions": [] });
        return Ok(said(args.cluster.output.json, format!("recovery {number} is already complete"), &value));
    }
    let signal = interruption()?;
    let calls = Calls { args: &args.cluster, situation: &situation };
    let executed = tokio::select! {
        executed = execute(&calls, args.accept_loss) => executed,
        name = signal => Err(Failure::error(format!("interrupted by {name}"))),
    };
    let outcome = executed.map_err(|failure| Failure {
        text: format!("recovery {number} is not finished: {}", nokv_proto::errors::plain(&failure.text)),
        exit: Exit::Undetermined,
        advice: failure.advice.or(Some("run the command again".to_owned())),
        reason: None,
    })?;
    Ok(report(number, &outcome, args.cluster.output.json))
}

async fn execute(calls: &Calls<'_>, accept_loss: bool) -> Result<Outcome, Failure> {
    let Situation { plan, fence, survey, .. } = calls.situation;
    let removed = calls.change(Step::Begin).await?.removed_store_ids;
    survey.install(fence).await?;
    calls.say(&format!("fenced {}", stores_text(plan.lost_store_ids.iter().copied())));
    let recovery = Recovery { stores: plan.surviving_store_ids.clone(), lost: removed, accept_loss };
    let outcome = recover(calls, &recovery).await.map_err(|error| Failure::error(error.to_string()))?;
    if !outcome.lost_ranges.is_empty() {
        let ranges: Vec<String> = outcome.lost_ranges.iter().map(range_text).collect();
        return Err(Failure::error(format!("no replica is left of {}", ranges.join(", "))).with_advice(PLAN_AGAIN));
    }
    calls.change(Step::Finish).await?;
    Ok(outcome)
}

fn report(number: u64, outcome: &Outcome, json: bool) -> Answer {
    let mut table = Table::new(&["REGION", "RANGE", "STORE", "NEWEST COMMIT"]);
    let mut values = Vec::new();
    for it in &outcome.recovered {
        let newest = match it.newest_commit {
            _ if it.is_empty => "none: created empty".to_owned(),
            0 => "none".to_owned(),
            commit => format!("{commit} ({})", date_of(commit)),
        };
        let range = region_text(&it.region);
        values.push(json!({
            "region_id": it.region.id, "range": range, "store_id": it.store, "newest_commit": it.newest_commit,
            "created_empty": it.is_empty,
        }));
        table.row([it.region.id.to_string(), range, it.store.to_string(), newest]);
    }
    let text = format!(
        "{}recovery {number} is complete\n\
         Recovered regions have one replica until placement has added more: replace the lost nodes now.",
        if values.is_empty() { String::new() } else { table.render() }
    );
    said(json, text, &json!({ "recovery_number": number, "regions": values }))
}
