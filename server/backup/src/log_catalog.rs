//! The logs of a location as a whole: the times that can be restored, verifying every file, and deleting the files
//! that no backup needs.

use std::collections::BTreeSet;

use crate::catalog::Tally;
use crate::log::{Break, LOGS, Listed, data_folder, gaps};
use crate::{Entry, Error, Result, State, Storage};

/// An interval of timestamps to which all keys can be restored. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The cluster.
    pub cluster_id: u64,
    /// The timestamp of a backup.
    pub from: u64,
    /// The end of the log, the start of a gap, or the last timestamp before a range deletion.
    pub to: u64,
}

impl Storage {
    /// The clusters that have a log here.
    async fn log_clusters(&self) -> Result<Vec<u64>> {
        Ok(self.target.list(LOGS).await?.folders.iter().filter_map(|folder| folder.parse().ok()).collect())
    }

    /// The intervals that the logs add to the backups in `entries`, oldest first for each cluster.
    /// Only segments with breaks are read, so other damage is not noticed.
    pub async fn windows(&self, entries: &[Entry]) -> Result<Vec<Window>> {
        let mut windows: Vec<Window> = Vec::new();
        for cluster_id in self.log_clusters().await? {
            let listed = self.segments(cluster_id).await?;
            let (intervals, mut breaks) = (crate::log::intervals(&listed), Vec::new());
            for listed in listed.iter().filter(|listed| listed.has_breaks) {
                match self.segment(listed).await {
                    Ok(segment) => breaks.extend(segment.breaks),
                    Err(error) if error.is_retryable() => return Err(error),
                    Err(_) => breaks.push(Break { after: listed.from, timestamp: listed.to, ..Break::default() }),
                }
            }
            let is_base = |entry: &&Entry| matches!(entry.state, State::Complete(it) if it.cluster_id == cluster_id);
            for from in entries.iter().filter(is_base).map(|entry| entry.id) {
                let Some(&(_, end)) = intervals.iter().find(|(start, end)| (*start..*end).contains(&from)) else {
                    continue;
                };
                let to = breaks.iter().filter(|it| it.timestamp > from).fold(end, |to, it| to.min(it.after));
                match windows.last_mut().filter(|last| last.cluster_id == cluster_id && from <= last.to) {
                    Some(last) => last.to = last.to.max(to),
                    None => windows.extend((to > from).then_some(Window { cluster_id, from, to })),
                }
            }
        }
        Ok(windows)
    }

    /// Reads every segment, and every file that one names.
    pub(crate) async fn verify_logs(&self, tally: &mut Tally<'_>) -> Result<()> {
        for cluster_id in self.log_clusters().await? {
            let (listed, mut read) = (self.segments(cluster_id).await?, BTreeSet::new());
            for gap in gaps(cluster_id, &listed) {
                match gap.missing {
                    Some(file) => tally.count(Err(Error::NotFound { file }))?,
                    None => tally.verified.gaps.push((gap.from, gap.to)),
                }
            }
            for listed in &listed {
                let segment = match self.segment(listed).await {
                    // Retention has deleted it meanwhile.
                    Err(Error::NotFound { .. }) => continue,
                    segment => segment,
                };
                tally.count(segment.as_ref().map(drop).map_err(Error::clone))?;
                for file in segment.iter().flat_map(|it| &it.files).filter(|file| read.insert(file.name.clone())) {
                    let result = self.read_data(file).await.map(drop);
                    if result.is_ok() || !matches!(self.segment(listed).await, Err(Error::NotFound { .. })) {
                        tally.count(result)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes the part of each log that precedes its oldest backup, and returns the number of files. Backups from
    /// before the start of a log do not count. A log without any backup is deleted only if `is_stopped`, by which the
    /// caller asserts that no log is being written.
    pub async fn prune_logs(&self, is_stopped: bool) -> Result<u64> {
        let mut deleted = 0;
        for cluster_id in self.log_clusters().await? {
            // Segments first: a backup that starts later is newer than all of them.
            let listed = self.segments(cluster_id).await?;
            let start = listed.first().map_or(u64::MAX, |first| first.from);
            let may_be_base = |entry: &&Entry| match &entry.state {
                State::Complete(backup) => backup.cluster_id == cluster_id,
                State::Unfinished(run) => run.cluster_id == cluster_id,
                State::Damaged(_) => true,
                State::Deleting => false,
            };
            let entries = self.backups().await?;
            let oldest = entries.iter().filter(may_be_base).map(|entry| entry.id).find(|&id| id >= start);
            if let Some(oldest) = oldest.or(is_stopped.then_some(u64::MAX)) {
                deleted += self.prune_log(cluster_id, &listed, oldest, is_stopped).await?;
            }
        }
        Ok(deleted)
    }

    /// Deletes the segments that end at or before `oldest`, each before its files, so that no segment lacks a file.
    async fn prune_log(&self, cluster_id: u64, listed: &[Listed], oldest: u64, is_stopped: bool) -> Result<u64> {
        let (doomed, kept): (Vec<_>, Vec<_>) = listed.iter().partition(|listed| listed.to <= oldest);
        let (folder, mut deleted) = (data_folder(cluster_id), 0);
        for listed in &doomed {
            let files = match self.segment(listed).await {
                Err(error) if error.is_retryable() => return Err(error),
                // The files of a damaged segment go when the rest of its run has.
                segment => segment.unwrap_or_default().files,
            };
            self.target.delete(&listed.name).await?;
            deleted += 1;
            // The next segment names the others too.
            for file in files.iter().filter(|file| file.commit_ts_max <= listed.to && file.name.starts_with(&folder)) {
                self.target.delete(&file.name).await?;
                deleted += 1;
            }
        }
        if doomed.is_empty() && !is_stopped {
            return Ok(deleted);
        }
        // What writers that have ended have left: failed uploads, and files that no segment came to name.
        let in_use: BTreeSet<_> = kept.iter().map(|listed| listed.run).collect();
        let newest = listed.iter().map(|listed| listed.run).max().unwrap_or(0);
        for file in self.target.list(&folder).await?.files {
            let run = file.split_once('-').and_then(|(run, _)| run.parse::<u64>().ok());
            if run.is_some_and(|run| (is_stopped || run < newest) && !in_use.contains(&run)) {
                self.target.delete(&format!("{folder}/{file}")).await?;
                deleted += 1;
            }
        }
        Ok(deleted)
    }
}
