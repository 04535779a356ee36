//! The commands that change roles. Those that can lose transactions need a flag that says so.
//! A switchover that fails or is interrupted is aborted if it still can be, so that the primary takes writes again.

use std::time::Duration;

use clap::Args;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_replication::{Error, Link, Options, Site};
use serde_json::json;

use super::peer::LinkArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::{date_of, parse_age};
use crate::cli::region::args::ClusterArgs;
use crate::cli::signals::interruption;

const BACKUPS_STAY: &str = "a log backup and a backup schedule do not move; start them on the new primary";

#[derive(Clone, Debug, Args)]
pub(super) struct SwitchoverArgs {
    /// Longest wait for the standby to catch up; after that the switchover is aborted
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_age)]
    catch_up: Duration,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct PromoteArgs {
    /// Confirm that transactions which have not reached the standby may be lost
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct RejoinArgs {
    /// Confirm that the former primary's transactions which were not replicated may be deleted
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

pub(super) async fn switchover(args: &SwitchoverArgs) -> Result<Answer, Failure> {
    let (old, new) = args.link.sites()?;
    let options = Options { catch_up_max: args.catch_up, ..Options::default() };
    let (link, signal) = (Link::new(old.clone(), new.clone()).with_options(options), interruption()?);
    let outcome = tokio::select! {
        outcome = link.switchover(&new) => outcome.map_err(Some),
        _ = signal => Err(None),
    };
    let last = match outcome {
        Ok(last) => last.0,
        Err(error) => return Err(after_failure(&old, error).await),
    };
    let text = format!("{} is the primary, and {} is its standby", new.name(), old.name());
    let value = json!({ "primary": new.name(), "standby": old.name(), "switched_at": (last != 0).then_some(last) });
    Ok(said(args.link.cluster.output.json, text, &value).with_note(BACKUPS_STAY.to_owned()))
}

/// Aborts the switchover if possible, and says whether writes may still be refused. `None`: a signal came.
async fn after_failure(old: &Site, error: Option<Error>) -> Failure {
    let is_refused = matches!(error, Some(Error::Refused(_)));
    let failure = error.map_or_else(|| Failure::error("the switchover was interrupted"), Failure::from);
    let state = old.status().await.ok().and_then(|status| status.record).map(|record| (record.role(), record.phase()));
    match state {
        Some((Role::Primary, Phase::Streaming)) if !is_refused => {
            Failure { text: format!("{}; {} is still the primary", failure.text, old.name()), ..failure }
        }
        Some((_, phase)) if !matches!(phase, Phase::Draining | Phase::Demoting | Phase::Opening) => failure,
        // After a refusal the standby may have been promoted, and the primary must not be opened.
        Some((Role::Primary, _)) if !is_refused && old.abort_switchover().await.is_ok() => {
            Failure { text: format!("{}; the switchover was aborted", failure.text), ..failure }
        }
        _ => Failure { exit: Exit::Undetermined, ..failure }.with_advice(
            "both clusters may be refusing writes; run the same command again, or `nokv replication abort-switchover`; \
             if the primary is lost, see `nokv replication promote`",
        ),
    }
}

pub(super) async fn abort_switchover(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    let site = cluster.site()?;
    site.abort_switchover().await?;
    let text = format!("{} is the primary, and accepts writes", site.name());
    Ok(said(cluster.output.json, text, &json!({ "primary": site.name() })))
}

pub(super) async fn promote(args: &PromoteArgs) -> Result<Answer, Failure> {
    let site = args.cluster.site()?;
    let complete = site.promote().await?.0;
    let text =
        format!("{} is promoted; it has every transaction up to {complete} ({})", site.name(), date_of(complete));
    let answer = said(args.cluster.output.json, text, &json!({ "primary": site.name(), "complete_up_to": complete }));
    let note =
        "commits wait for no standby now; keep clients away from the former primary until `nokv replication rejoin`";
    Ok(answer.with_note(note.to_owned()))
}

pub(super) async fn rejoin(args: &RejoinArgs) -> Result<Answer, Failure> {
    let (first, second) = args.link.sites()?;
    let shared = Link::new(first.clone(), second.clone()).rejoin().await?.0;
    let is_first_primary = first.status().await?.record.is_some_and(|record| record.role() == Role::Primary);
    let (primary, standby) =
        if is_first_primary { (first.name(), second.name()) } else { (second.name(), first.name()) };
    let text = format!(
        "{standby} is the standby of {primary}; it keeps its transactions up to {shared} ({})",
        date_of(shared)
    );
    let value = json!({ "primary": primary, "standby": standby, "kept_up_to": shared });
    let note = "run `nokv replication run` to catch up; the mode is asynchronous until `nokv replication mode`";
    Ok(said(args.link.cluster.output.json, text, &value).with_note(note.to_owned()))
}

pub(super) async fn stop(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    let site = cluster.site()?;
    let before = site.status().await?.record.unwrap_or_default();
    site.stop().await?;
    let answer =
        said(cluster.output.json, format!("replication is stopped on {}", site.name()), &json!({ "role": "none" }));
    let note = match (before.role(), before.mode()) {
        (Role::None, _) => return Ok(answer),
        (Role::Primary, Mode::SemiSynchronous) => "commits no longer wait for the standby, which stays read-only",
        (Role::Primary, _) => "the standby stays read-only until `nokv replication promote`",
        (Role::Standby, _) => "the cluster keeps the keys that were copied, which are not a consistent state",
    };
    Ok(answer.with_note(note.to_owned()))
}
