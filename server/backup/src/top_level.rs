//! The top level of a location: the marker of `nokv backup enable`, and the folders that are locations themselves.
//! It also decides whether a node without `--backup-location` may use it.

use std::sync::Arc;

use crate::location::Below;
use crate::run::run_folder;
use crate::{Error, Result, Storage, Target, envelope, manifest_name};

/// The marker. It has no payload, and its content is never read.
const POLICY: &str = "policy";
/// The folders of the backup format.
const FOLDERS: [&str; 4] = ["backups", "cancelled", "log", "owners"];
const PROBE: &str = "probe-";
/// A new file system has this folder.
const LOST_AND_FOUND: &str = "lost+found";
/// The number of other folders that are searched for backups.
const FOLDERS_MAX: usize = 64;

/// True if the backup format has a file with this name.
pub(crate) fn is_backup_file(name: &str) -> bool {
    match name.split_once('/') {
        Some((folder, _)) => FOLDERS.contains(&folder),
        None => name == POLICY || name.starts_with(PROBE),
    }
}

#[doc(hidden)]
impl Storage {
    /// Records that `nokv backup enable` has been run for this location.
    pub async fn mark_policy(&self) -> Result<()> {
        if self.has_policy().await? { Ok(()) } else { self.write(POLICY, &[]).await }
    }

    /// True if `nokv backup enable` has ever been run for this location.
    pub async fn has_policy(&self) -> Result<bool> {
        match self.target.find(POLICY).await {
            Err(Error::NotFound { .. }) => Ok(false),
            found => found.map(|()| true),
        }
    }

    /// Why a node without `--backup-location` must not use this location, as the end of a sentence.
    pub async fn objection(&self) -> Result<Option<&'static str>> {
        if let Some(objection) = self.target.objection().await? {
            return Ok(Some(objection));
        }
        if self.is_location().await? {
            return Ok(None);
        }
        let listing = self.target.list("").await?;
        let is_empty = listing.files.iter().all(|file| file.starts_with(PROBE))
            && listing.folders.iter().all(|folder| folder == LOST_AND_FOUND);
        Ok((!is_empty).then_some("is not empty and has no backups; choose an empty directory, or one with backups"))
    }

    /// True if NoKV has written a claim, a log or a backup here. Other programs also have folders `backups/NUMBER`.
    async fn is_location(&self) -> Result<bool> {
        if self.owners().await?.last_file().is_some() {
            return Ok(true);
        }
        for history in self.log_clusters().await? {
            if self.has_log(history).await? {
                return Ok(true);
            }
        }
        for id in self.backup_ids().await? {
            for name in [manifest_name(id), format!("{}/plan", run_folder(id))] {
                match self.target.get(&name).await {
                    Ok(file) if envelope::is_sealed(&file) => return Ok(true),
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(false)
    }

    /// The folders of this location that have a later backup or log than the location itself.
    pub async fn newer_folders(&self) -> Vec<String> {
        let mut folders = self.target.list("").await.unwrap_or_default().folders;
        folders.retain(|folder| !FOLDERS.contains(&folder.as_str()));
        let open = |folder: String| (Below::folder(self.target.clone(), &folder), folder);
        let others = Vec::from_iter(folders.into_iter().rev().take(FOLDERS_MAX).map(open));
        self.newer_among(others).await
    }

    /// The names of the `others` that have a later backup or log than this location.
    /// The result is only a hint, so a target that cannot be read is skipped.
    pub(crate) async fn newer_among(&self, others: Vec<(Arc<dyn Target>, String)>) -> Vec<String> {
        if others.is_empty() {
            return Vec::new();
        }
        let (own, mut newer) = (self.last_written().await.unwrap_or(u64::MAX), Vec::new());
        for (target, name) in others {
            if Self::new(target, None).last_written().await.is_ok_and(|timestamp| timestamp > own) {
                newer.push(name);
            }
        }
        newer
    }

    /// The latest timestamp in the names of backups and segments. It needs no key.
    async fn last_written(&self) -> Result<u64> {
        let mut last = self.backup_ids().await?.pop_last().unwrap_or(0);
        for history in self.log_clusters().await? {
            last = self.segments(history).await?.iter().fold(last, |last, segment| last.max(segment.to));
        }
        Ok(last)
    }
}
