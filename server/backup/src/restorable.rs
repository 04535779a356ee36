//! The latest moment that can be restored from a location, found cheaply enough to be asked every few seconds.
//! It reads the newest chain of manifests and a few segments. Data files are looked for, but not read.

use std::collections::BTreeSet;

use crate::log::{data_folder, path};
use crate::{Error, Manifest, Result, State, Storage};

/// The search ends after this many backups that cannot be used.
const BACKUPS_MAX: usize = 8;
/// The newest segments are read, and those with breaks. Of the others only the names are checked.
const SEGMENTS_READ: usize = 16;

/// What a restore that names no backup can reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restorable {
    /// The backup from which `to` is restored; 0 if there is none.
    pub backup: u64,
    /// The latest moment to which all keys can be restored; 0 if there is none.
    pub to: u64,
    /// Why that is not the end of the log, or the newest backup; empty if it is.
    pub obstacle: String,
}

impl Restorable {
    fn end_at(&mut self, to: u64, obstacle: impl ToString) {
        if to < self.to {
            (self.to, self.obstacle) = (to, obstacle.to_string());
        }
    }
}

impl Storage {
    /// The latest moment of this cluster that can be restored. Fails if the location is unavailable.
    #[doc(hidden)]
    pub async fn restorable(&self, cluster_id: u64) -> Result<Restorable> {
        let (mut limit, mut obstacles) = (u64::MAX, Vec::new());
        for id in self.backup_ids().await?.into_iter().rev() {
            let manifest = match self.manifest(id).await {
                Err(Error::NotFound { .. }) if !matches!(self.state(id).await?, Some(State::Damaged(_))) => continue,
                manifest => manifest,
            };
            let from = manifest.as_ref().map_or(id, Manifest::consistent_from);
            match async { self.restorable_from(&manifest?, cluster_id).await }.await {
                Ok(_) if from > limit => {}
                Ok(Restorable { backup, to, obstacle }) => {
                    let obstacle = obstacles.into_iter().next().unwrap_or(obstacle);
                    return Ok(Restorable { backup, to: to.min(limit), obstacle });
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => obstacles.push(error.to_string()),
            }
            // A restore of a later moment would choose this backup.
            limit = limit.min(from.saturating_sub(1));
            if obstacles.len() == BACKUPS_MAX {
                break;
            }
        }
        let obstacle = obstacles.into_iter().next().unwrap_or_else(|| "the location has no complete backup".to_owned());
        Ok(Restorable { obstacle, ..Restorable::default() })
    }

    /// Fails if no moment can be restored from `base`.
    async fn restorable_from(&self, base: &Manifest, cluster_id: u64) -> Result<Restorable> {
        let id = base.timestamp;
        if base.cluster_id != cluster_id {
            return Err(Error::Refused(format!("a restore would use backup {id}, which is from another cluster")));
        }
        let found = self.follow_log(base).await?;
        if found.to < base.consistent_from() {
            let why = if found.obstacle.is_empty() { "no log backup covers that time" } else { &found.obstacle };
            return Err(Error::Refused(format!("backup {id} overlapped a range deletion or a restore, and {why}")));
        }
        let (mut listed, mut existing) = (0, BTreeSet::new());
        for piece in self.chain(id).await?.pieces() {
            if piece.backup != listed {
                (listed, existing) = (piece.backup, self.data_files(piece.backup).await?);
            }
            if !existing.contains(&piece.file.name) {
                return Err(Error::NotFound { file: piece.file.name });
            }
        }
        Ok(found)
    }

    /// How far the log continues `base`.
    async fn follow_log(&self, base: &Manifest) -> Result<Restorable> {
        let (backup, log) = (base.timestamp, self.log(base.cluster_id).await?);
        let mut found = Restorable { backup, to: log.end().max(backup), obstacle: String::new() };
        found.obstacle.extend(log.check_markers().err().map(|error| error.to_string()));
        let (path, mut reached, mut files) = (path(&log.segments, backup, u64::MAX), backup, Vec::new());
        for (index, listed) in path.iter().enumerate() {
            if reached < found.to && (listed.has_breaks || index + SEGMENTS_READ >= path.len()) {
                match self.segment_with_deletions(listed).await {
                    Ok((segment, deletions)) => {
                        for it in segment.breaks.iter().filter(|it| it.blocks(base, deletions.contains(it))) {
                            let why = format!("keys were deleted by range or restored at timestamp {}", it.timestamp);
                            found.end_at(it.after.max(reached), why);
                        }
                        files.extend(segment.files.into_iter().map(|file| (reached, file)));
                    }
                    Err(error) if error.is_retryable() => return Err(error),
                    Err(error) => found.end_at(reached, error),
                }
            }
            reached = listed.to;
        }
        found.end_at(reached, format!("the log has a gap after timestamp {reached}"));
        files.retain(|(_, file)| file.commit_ts_max > backup);
        if !files.is_empty() {
            let folder = data_folder(base.cluster_id);
            let existing = self.target.list(&folder).await?.files;
            let existing = BTreeSet::from_iter(existing.iter().map(|file| format!("{folder}/{file}")));
            for (reached, file) in files.into_iter().filter(|(_, file)| !existing.contains(&file.name)) {
                found.end_at(reached.max(file.commit_ts_min.saturating_sub(1)), Error::NotFound { file: file.name });
            }
        }
        Ok(found)
    }
}
