//! `nokv replication verify`: prints the differences between two clusters, and repairs them.
//! A repair succeeds only if a second comparison finds none.

use clap::Args;
use nokv_replication::two_way::TwoWay;
use nokv_replication::{Link, Verification};
use nokv_topology::KeyText;
use serde_json::{Value, json};

use super::peer::LinkArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::moment::date_of;

#[derive(Clone, Debug, Args)]
pub(super) struct VerifyArgs {
    /// Compare this two-way space instead of a primary and its standby
    #[arg(long, value_name = "NAME")]
    space: Option<String>,
    /// Have the running replicator repair the differences, then compare again
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

/// What is compared.
enum Copies {
    Standby(Link),
    TwoWay(TwoWay),
}

impl Copies {
    async fn verify(&self) -> Result<Verification, Failure> {
        Ok(match self {
            Self::Standby(link) => link.verify().await?,
            Self::TwoWay(space) => space.verify().await?,
        })
    }

    async fn preview(&self, args: &LinkArgs, found: &Verification) -> Result<Preview, Failure> {
        Ok(match self {
            Self::Standby(link) => {
                let (id, name) = link.check_repair().await?;
                Preview::new("make the standby equal to its primary")
                    .cluster(id, name)
                    .item("keys to add", found.missing)
                    .item("keys to delete", found.extra)
                    .item("values to replace", found.changed)
                    .item("metadata to replace", found.metadata.as_ref().map_or(0, Vec::len))
            }
            Self::TwoWay(space) => {
                space.check_repair().await?;
                let action = format!("settle the differences with {}", args.peer.peer_addr.join(","));
                let preview = args.cluster.placement()?.preview(action).await?;
                preview
                    .item("keys in one cluster", found.missing + found.extra)
                    .item("values to replace", found.changed)
            }
        })
    }

    async fn repair(&self, found: &Verification) -> Result<Verification, Failure> {
        match self {
            Self::Standby(link) => link.repair(found).await?,
            Self::TwoWay(space) => space.repair().await?,
        }
        self.verify().await
    }
}

pub(super) async fn run(args: &VerifyArgs) -> Result<Answer, Failure> {
    let ((first, second), json) = (args.link.sites()?, args.link.cluster.output.json);
    let copies = match &args.space {
        Some(name) => {
            let space = TwoWay::new(name, first.client().clone(), second.client().clone());
            Copies::TwoWay(space.with_cluster_names([first.name(), second.name()]))
        }
        None => Copies::Standby(Link::new(first, second)),
    };
    let found = copies.verify().await?;
    if found.is_equal() || !args.repair {
        return Ok(report(&found, 0, json).with_exit(if found.is_equal() { Exit::Ok } else { Exit::Error }));
    }
    if let Some(answer) = args.consent.confirm(&copies.preview(&args.link, &found).await?, json)? {
        return Ok(answer);
    }
    let remedy = "the replicator may still carry the repair out; check that it is running, and run the command again";
    let left = copies.repair(&found).await.map_err(|failure| failure.after_change(remedy))?;
    let repaired = differences(&found).saturating_sub(differences(&left));
    let mut answer = report(&left, repaired, json);
    if left.metadata.iter().any(|names| !names.is_empty()) {
        answer =
            answer.with_note("a token that was revoked on the standby stays revoked; revoke it on the primary".into());
    }
    Ok(answer.with_exit(if left.is_equal() { Exit::Ok } else { Exit::Undetermined }))
}

fn differences(found: &Verification) -> u64 {
    found.missing + found.extra + found.changed + found.metadata.as_ref().map_or(0, Vec::len) as u64
}

fn report(found: &Verification, repaired: u64, json: bool) -> Answer {
    let Verification { at, keys, missing, extra, changed, skipped, metadata, own_metadata, .. } = found;
    let examples = found.examples.iter().map(|(key, difference)| (KeyText::from_bytes(&key[..]), difference.name()));
    let mut lines = Vec::from_iter((repaired > 0).then(|| format!("differences repaired: {repaired}")));
    let when = at.map(|at| format!(", at timestamp {at} ({})", date_of(at.0))).unwrap_or_default();
    lines.push(format!("keys compared: {keys}{when}"));
    lines.extend((*skipped > 0).then(|| format!("keys skipped because they were being written: {skipped}")));
    let unreplicated = if metadata.is_some() { "raw keys" } else { "raw keys, users and keyspaces" };
    lines.extend(at.map(|_| format!("not replicated, and not compared: {unreplicated}")));
    lines.extend(own_metadata.iter().map(|name| format!("created on the standby: {name}")));
    lines.extend(metadata.iter().flatten().map(|name| format!("differs  {name}")));
    lines.extend(examples.clone().map(|(key, difference)| format!("{difference:7}  {key}")));
    let place = if at.is_some() { "standby" } else { "peer" };
    lines.push(match found.is_equal() {
        true => "no differences found".to_owned(),
        false => format!("the {place} differs; keys missing: {missing}, extra: {extra}, changed: {changed}"),
    });
    let examples: Value = examples.map(|(key, difference)| json!({ "key": key, "difference": difference })).collect();
    let value = json!({
        "equal": found.is_equal(), "timestamp": at.map(|at| at.0), "keys": keys, "missing": missing, "extra": extra,
        "changed": changed, "skipped": skipped, "examples": examples, "metadata": metadata,
        "own_metadata": own_metadata, "behind": found.is_behind, "repaired": repaired,
    });
    let answer = said(json, lines.join("\n"), &value);
    match found.is_behind && !json {
        true => answer.with_note("replication is behind; check that a replicator is running".to_owned()),
        false => answer,
    }
}
