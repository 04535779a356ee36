//! The logs of a location as a whole: the times that can be restored, verifying every file, and deleting the files
//! that no backup needs.

use std::collections::BTreeSet;

use crate::catalog::Tally;
use crate::log::{Break, LOGS, Listed, data_folder, gaps, merged, steps};
use crate::log_markers::{Log, floor_name, lost_segments, task_name};
use crate::{Entry, Error, Manifest, Result, State, Storage};

/// An interval of timestamps to which all keys can be restored. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The cluster, or a later history of it.
    pub cluster_id: u64,
    /// The timestamp of a backup, or of the last range deletion that it overlapped.
    pub from: u64,
    /// The end of the log, the start of a gap, or the last timestamp before a range deletion.
    pub to: u64,
}

/// The assertion that a cluster's log was not being written at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoppedLog {
    /// The cluster, or a later history of it.
    pub cluster_id: u64,
    /// A timestamp from before that moment. Tasks and runs from it on may be running.
    pub at: u64,
}

fn is_doomed(listed: &Listed, oldest: Option<u64>, stopped_at: u64) -> bool {
    oldest.map_or(listed.run < stopped_at, |oldest| listed.to <= oldest)
}

/// The union of the windows of one history's backups, oldest first.
pub(crate) fn union(bases: &[(u64, Window)]) -> Vec<Window> {
    let Some(&(_, Window { cluster_id, .. })) = bases.first() else { return Vec::new() };
    let intervals = bases.iter().map(|(_, it)| (it.from, it.to)).filter(|(from, to)| from <= to);
    merged(intervals).into_iter().map(|(from, to)| Window { cluster_id, from, to }).collect()
}

impl Storage {
    /// The clusters that have a log here.
    #[doc(hidden)]
    pub async fn log_clusters(&self) -> Result<Vec<u64>> {
        Ok(self.target.list(LOGS).await?.folders.iter().filter_map(|folder| folder.parse().ok()).collect())
    }

    /// The intervals that the logs add to the backups in `entries`, oldest first.
    /// Only segments with breaks are read, so other damage is not noticed.
    pub async fn windows(&self, entries: &[Entry]) -> Result<Vec<Window>> {
        let mut windows: Vec<Window> = Vec::new();
        for cluster_id in self.log_clusters().await? {
            let bases = self.bases(entries, cluster_id).await?;
            let is_only_a_backup = |it: &Window| it.from == it.to && bases.iter().any(|&(id, _)| id == it.to);
            windows.extend(union(&bases).into_iter().filter(|window| !is_only_a_backup(window)));
        }
        windows.sort_by_key(|window| window.from);
        Ok(windows)
    }

