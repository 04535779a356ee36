//! The latest moment that can be restored from a location, found cheaply enough to be asked every few seconds.
//! It reads the newest chain of manifests and a few segments. Data files are looked for, but not read.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{Extension, Step, data_folder, path};
use crate::{Error, FileInfo, Manifest, Result, State, Storage};

/// The search ends after this many backups that cannot be used.
const BACKUPS_MAX: usize = 8;
/// The newest segments are read, and those with breaks. Of the others only the names are checked.
const SEGMENTS_READ: usize = 16;

/// Tells by its end whether an older segment is read as well.
type Also<'a> = &'a (dyn Fn(u64) -> bool + Sync);

/// What a restore that names no backup can reach.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Restorable {
    /// The backup from which `to` is restored; 0 if there is none.
    pub backup: u64,
    /// The latest moment to which all keys can be restored; 0 if there is none.
    pub to: u64,
    /// Why that is not the end of the log, or the newest backup; empty if it is.
    pub obstacle: String,
    /// The data files that are needed of the backup and its parents.
    pub backup_files: Vec<FileInfo>,
    /// Those of the segments that were read.
    pub log_files: Vec<FileInfo>,
    /// The end of the segment, by the names of those files and of the segments that could not be read.
    pub segment_ends: BTreeMap<String, u64>,
    /// The missing or damaged file that keeps the newest backup, or the end of the log, from being restored.
    pub damage: Option<Error>,
}

impl Restorable {
    fn end_at(&mut self, to: u64, obstacle: impl ToString) {
        if to < self.to {
            (self.to, self.obstacle) = (to, obstacle.to_string());
        }
    }

    fn end_at_damage(&mut self, to: u64, error: Error) {
        self.end_at(to, &error);
        self.damage.get_or_insert(error);
    }
}

impl Storage {
    /// The latest moment of this history that can be restored. Fails if the location is unavailable.
    #[doc(hidden)]
    pub async fn restorable(&self, cluster_id: u64, also: Also<'_>) -> Result<Restorable> {
        let (ids, mut limit, mut obstacles) = (self.backup_ids().await?, u64::MAX, Vec::new());
        let mut best =
            Restorable { obstacle: "the location has no complete backup".to_owned(), ..Restorable::default() };
        for id in (&ids - &self.cancelled(&ids).await?).into_iter().rev() {
            let manifest = match self.manifest(id).await {
                Err(Error::NotFound { .. }) if !matches!(self.state(id).await?, Some(State::Damaged(_))) => continue,
                Ok(manifest) if manifest.cluster_id != cluster_id => continue,
                manifest => manifest,
            };
            let from = manifest.as_ref().map_or(id, Manifest::consistent_from);
            match async { self.restorable_from(&manifest?, also).await }.await {
                Ok(_) if from > limit => {}
                Ok(found) => {
                    best = Restorable { to: found.to.min(limit), ..found };
                    break;
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => obstacles.push(error),
            }
            // A restore of a later moment would choose this backup.
            limit = limit.min(from.saturating_sub(1));
            if obstacles.len() == BACKUPS_MAX {
                break;
            }
        }
        if let Some(error) = obstacles.into_iter().next() {
            best.obstacle = error.to_string();
            best.damage = Some(error).filter(|it| !matches!(it, Error::Refused(_))).or(best.damage);
        }
        Ok(best)
    }

    /// True if the log of this history has a gap after the backup `id`, so that only a newer backup can use its end.
    #[doc(hidden)]
    pub async fn has_log_gap_after(&self, cluster_id: u64, id: u64) -> Result<bool> {
        let log = self.log(cluster_id).await?;
        Ok(path(&log.segments, id, u64::MAX).last().map_or(id, |step| step.to) < log.end().max(log.resumed_at()))
    }

    /// Fails if no moment can be restored from `base`.
    async fn restorable_from(&self, base: &Manifest, also: Also<'_>) -> Result<Restorable> {
        let id = base.timestamp;
        let found = self.follow_log(base, also).await?;
        if found.to < base.consistent_from() {
            let why = if found.obstacle.is_empty() { "no log backup covers that time" } else { &found.obstacle };
            return Err(Error::Refused(format!("backup {id} overlapped a range deletion or a restore, and {why}")));
        }
        let backup_files = Vec::from_iter(self.chain(id).await?.pieces().into_iter().map(|piece| piece.file));
        self.check_files(&backup_files).await?;
        Ok(Restorable { backup_files, ..found })
    }

    /// How far the log continues `base`.
    async fn follow_log(&self, base: &Manifest, also: Also<'_>) -> Result<Restorable> {
        let (backup, log) = (base.timestamp, self.log(base.cluster_id).await?);
        let mut found = Restorable { backup, to: log.end().max(backup), ..Restorable::default() };
        found.obstacle.extend(log.check_markers().err().map(|error| error.to_string()));
        let (path, mut reached, mut files) = (path(&log.segments, backup, u64::MAX), backup, Vec::new());
        for (index, &Step { to, listed, .. }) in path.iter().enumerate() {
            if reached < found.to && (listed.has_breaks || index + SEGMENTS_READ >= path.len() || also(listed.to)) {
                match self.extended_segment(listed).await {
                    Ok((segment, Extension { deletions, .. })) => {
                        for it in segment.breaks.iter().filter(|it| it.blocks(base, deletions.contains(it))) {
                            let why = format!("keys were deleted by range or restored at timestamp {}", it.timestamp);
                            found.end_at(it.after.max(reached), why);
                        }
                        found.segment_ends.extend(segment.files.iter().map(|file| (file.name.clone(), listed.to)));
                        files.extend(segment.files.into_iter().map(|file| (reached, file)));
                    }
                    Err(error) if error.is_retryable() => return Err(error),
                    Err(error) => {
                        found.segment_ends.insert(listed.name.clone(), listed.to);
                        found.end_at_damage(reached, error);
                    }
                }
            }
            reached = to;
        }
        found.end_at(reached, format!("the log has a gap after timestamp {reached}"));
        files.retain(|(_, file)| file.commit_ts_max > backup);
        if !files.is_empty() {
            let folder = data_folder(base.cluster_id);
            let existing = self.target.list(&folder).await?.files;
            let existing = BTreeSet::from_iter(existing.iter().map(|file| format!("{folder}/{file}")));
            for (reached, file) in files {
                if existing.contains(&file.name) {
                    found.log_files.push(file);
                } else {
                    let before = reached.max(file.commit_ts_min.saturating_sub(1));
                    found.end_at_damage(before, Error::NotFound { file: file.name });
                }
            }
        }
        Ok(found)
    }
}
