//! `nokv replication rejoin`, which saves what it discards, and `replay`, which writes that to the new primary.
//! Without `--save` the file gets a new name, so that a script can run unattended and repeatedly.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::Args;
use nokv_replication::Link;
use serde_json::json;

use super::peer::LinkArgs;
use super::preview::{HIDDEN, REPEAT, failure, raw_keys, shown};
use super::saved_file::{self, SavedFile, describe, metadata_of};
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;
use crate::cli::region::args::ClusterArgs;

/// Conflicts that are listed as text.
const LISTED_MAX: usize = 20;

#[derive(Clone, Debug, Args)]
pub(super) struct RejoinArgs {
    /// Confirm that the former primary's transactions which were not replicated may be deleted
    #[arg(long, required_unless_present = "dry_run")]
    accept_loss: bool,
    /// New file for the changes that are discarded [default: rejoin-*.ndjson in the current directory]
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Discard the changes without saving them
    #[arg(long, conflicts_with = "save")]
    no_save: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ReplayArgs {
    /// File that `nokv replication rejoin` has saved
    file: PathBuf,
    /// Write the other changes even if some conflict; this may apply a part of a transaction
    #[arg(long)]
    skip_conflicts: bool,
    /// Treat a key as new if garbage collection or a recovery has removed its history; this may bring back deleted keys
    #[arg(long)]
    assume_new: bool,
    /// Id of the cluster at --addr; needed if it is neither of the two that were rejoined
    #[arg(long, value_name = "ID")]
    confirm_cluster: Option<u64>,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) async fn rejoin(args: &RejoinArgs) -> Result<Answer, Failure> {
    let ((first, second), json) = (args.link.sites()?, args.link.cluster.output.json);
    let link = Link::new(first.clone(), second.clone());
    let preview = link.preview_rejoin().await?;
    let (old, new) = if preview.site == first.name() { (&first, &second) } else { (&second, &first) };
    let mut notes = Vec::from_iter(raw_keys(old, HIDDEN).await);
    let lost = Vec::from_iter(preview.metadata.iter().filter_map(|change| {
        let (kind, name, _) = metadata_of(change)?;
        Some(format!("{}{kind} {name:?}", if change.value.is_none() { "the removal of " } else { "" }))
    }));
    if !lost.is_empty() {
        notes.push(format!("these changes were not replicated; repeat them on {}: {}", new.name(), lost.join(", ")));
    }
    let file = match preview.keys {
        _ if args.no_save || preview.is_harmless => None,
        None if args.save.is_some() => return Err(Failure::refused("--save needs cluster version 0.4")),
        None => {
            notes.push("below cluster version 0.4, the discarded changes are not saved".to_owned());
            None
        }
        Some(_) => Some(choose_file(args.save.as_deref(), preview.cluster_id)?),
    };
    let path = file.as_ref().map(|file| file.path().display().to_string());
    let question = shown(&preview, Some("keys to discard"), &notes).item("metadata to discard", lost.len());
    let question = path.iter().fold(question, |it, path| it.item("save to", &**path));
    if let Some(answer) = args.consent.confirm(&question, json)? {
        return Ok(answer);
    }
    let outcome = match &file {
        Some(file) => link.rejoin_saving(file).await,
        None => link.rejoin().await,
    };
    let (counts, path) = file.and_then(|file| file.saved()).zip(path).unzip();
    let saved = counts.zip(path.as_ref()).map(|(counts, path)| match counts {
        (keys, 0) => format!("\ndiscarded keys: {keys}, saved in {path}"),
        (keys, metadata) => format!("\ndiscarded keys: {keys}, metadata: {metadata}, saved in {path}"),
    });
    let (keys, metadata) = counts.unzip();
    let saved = saved.unwrap_or_default();
    let shared = outcome.map_err(|error| failure(error, &[old, new], &format!("{REPEAT}{saved}")))?.0;
    let (primary, standby, date) = (new.name(), old.name(), date_of(shared));
    let text =
        format!("{standby} is the standby of {primary}; it keeps its transactions up to {shared} ({date}){saved}");
    let value = json!({
        "primary": primary, "standby": standby, "kept_up_to": shared, "saved_keys": keys, "saved_metadata": metadata,
        "saved_in": path,
    });
    notes.extend(preview.notes);
    notes.push("run `nokv replication run` to catch up; the mode is asynchronous until `nokv replication mode`".into());
    Ok(said(json, text, &value).with_notes(notes))
}

fn choose_file(path: Option<&Path>, cluster_id: u64) -> Result<SavedFile, Failure> {
    let name = PathBuf::from(format!("rejoin-{cluster_id}-{:08x}.ndjson", rand::random::<u32>()));
    let file = match path {
        Some(path) => SavedFile::at(path),
        None => SavedFile::at(&name).or_else(|_| SavedFile::at(&std::env::temp_dir().join(&name))),
    };
    file.map_err(|error| {
        Failure::error(format!("failed to create {}: {error}", path.unwrap_or(&name).display()))
            .with_advice("specify another file with --save, or --no-save")
    })
}

pub(super) async fn replay(args: &ReplayArgs) -> Result<Answer, Failure> {
    let (site, json, mut changes) = (args.cluster.site()?, args.cluster.output.json, Vec::new());
    File::open(&args.file)
        .and_then(|file| saved_file::read(file, |change| changes.push(change)))
        .map_err(|error| Failure::error(format!("failed to read {}: {error}", args.file.display())))?;
    changes.iter_mut().for_each(|change| change.is_assumed_new = args.assume_new);
    let listed = |conflicts: &[usize]| {
        let values = Vec::from_iter(conflicts.iter().filter_map(|index| changes.get(*index)).map(describe));
        let lines = conflicts.iter().zip(&values).take(LISTED_MAX).map(|(index, value)| {
            let kind = changes.get(*index).and_then(metadata_of).map_or("key", |(kind, ..)| kind);
            format!("\n  conflict in line {}: {kind} {}", index + 1, value.get("key").unwrap_or(value))
        });
        (format!("conflicts: {}{}", conflicts.len(), lines.collect::<String>()), values)
    };
    let planned = site.replay(&changes, args.confirm_cluster, true).await?;
    let (lines, values) = listed(&planned.conflicts);
    if !values.is_empty() && !args.skip_conflicts {
        let advice = match planned.has_doubts {
            true => "some of these keys may be new or deleted; see --assume-new and --skip-conflicts",
            false => "add --skip-conflicts to write the others, and apply these by hand",
        };
        return Err(Failure::refused(format!("some changes cannot be replayed on {}; {lines}", site.name()))
            .with_advice(advice));
    }
    let preview = Preview::new(format!("replay {}", args.file.display()))
        .cluster(site.status().await?.cluster_id, site.name())
        .item("keys to write", planned.written);
    if let Some(answer) = args.consent.confirm(&preview.line(lines).field("conflicts", values), json)? {
        return Ok(answer);
    }
    let done =
        site.replay(&changes, args.confirm_cluster, false).await.map_err(|error| failure(error, &[&site], REPEAT))?;
    let (lines, values) = listed(&done.conflicts);
    let text = format!("written: {}, already present: {}, {lines}", done.written, done.present);
    if !values.is_empty() && !args.skip_conflicts {
        return Err(Failure::refused(text).after_change("these keys were changed meanwhile; apply them by hand"));
    }
    Ok(said(json, text, &json!({ "written": done.written, "present": done.present, "conflicts": values })))
}
