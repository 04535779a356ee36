//! The commands that change roles. Those that can lose transactions need a flag that says so.
//! A switchover that fails or is interrupted is aborted if it still can be, so that the primary takes writes again.

use std::time::Duration;

use clap::Args;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_replication::{Error, Failover, Link, Options, Site};
use serde_json::json;

use super::peer::{LinkArgs, PeerArgs};
use super::preview::{HIDDEN, REPEAT, failure, raw_keys, shown};
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::ConsentArgs;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::{date_of, parse_age};
use crate::cli::region::args::ClusterArgs;
use crate::cli::signals::interruption;

const BACKUPS_STAY: &str = "a log backup and a backup schedule do not move; start them on the new primary";
const RAW_KEYS_STAY: &str = "raw keys are not replicated: only the cluster to which they were written has them";

#[derive(Clone, Debug, Args)]
pub(super) struct SwitchoverArgs {
    /// Longest wait for the standby to catch up; after that the switchover is aborted
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_age)]
    catch_up: Duration,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("peer_addr", |arg| arg.required(false)))]
pub(super) struct PromoteArgs {
    /// Confirm that transactions which have not reached the standby may be lost
    #[arg(long, required_unless_present_any = ["drill", "dry_run"])]
    accept_loss: bool,
    /// Test a failover while the primary stays in use; `start --overwrite` ends the drill
    #[arg(long)]
    drill: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    peer: PeerArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct StopArgs {
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) async fn switchover(args: &SwitchoverArgs) -> Result<Answer, Failure> {
    let (old, new) = args.link.sites()?;
    let options = Options { catch_up_max: args.catch_up, ..Options::default() };
    let (link, json) = (Link::new(old.clone(), new.clone()).with_options(options), args.link.cluster.output.json);
    let mut notes = Vec::from_iter(raw_keys(&old, HIDDEN).await.into_iter().chain([BACKUPS_STAY.to_owned()]));
    let shared = match link.shared_by_switchover(&new).await {
        Ok(shared) => shared,
        Err(error) => return Err(after_failure(&old, false, Some(error)).await),
    };
    if !shared.is_empty() {
        notes.push(format!(
            "these were created on {}, and become valid on {} too: {}",
            new.name(),
            old.name(),
            shared.join(", ")
        ));
    }
    if args.consent.shows_preview() {
        let preview = shown(&link.preview_switchover(&new).await?, None, &notes).field("shared", shared.clone());
        if let Some(answer) = args.consent.confirm(&preview.harmless_if(notes == [BACKUPS_STAY]), json)? {
            return Ok(answer);
        }
    }
    let signal = interruption()?;
    let outcome = tokio::select! {
        outcome = link.switchover(&new) => outcome.map_err(Some),
        _ = signal => Err(None),
    };
    let last = match outcome {
        Ok(last) => last.0,
        Err(error) => return Err(after_failure(&old, old.has_changed() || new.has_changed(), error).await),
    };
    let text = format!("{} is the primary, and {} is its standby", new.name(), old.name());
    let value = json!({
        "primary": new.name(), "standby": old.name(), "switched_at": (last != 0).then_some(last), "shared": shared,
    });
    Ok(said(json, text, &value).with_notes(notes))
}

/// Aborts the switchover if possible, and says whether writes may still be refused. `None`: a signal came.
async fn after_failure(old: &Site, has_changed: bool, error: Option<Error>) -> Failure {
    let is_refused = matches!(error, Some(Error::Refused(_)));
    let failure = error.map_or_else(|| Failure::error("the switchover was interrupted"), Failure::from);
    let state = old.status().await.ok().and_then(|status| status.record).map(|record| (record.role(), record.phase()));
    match state {
        Some((Role::Primary, Phase::Streaming)) if !is_refused => {
            Failure { text: format!("{}; {} is still the primary", failure.text, old.name()), ..failure }
        }
        _ if !has_changed => failure,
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
    site.abort_switchover().await.map_err(|error| failure(error, &[&site], REPEAT))?;
    let text = format!("{} is the primary, and accepts writes", site.name());
    Ok(said(cluster.output.json, text, &json!({ "primary": site.name() })))
}

pub(super) async fn promote(args: &PromoteArgs) -> Result<Answer, Failure> {
    let (site, json, mut peer) = (args.cluster.site()?, args.cluster.output.json, args.peer.clone());
    if peer.peer_addr.is_empty() {
        let record = site.status().await?.record.unwrap_or_default();
        peer.peer_addr = record.peer_address.split(',').map(str::to_owned).collect();
    }
    let former = Site::connect(
        &peer.peer_addr.join(","),
        peer.connect((args.cluster.stores.timeout / 3).max(Duration::from_secs(1)))?,
    );
    let failover = Failover::default().fencing(former.clone()).drill(args.drill);
    if args.consent.shows_preview() {
        let label = (!args.drill).then_some("keys not replicated");
        let preview = shown(&site.preview_promote(&failover).await?, label, &[RAW_KEYS_STAY.to_owned()]);
        if let Some(answer) = args.consent.confirm(&preview, json)? {
            return Ok(answer);
        }
    }
    let promoted = site.promote_with(&failover).await.map_err(|error| failure(error, &[&site, &former], REPEAT))?;
    let (complete, new, old) = (promoted.complete_to.0, site.name(), former.name());
    let note = match &promoted.fence {
        _ if args.drill => {
            format!("to end the drill, run `nokv replication start --overwrite --addr {old} --peer-addr {new}`")
        }
        Ok(()) => format!("the former primary {old} is fenced; make it the standby with `nokv replication rejoin`"),
        Err(why) => format!(
            "the former primary is not fenced ({}); keep clients away from it until `nokv replication run` has fenced \
             it, or until `nokv replication rejoin`",
            nokv_proto::errors::plain(&why.to_string())
        ),
    };
    let text = format!("{new} is promoted; it has every transaction up to {complete} ({})", date_of(complete));
    let value =
        json!({ "primary": new, "complete_up_to": complete, "fenced": promoted.fence.is_ok(), "drill": args.drill });
    // A revocation may have just arrived.
    let away = async { args.cluster.placement()?.followed().await }.await.map_err(|failure| {
        Failure { text: format!("{text}, but may still accept revoked tokens: {}; {note}", failure.text), ..failure }
            .after_change("check the stores with `nokv auth status`, and run the command again")
    })?;
    let mut notes = vec![note, "commits wait for no standby now".into(), RAW_KEYS_STAY.into()];
    notes.extend(away);
    Ok(said(json, text, &value).with_notes(notes))
}

pub(super) async fn stop(args: &StopArgs) -> Result<Answer, Failure> {
    let (site, json) = (args.cluster.site()?, args.cluster.output.json);
    let mut preview = site.preview_stop().await?;
    if !preview.notes.is_empty() {
        preview.notes.push(RAW_KEYS_STAY.to_owned());
    }
    if let Some(answer) = args.consent.confirm(&shown(&preview, None, &[]), json)? {
        return Ok(answer);
    }
    site.stop().await.map_err(|error| failure(error, &[&site], REPEAT))?;
    let answer = said(json, format!("replication is stopped on {}", site.name()), &json!({ "role": "none" }));
    Ok(answer.with_notes(&preview.notes))
}
