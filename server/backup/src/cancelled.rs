//! Markers of the backups that were given up while unfinished. Their uploads may still arrive, even the manifest.
//! Such a backup counts as being deleted, unless it is whole: release 0.3 ignores the markers, and may complete it.

use std::collections::BTreeSet;

use nokv_percolator::Timestamp;

use crate::{Entry, Error, Result, Storage};

const FOLDER: &str = "cancelled";
/// A marker goes when a backup is deleted that is this much newer.
const KEEP_MS: u64 = 24 * 3_600_000;

fn name(id: u64) -> String {
    format!("{FOLDER}/{id}")
}

impl Storage {
    /// Gives up a backup that is unfinished, or has no file yet.
    #[doc(hidden)]
    pub async fn cancel(&self, id: u64) -> Result<()> {
        self.mark(&name(id)).await.map(drop)
    }

    /// True if the backup `id` was given up.
    #[doc(hidden)]
    pub async fn is_cancelled(&self, id: u64) -> Result<bool> {
        Ok(self.cancelled(&[id].into()).await?.contains(&id))
    }

    /// Those of the backups `ids` that were given up.
    pub(crate) async fn cancelled(&self, ids: &BTreeSet<u64>) -> Result<BTreeSet<u64>> {
        let mut cancelled = BTreeSet::new();
        for id in ids & &self.marked().await? {
            let may_be_whole = match self.manifest(id).await {
                Ok(manifest) => {
                    let existing = self.data_files(id).await?;
                    manifest.files().all(|file| existing.contains(&file.name))
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => !matches!(error, Error::NotFound { .. }),
            };
            cancelled.extend((!may_be_whole).then_some(id));
        }
        Ok(cancelled)
    }

    async fn marked(&self) -> Result<BTreeSet<u64>> {
        Ok(self.target.list(FOLDER).await?.files.iter().filter_map(|file| file.parse().ok()).collect())
    }

    /// Lets a new backup have this id: a standby repeats its timestamp while replication is stalled.
    pub(crate) async fn reuse(&self, id: u64) -> Result<()> {
        if self.marked().await?.contains(&id) {
            self.target.delete(&name(id)).await?;
        }
        Ok(())
    }

    /// Removes the markers that are much older than the backup `deleted`, and belong to none of the `entries`.
    pub(crate) async fn forget_cancelled(&self, deleted: u64, entries: &[Entry]) -> Result<()> {
        for id in self.marked().await? {
            if Timestamp(id).later(KEEP_MS).0 <= deleted && entries.iter().all(|entry| entry.id != id) {
                self.target.delete(&name(id)).await?;
            }
        }
        Ok(())
    }
}
