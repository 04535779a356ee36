//! What the commands say before and after a change: the preview, where raw keys are missing, and the exit code.
//! The library repeats its checks after the question, so a refusal then has changed nothing either.

use std::time::Duration;

use nokv_replication::{Error, Site};
use tokio::time::timeout;

use crate::cli::consent::Preview;
use crate::cli::exit::Failure;
use crate::cli::moment::date_of;

pub(super) const REPEAT: &str = "the command is unfinished; remove the cause, and run it again";
/// What happens to the raw keys of a cluster that becomes a standby.
pub(super) const HIDDEN: &str = "they stay there, and cannot be read while it is a standby";
/// A note must not delay a command for long.
const PATIENCE: Duration = Duration::from_secs(3);

/// `label` names the count of keys, if the command has one.
pub(super) fn shown(preview: &nokv_replication::Preview, label: Option<&str>, more: &[String]) -> Preview {
    let mut shown = Preview::new(&preview.action).cluster(preview.cluster_id, &preview.site);
    if let Some(kept) = preview.kept_up_to {
        shown = shown.line(format!("kept up to: {} ({})", kept.0, date_of(kept.0))).field("kept_up_to", kept.0);
    }
    if let Some(label) = label {
        let count = preview.keys.map_or_else(|| "unknown".to_owned(), |keys| keys.to_string());
        shown = shown.line(format!("{label}: {count}")).field(&label.replace(' ', "_"), preview.keys);
    }
    let notes = [&preview.notes, more].concat();
    notes.iter().fold(shown, Preview::line).field("notes", notes).harmless_if(preview.is_harmless)
}

/// A note, unless `site` is known to have no raw keys.
pub(super) async fn raw_keys(site: &Site, consequence: &str) -> Option<String> {
    let verb = match timeout(PATIENCE, site.has_raw_keys()).await {
        Ok(Ok(Some(false))) => return None,
        Ok(Ok(Some(true))) => "has",
        _ => "may have",
    };
    Some(format!("{} {verb} raw keys, which are not replicated: {consequence}", site.name()))
}

/// Exit code 3 with `remedy` if one of `sites` may have changed.
pub(super) fn failure(error: Error, sites: &[&Site], remedy: &str) -> Failure {
    let failure = Failure::from(error);
    if sites.iter().any(|site| site.has_changed()) { failure.after_change(remedy) } else { failure }
}
