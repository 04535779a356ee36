//! `nokv recover apply`: reads or makes the plan, and prints the steps and the result.
//! After a failure the outcome is undetermined, and the command is run again.

use std::io::Write as _;
use std::path::Path;

use nokv_placement::recovery::Outcome;
use nokv_proto::nokvpb::RecoveryStep;
use nokv_proto::nokvpb::recovery_step::Action;
use nokv_server::maintenance::{Calls, PLAN_AGAIN, Plan, stores_text};
use serde_json::json;

use super::backups;
use super::command::ApplyArgs;
use super::plan::region_text;
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::Preview;
use crate::cli::exit::{Answer, Exit, Failure, note};
use crate::cli::moment::date_of;
use crate::cli::signals::interruption;
use crate::cli::table::Table;
use crate::key_view::NAMES_LOST;

fn step_text(step: &RecoveryStep) -> String {
    let done = match step.action {
        Some(Action::Retire(_)) => "stopped the replica",
        Some(Action::ApplyLog(_)) => "applied the log",
        Some(Action::Rewrite(_)) => "recovered",
        Some(Action::Create(_)) => "created empty",
        _ => "released the retired replica",
    };
    format!("region {} on store {}: {done}", step.region_id, step.store_id)
}

fn read_plan(path: &Path) -> Result<Plan, Failure> {
    let unreadable = |error: &dyn std::fmt::Display| {
        Failure::error(format!("failed to read the plan {}: {error}", path.display())).with_advice(PLAN_AGAIN)
    };
    let bytes = std::fs::read(path).map_err(|error| unreadable(&error))?;
    if matches!(bytes.as_slice(), [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return Err(unreadable(&"it is encoded as UTF-16").with_advice(format!("save it as UTF-8, or {PLAN_AGAIN}")));
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    serde_json::from_slice(bytes).map_err(|error| unreadable(&error))
}

pub(super) async fn run(args: &ApplyArgs) -> Result<Answer, Failure> {
    let seen = match &args.plan {
        Some(path) => read_plan(path)?,
        None => args.cluster.coordinator()?.plan(&args.stores.lost, &args.stores.reassigned).await?.plan,
    };
    let mut situation = args.cluster.coordinator()?.check(&seen, args.accept_loss).await?;
    let number = situation.plan.recovery_number;
    if situation.is_healthy() {
        let value = json!({ "recovery_number": number, "regions": [] });
        return Ok(said(args.cluster.output.json, format!("recovery {number} is already complete"), &value));
    }
    if args.consent.shows_preview() {
        let Plan { lost_store_ids, regions, lost_ranges, .. } = &situation.plan;
        let action = format!("give up {} and the writes that no other store has", stores_text(lost_store_ids.clone()));
        let preview = args.cluster.placement()?.preview(action).await?;
        let preview =
            preview.item("regions to recover", regions.len()).item("ranges to create empty", lost_ranges.len());
        let restorable = backups::describe(&args.cluster).await?;
        let preview = restorable.iter().fold(preview, Preview::line).field("backups", restorable);
        if let Some(answer) = args.consent.confirm(&preview, args.cluster.output.json)? {
            return Ok(answer);
        }
        // A lost store may have returned while the question was open.
        situation = args.cluster.coordinator()?.check(&seen, args.accept_loss).await?;
    } else if args.plan.is_none() {
        backups::describe(&args.cluster).await?.iter().for_each(|line| note(line));
    }
    let signal = interruption()?;
    let say = |line: String| {
        if !args.cluster.output.json {
            // A closed standard error is no reason to stop.
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    };
    let calls = Calls { situation: &situation, on_step: &|step| say(step_text(step)) };
    let on_fenced = || say(format!("fenced {}", stores_text(seen.lost_store_ids.iter().copied())));
    let interrupted = async { format!("interrupted by {}", signal.await) };
    let executed = situation.apply(&calls, args.accept_loss, rand::random(), on_fenced, interrupted).await;
    let outcome = executed.map_err(Failure::from).map_err(|failure| Failure {
        text: format!("this run did not finish recovery {number}: {}", nokv_proto::errors::plain(&failure.text)),
        exit: Exit::Undetermined,
        advice: failure.advice.or(Some("run the command again".to_owned())),
        reason: None,
    })?;
    let remedy = "the recovery is complete; if this cluster is a standby, run `nokv replication run`; \
                  if it is or was a primary, `nokv recover rewound`";
    args.cluster.site()?.mark_again().await.map_err(|error| Failure::from(error).after_change(remedy))?;
    Ok(report(number, &outcome, args.cluster.output.json))
}

fn report(number: u64, outcome: &Outcome, json: bool) -> Answer {
    let mut table = Table::new(&["REGION", "RANGE", "STORE", "NEWEST COMMIT"]);
    let mut values = Vec::new();
    for it in &outcome.recovered {
        let newest = match it.newest_commit {
            0 => "none".to_owned(),
            commit => format!("{commit} ({})", date_of(commit)),
        };
        let newest = if it.is_empty { newest + ": created empty" } else { newest };
        let range = region_text(&it.region);
        values.push(json!({
            "region_id": it.region.id, "range": range, "store_id": it.store, "newest_commit": it.newest_commit,
            "created_empty": it.is_empty,
        }));
        table.row([it.region.id.to_string(), range, it.store.to_string(), newest]);
    }
    let names_lost = outcome.recovered.iter().any(|it| it.is_empty && super::plan::may_hold_names(&it.region));
    let names = if names_lost { NAMES_LOST } else { "" };
    let text = format!(
        "{}{names}recovery {number} is complete\n\
         Recovered regions have one replica until placement has added more: replace the lost nodes now.",
        if values.is_empty() { String::new() } else { table.render() }
    );
    said(json, text, &json!({ "recovery_number": number, "regions": values, "names_lost": names_lost }))
}
