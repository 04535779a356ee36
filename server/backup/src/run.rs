//! An unfinished backup: `run/plan` says what it is to be, and the other files of `run/` which parts are done.
//! They let another coordinator resume it, and are deleted once the manifest exists.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use crate::storage::BACKUPS;
use crate::{ClusterMetadata, Error, Extension, Part, Result, Storage, data_name, is_before_end};

/// The plan of a backup.
#[derive(Clone, PartialEq, Message)]
pub struct Run {
    /// Its timestamp and id.
    #[prost(uint64, tag = "1")]
    pub timestamp: u64,
    /// Its parent; 0 for a full backup.
    #[prost(uint64, tag = "2")]
    pub parent: u64,
    /// Its cluster.
    #[prost(uint64, tag = "3")]
    pub cluster_id: u64,
    /// True if the schedule started it.
    #[prost(bool, tag = "4")]
    pub scheduled: bool,
    /// The cluster's metadata when it started.
    #[prost(message, required, tag = "5")]
    pub cluster: ClusterMetadata,
    /// True if it was started after a range deletion, without a schedule.
    #[prost(bool, tag = "6")]
    pub automatic: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Progress {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<Part>,
}

pub(crate) fn run_folder(id: u64) -> String {
    format!("{BACKUPS}/{id}/run")
}

impl Storage {
    /// Records the start of a backup.
    pub async fn begin(&self, run: &Run) -> Result<()> {
        self.begin_with(run, false).await
    }

    /// The same, and whether it compares raw keys.
    #[doc(hidden)]
    pub async fn begin_with(&self, run: &Run, compares_raw: bool) -> Result<()> {
        self.reuse(run.timestamp).await?;
        let payload = Extension { compares_raw, ..Extension::default() }.after(run);
        self.write(&format!("{}/plan", run_folder(run.timestamp)), &payload).await
    }

    /// The plan of the unfinished backup `id`.
    pub async fn run(&self, id: u64) -> Result<Run> {
        let name = format!("{}/plan", run_folder(id));
        Run::decode(self.read(&name).await?).map_err(|_| Error::damaged(&name, "invalid plan"))
    }

    /// Records finished parts. Progress files are read in the order of their `label`, which must be unique.
    pub async fn record_progress(&self, id: u64, label: &str, parts: Vec<Part>) -> Result<()> {
        self.write(&format!("{}/parts-{label}", run_folder(id)), &Progress { parts }.encode_to_vec()).await
    }

    /// The recorded parts, by their start. Of overlapping ones the later is kept; damaged progress is skipped, which
    /// only repeats work.
    pub async fn progress(&self, id: u64) -> Result<BTreeMap<Vec<u8>, Part>> {
        let (folder, mut parts) = (run_folder(id), BTreeMap::<Vec<u8>, Part>::new());
        for file in self.target.list(&folder).await?.files.iter().filter(|file| file.starts_with("parts-")) {
            let progress = match self.read(&format!("{folder}/{file}")).await {
                Err(error) if error.is_retryable() => return Err(error),
                payload => payload.ok().and_then(|payload| Progress::decode(payload).ok()).unwrap_or_default(),
            };
            for part in progress.parts {
                let before = parts.range(..part.start.clone()).next_back();
                let before = before.filter(|(_, old)| is_before_end(&part.start, &old.end));
                let within = parts.range(part.start.clone()..).take_while(|(start, _)| is_before_end(start, &part.end));
                let replaced: Vec<_> = before.into_iter().chain(within).map(|(start, _)| start.clone()).collect();
                for start in replaced {
                    parts.remove(&start);
                }
                parts.insert(part.start.clone(), part);
            }
        }
        Ok(parts)
    }

    /// The full names of the data files of the backup `id` that exist.
    pub async fn data_files(&self, id: u64) -> Result<BTreeSet<String>> {
        let files = self.target.list(&format!("{BACKUPS}/{id}/data")).await?.files;
        Ok(files.iter().map(|file| data_name(id, file)).collect())
    }

    /// Deletes what a complete backup does not need: its progress, and these data files of failed attempts.
    pub async fn delete_garbage(&self, id: u64, files: &BTreeSet<String>) -> Result<()> {
        self.delete_files(&format!("{BACKUPS}/{id}/data"), |name| !files.contains(name)).await?;
        self.delete_files(&run_folder(id), |_| false).await
    }
}
