//! `nokv recover plan`: prints the plan, and writes it to a file.
//! Its ranges are shown as user keys.

use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::RecoveryRange;
use nokv_server::maintenance::{Plan, stores_text};
use nokv_topology::KeyText;

use super::backups;
use super::command::PlanArgs;
use super::next_command::{cluster_flags, printed};
use crate::cli::exit::{Answer, Failure};
use crate::cli::table::Table;

fn user_key(bound: &[u8]) -> Vec<u8> {
    Key::decode_encoded(bound).unwrap_or_else(|_| bound.to_vec())
}

fn bound_text(encoded: &[u8]) -> String {
    KeyText::from_bytes(user_key(encoded)).to_string()
}

pub(super) fn may_hold_names(region: &Region) -> bool {
    nokv_spaces::may_hold_names(&user_key(&region.start_key), &user_key(&region.end_key))
}

pub(super) fn range_text(range: &RecoveryRange) -> String {
    format!("{} .. {}", bound_text(&range.start_key), bound_text(&range.end_key))
}

pub(super) fn region_text(region: &Region) -> String {
    range_text(&RecoveryRange { start_key: region.start_key.clone(), end_key: region.end_key.clone() })
}

fn plan_text(plan: &Plan) -> String {
    let (lost, surviving) = (plan.lost_store_ids.clone(), plan.surviving_store_ids.clone());
    let mut text = format!(
        "recovery {}; lost: {}; surviving: {}\nregions that have a majority: {}\nregions to recover: {}\n",
        plan.recovery_number,
        stores_text(lost),
        stores_text(surviving),
        plan.healthy_regions,
        plan.regions.len()
    );
    let mut table = Table::new(&["REGION", "RANGE", "SURVIVOR", "RETIRED"]);
    for it in &plan.regions {
        let ranges = if it.ranges.is_empty() { "(superseded)".to_owned() } else { it.ranges.join(", ") };
        let retired = it.retired_store_ids.iter().copied();
        let retired = if it.retired_store_ids.is_empty() { "-".to_owned() } else { stores_text(retired) };
        table.row([it.region_id.to_string(), ranges, stores_text([it.survivor_store_id]), retired]);
    }
    if !plan.regions.is_empty() {
        text.push_str(&table.render());
    }
    plan.lost_ranges.iter().for_each(|range| text.push_str(&format!("no replica is left of {range}\n")));
    text
}

pub(super) async fn run(args: &PlanArgs) -> Result<Answer, Failure> {
    let situation = args.cluster.coordinator()?.plan(&args.stores.lost, &args.stores.reassigned).await?;
    let restorable = backups::describe(&args.cluster).await?;
    let (plan, path) = (situation.plan, args.out.display());
    let value = serde_json::to_value(&plan).map_err(|error| Failure::error(error.to_string()))?;
    let written = std::fs::write(&args.out, format!("{value:#}\n"));
    written.map_err(|error| Failure::error(format!("failed to write {path}: {error}")))?;
    let accept = (!plan.lost_ranges.is_empty()).then(|| "--accept-loss".to_owned());
    let words = [path.to_string(), "--lost-are-off".to_owned()].into_iter().chain(accept);
    let apply = printed("recover apply", words.chain(cluster_flags(&args.cluster)));
    let leaderless: String = situation.leaderless.iter().map(|id| format!("region {id} elects no leader\n")).collect();
    let advice: String = restorable.iter().map(|line| format!("{line}\n")).collect();
    let text = format!(
        "{}{}{leaderless}{advice}Writes that only the lost stores had will be lost. Nothing has been changed.\n\
         To continue, run {apply}.",
        situation.losses,
        plan_text(&plan)
    );
    // The JSON is a plan file, which may have no other fields.
    let is_json = args.cluster.output.json;
    Ok(if is_json { Answer::ok(format!("{value}\n")).with_notes(restorable) } else { Answer::ok(text + "\n") })
}