    /// The complete backups of a cluster, each with the moments that can be restored from it. If there is none, the
    /// window ends before it begins.
    pub(crate) async fn bases(&self, entries: &[Entry], cluster_id: u64) -> Result<Vec<(u64, Window)>> {
        let listed = self.segments(cluster_id).await?;
        let (intervals, mut breaks, mut bases) = (crate::log::intervals(&listed), Vec::new(), Vec::new());
        let steps = steps(&listed);
        for step in steps.iter().filter(|step| step.listed.has_breaks) {
            match self.extended_segment(step.listed).await {
                Ok((it, more)) => {
                    breaks.extend(it.breaks.into_iter().map(|it| (step, more.deletions.contains(&it), it)))
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(_) => breaks.push((step, false, Break { timestamp: step.to, ..Break::default() })),
            }
        }
        for &Entry { id, ref state } in entries {
            let base = match state {
                State::Complete(it) if it.cluster_id != cluster_id => continue,
                State::Complete(it) if !it.overlapped => Manifest::empty(cluster_id, id),
                State::Complete(_) => match self.manifest(id).await {
                    Err(Error::NotFound { .. }) => continue,
                    manifest => manifest?,
                },
                _ => continue,
            };
            let from = base.consistent_from();
            let end = intervals.iter().find(|(start, end)| (*start..*end).contains(&id)).map_or(id, |&(_, end)| end);
            let later = breaks.iter().filter(|(step, ..)| step.to > id);
            let blocking = later.filter(|(_, is_deletion, it)| it.timestamp > from || it.blocks(&base, *is_deletion));
            let to = blocking.fold(end, |to, (step, _, it)| to.min(step.before(it))).max(id);
            bases.push((id, Window { cluster_id, from, to }));
        }
        Ok(bases)
    }

    /// Reads the markers, and reports the segments that are lost.
    async fn verify_extent(&self, log: &Log, tally: &mut Tally<'_>) -> Result<()> {
        for (_, marker) in &log.tasks {
            tally.count(marker.clone().map(drop))?;
        }
        for &floor in &log.floors {
            match self.read(&floor_name(log.cluster_id, floor)).await {
                // Retention has replaced it meanwhile.
                Err(Error::NotFound { .. }) => {}
                result => tally.count(result.map(drop))?,
            }
        }
        log.check_first_task().or_else(|error| tally.count(Err(error)))?;
        let mut lost = log.lost();
        for gap in gaps(log.cluster_id, &log.segments).into_iter().filter(|gap| gap.to > log.floor()) {
            if let Some(file) = gap.missing {
                lost.retain(|&(_, to)| to != gap.to);
                tally.count(Err(Error::NotFound { file }))?;
            } else if !lost.contains(&(gap.from, gap.to)) {
                tally.verified.gaps.push((gap.from, gap.to));
            }
        }
        lost.into_iter().try_for_each(|interval| tally.count(Err(lost_segments(log.cluster_id, interval))))
    }

    /// Reads every marker, every segment, and every file that one names.
    pub(crate) async fn verify_logs(&self, tally: &mut Tally<'_>) -> Result<()> {
        for cluster_id in self.log_clusters().await? {
            let (log, mut read) = (self.log(cluster_id).await?, BTreeSet::new());
            self.verify_extent(&log, tally).await?;
            for listed in &log.segments {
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

    /// Deletes the part of each log that precedes its oldest backup, and returns the number of segments and data files.
    /// Backups from before the start of a log are ignored. A log without any backup is deleted only if it is `stopped`.
    pub async fn prune_logs(&self, stopped: &[StoppedLog]) -> Result<u64> {
        let mut deleted = 0;
        for (log, oldest, stopped_at) in self.prunable(stopped, &[]).await? {
            deleted += self.prune_log(&log, oldest, stopped_at).await?;
        }
        Ok(deleted)
    }

    /// The same for retention: only in `history`, and not past `cutoff`, since a backup that is missing may return.
    /// The log is not kept for the `superseded` backups.
    #[doc(hidden)]
    pub async fn prune_expired_log(&self, history: u64, cutoff: u64, superseded: &[u64]) -> Result<u64> {
        match self.prunable(&[], superseded).await?.into_iter().find(|(log, ..)| log.cluster_id == history) {
            Some((log, Some(oldest), _)) => self.prune_log(&log, Some(oldest.min(cutoff)), 0).await,
            _ => Ok(0),
        }
    }

    /// The number of segments that [`Storage::prune_logs`] would delete `without` these backups.
    #[doc(hidden)]
    pub async fn prunable_segments(&self, stopped: &[StoppedLog], without: &[u64]) -> Result<u64> {
        let mut count = 0;
        for (log, oldest, stopped_at) in self.prunable(stopped, without).await? {
            count += log.segments.iter().filter(|listed| is_doomed(listed, oldest, stopped_at)).count() as u64;
        }
        Ok(count)
    }

    /// The logs that have a backup or are stopped, each with its oldest backup and [`StoppedLog::at`] or 0.
    async fn prunable(&self, stopped: &[StoppedLog], without: &[u64]) -> Result<Vec<(Log, Option<u64>, u64)>> {
        let mut logs = Vec::new();
        for cluster_id in self.log_clusters().await? {
            // Segments first: a backup that starts later is newer than all of them.
            let log = self.log(cluster_id).await?;
            let stopped_at = stopped.iter().find(|it| it.cluster_id == cluster_id).map(|it| it.at);
            let mut oldest = None;
            for id in self.backup_ids().await?.split_off(&log.start()) {
                let Some(entry) = self.state(id).await?.map(|state| Entry { id, state }) else { continue };
                let may_be_base = entry.history() == Some(cluster_id) || matches!(entry.state, State::Damaged(_));
                if may_be_base && !without.contains(&id) {
                    oldest = Some(id);
                    break;
                }
            }
            logs.extend(oldest.or(stopped_at).map(|_| (log, oldest, stopped_at.unwrap_or(0))));
        }
        Ok(logs)
    }

    /// Deletes the segments that end at or before the `oldest` backup; if there is none, those of the runs before
    /// `stopped_at`. Each goes before its files, so that no segment lacks a file.
    async fn prune_log(&self, log: &Log, oldest: Option<u64>, stopped_at: u64) -> Result<u64> {
        let (doomed, kept): (Vec<_>, Vec<_>) = log.segments.iter().partition(|it| is_doomed(it, oldest, stopped_at));
        let ended = log.tasks.iter().filter(|&&(id, _)| id < stopped_at).filter_map(|(_, it)| it.as_ref().ok());
        let ends = ended.map(|marker| marker.to).chain(doomed.iter().map(|listed| listed.to));
        let floor = oldest.or(ends.max()).unwrap_or(0).max(log.floor());
        if doomed.is_empty() && stopped_at == 0 && log.lost().first().is_none_or(|&(from, _)| from >= floor) {
            return Ok(0);
        }
        self.write(&floor_name(log.cluster_id, floor), &[]).await?;
        let (folder, mut deleted) = (data_folder(log.cluster_id), 0);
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
        // What writers that have ended have left: failed uploads, and files that no segment came to name.
        let in_use: BTreeSet<_> = kept.iter().map(|listed| listed.run).collect();
        let ended_before = log.segments.iter().fold(stopped_at, |newest, listed| newest.max(listed.run));
        // The files of lost segments stay, so that putting the segments back repairs the log.
        let is_whole = log.lost().last().is_none_or(|&(_, to)| to <= floor);
        for file in self.target.list(&folder).await?.files.into_iter().filter(|_| is_whole) {
            let run = file.split_once('-').and_then(|(run, _)| run.parse::<u64>().ok());
            if run.is_some_and(|run| run < ended_before && !in_use.contains(&run)) {
                self.target.delete(&format!("{folder}/{file}")).await?;
                deleted += 1;
            }
        }
        self.prune_markers(log, floor, in_use.first().copied(), stopped_at).await?;
        Ok(deleted)
    }

    /// Deletes the markers of tasks that have ended below `floor` and before `oldest_run`, and the lower floors.
    async fn prune_markers(&self, log: &Log, floor: u64, oldest_run: Option<u64>, stopped_at: u64) -> Result<()> {
        let mut is_empty = oldest_run.is_none();
        for (index, (id, marker)) in log.tasks.iter().enumerate() {
            let end = log.tasks.get(index + 1).map(|&(next, _)| next).or((*id < stopped_at).then_some(stopped_at));
            let has_ended = end.is_some_and(|end| oldest_run.is_none_or(|run| end <= run));
            if has_ended && !marker.as_ref().is_ok_and(|marker| marker.to > floor) {
                self.target.delete(&task_name(log.cluster_id, *id)).await?;
            } else {
                is_empty = false;
            }
        }
        let last = (is_empty && stopped_at != 0).then_some(floor);
        for floor in log.floors.iter().copied().filter(|&lower| lower < floor).chain(last) {
            self.target.delete(&floor_name(log.cluster_id, floor)).await?;
        }
        Ok(())
    }
}
