//! The backups of a location: listing, verifying and deleting them, and which ones a retention period has expired.
//! The catalog is the folders themselves; there is no index that could be lost.

use std::collections::BTreeSet;

use crate::run::run_folder;
use crate::storage::BACKUPS;
use crate::{Error, Manifest, Result, Run, Storage, manifest_name};

/// One backup of a location.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Its id, which is its timestamp.
    pub id: u64,
    /// Its state.
    pub state: State,
}

/// The state of a backup, judged without reading data files.
#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// It has a manifest.
    Complete(Summary),
    /// It is running, was interrupted, or has failed.
    Unfinished(Run),
    /// Its deletion was interrupted, or an upload has arrived after it.
    Deleting,
    /// Its manifest is missing or cannot be read.
    Damaged(Error),
}

/// The totals of a manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The parent; 0 in a full backup.
    pub parent: u64,
    /// The cluster.
    pub cluster_id: u64,
    /// True if the schedule made it.
    pub scheduled: bool,
    /// True if it was made after a range deletion, without a schedule.
    pub automatic: bool,
    /// True if a range was deleted or restored while it was running, so that it may lack keys.
    pub overlapped: bool,
    /// Data files.
    pub files: u64,
    /// Their size as stored.
    pub size: u64,
    /// Their records.
    pub records: u64,
    /// The raw pairs among those.
    pub raw_pairs: u64,
}

/// The result of verifying backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Intact files, including manifests.
    pub files: u64,
    /// One error for each file that is not intact.
    pub problems: Vec<Error>,
    /// Intervals (from, to] that a log lacks, and in which it may have been stopped.
    pub gaps: Vec<(u64, u64)>,
}

/// A verification that is running.
pub(crate) struct Tally<'a> {
    pub(crate) verified: Verified,
    on_file: &'a mut (dyn FnMut(&Verified) + Send),
}

impl Tally<'_> {
    /// Adds the result of reading a file. Fails if the location is unavailable.
    pub(crate) fn count(&mut self, result: Result<()>) -> Result<()> {
        match result {
            Ok(()) => self.verified.files += 1,
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => self.verified.problems.push(error),
        }
        (self.on_file)(&self.verified);
        Ok(())
    }
}

impl Manifest {
    /// Its totals.
    pub fn summary(&self) -> Summary {
        let Self { parent, cluster_id, scheduled, automatic, .. } = *self;
        let overlapped = self.consistent_from() > self.timestamp;
        let empty = Summary { parent, cluster_id, scheduled, automatic, overlapped, ..Summary::default() };
        self.files().fold(empty, |sum, file| Summary {
            files: sum.files + 1,
            size: sum.size.saturating_add(file.size),
            records: sum.records.saturating_add(file.records),
            raw_pairs: sum.raw_pairs.saturating_add(file.raw.pairs),
            ..sum
        })
    }
}

impl Entry {
    /// True if it needs one of `ids`, or may need one because its manifest cannot be read.
    fn may_need(&self, ids: &BTreeSet<u64>) -> bool {
        match &self.state {
            State::Complete(Summary { parent, .. }) | State::Unfinished(Run { parent, .. }) => ids.contains(parent),
            State::Deleting => false,
            State::Damaged(_) => ids.first().is_some_and(|&oldest| oldest < self.id),
        }
    }
}

/// The scheduled and automatic backups of `cluster_id` that are not needed to restore any moment from `cutoff` on,
/// newest first. So the last backup before `cutoff` is kept, and all that a kept backup depends on.
/// A scheduled backup is superseded only by a scheduled one, and an automatic backup by any.
pub fn expired(entries: &[Entry], cluster_id: u64, cutoff: u64) -> Vec<u64> {
    /// What the newer backups of some kind provide.
    #[derive(Clone, Copy, Default)]
    struct Newer {
        has_complete: bool,
        covers_cutoff: bool,
    }
    let (mut expired, mut needed) = (Vec::new(), BTreeSet::new());
    let (mut scheduled, mut any) = (Newer::default(), Newer::default());
    for entry in entries.iter().rev() {
        let (is_expired, parent) = match &entry.state {
            State::Complete(backup) if backup.cluster_id == cluster_id => {
                let is_expired = backup.scheduled && scheduled.covers_cutoff || backup.automatic && any.covers_cutoff;
                for newer in [&mut any].into_iter().chain(backup.scheduled.then_some(&mut scheduled)) {
                    newer.has_complete = true;
                    newer.covers_cutoff |= entry.id <= cutoff && !backup.overlapped;
                }
                (is_expired, backup.parent)
            }
            State::Complete(backup) => (false, backup.parent),
            State::Unfinished(run) => {
                let is_superseded = run.scheduled && scheduled.has_complete || run.automatic && any.has_complete;
                (is_superseded && run.cluster_id == cluster_id, run.parent)
            }
            State::Deleting => (true, 0),
            // It may depend on any older backup.
            State::Damaged(_) => break,
        };
        if is_expired && !needed.contains(&entry.id) {
            expired.push(entry.id);
        } else {
            needed.insert(parent);
        }
    }
    expired
}

fn deleting_name(id: u64) -> String {
    format!("{BACKUPS}/{id}/deleting")
}

impl Storage {
    pub(crate) async fn backup_ids(&self) -> Result<BTreeSet<u64>> {
        Ok(self.target.list(BACKUPS).await?.folders.iter().filter_map(|folder| folder.parse().ok()).collect())
    }

    /// All backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<Entry>> {
        let (ids, mut entries) = (self.backup_ids().await?, Vec::new());
        for &id in &ids {
            entries.extend(self.state_of_folder(id).await?.map(|state| Entry { id, state }));
        }
        let cancelled = self.cancelled(&ids).await?;
        entries
            .iter_mut()
            .filter(|entry| cancelled.contains(&entry.id))
            .for_each(|entry| entry.state = State::Deleting);
        Ok(entries)
    }

    /// The state of the backup `id`; `None` if it has no file.
    pub async fn state(&self, id: u64) -> Result<Option<State>> {
        match self.state_of_folder(id).await? {
            Some(_) if self.cancelled(&[id].into()).await?.contains(&id) => Ok(Some(State::Deleting)),
            state => Ok(state),
        }
    }

    async fn state_of_folder(&self, id: u64) -> Result<Option<State>> {
        let of = |manifest: Result<Manifest>| match manifest {
            Ok(manifest) => Ok(Some(State::Complete(manifest.summary()))),
            Err(error) if error.is_retryable() => Err(error),
            Err(error) => Ok(Some(State::Damaged(error))),
        };
        match self.manifest(id).await {
            Err(Error::NotFound { .. }) => {}
            manifest => return of(manifest),
        }
        if self.target.list(&format!("{BACKUPS}/{id}")).await?.files.iter().any(|file| file == "deleting") {
            return Ok(Some(State::Deleting));
        }
        match self.run(id).await {
            Ok(run) => Ok(Some(State::Unfinished(run))),
            // Some servers keep empty folders.
            Err(Error::NotFound { .. }) if self.data_files(id).await?.is_empty() => match self.manifest(id).await {
                Err(Error::NotFound { .. }) => Ok(None),
                manifest => of(manifest),
            },
            // It may have been completed meanwhile.
            Err(Error::NotFound { .. }) => of(self.manifest(id).await),
            Err(error) => of(Err(error)),
        }
    }

    /// Reads every file of the backup `id` and of those that it depends on.
    pub async fn verify(&self, id: u64) -> Result<Verified> {
        self.verify_all(&[id], false, &mut |_| {}).await
    }

    /// Reads every file of these backups and of those that they depend on, once, and `with_logs` those of all logs.
    /// `on_file` gets the totals so far.
    pub async fn verify_all(
        &self,
        ids: &[u64],
        with_logs: bool,
        on_file: &mut (dyn FnMut(&Verified) + Send),
    ) -> Result<Verified> {
        let mut pending = BTreeSet::from_iter(ids.iter().copied());
        let mut tally = Tally { verified: Verified::default(), on_file };
        while let Some(id) = pending.pop_last() {
            let manifest = self.manifest(id).await;
            tally.count(manifest.as_ref().map(drop).map_err(Error::clone))?;
            let Ok(manifest) = manifest else { continue };
            pending.extend(Some(manifest.parent).filter(|&parent| parent != 0));
            for file in manifest.files() {
                tally.count(self.read_data(file).await.map(drop))?;
            }
        }
        if with_logs {
            self.verify_logs(&mut tally).await?;
        }
        Ok(tally.verified)
    }

    /// The result of [`expired`], without the backups that a log needs to restore a moment after `cutoff`.
    pub async fn expired(&self, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        self.expired_among(self.backups().await?, cluster_id, cutoff).await
    }

    /// As [`Storage::expired`], for a location without a schedule: the backups of an earlier schedule are kept.
    pub async fn expired_automatic(&self, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        let mut entries = self.backups().await?;
        for entry in &mut entries {
            if let State::Complete(Summary { scheduled, .. }) | State::Unfinished(Run { scheduled, .. }) =
                &mut entry.state
            {
                *scheduled = false;
            }
        }
        self.expired_among(entries, cluster_id, cutoff).await
    }

    async fn expired_among(&self, mut entries: Vec<Entry>, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        // A backup that overlapped a range deletion may restore no moment, and must not replace the last one that does.
        let mut last_usable = None;
        if entries.iter().any(|entry| matches!(entry.state, State::Complete(it) if it.overlapped)) {
            let bases = self.bases(&entries, cluster_id).await?;
            last_usable = bases.iter().rfind(|(_, window)| window.from <= window.to).map(|&(id, _)| id);
        }
        // A backup that overlapped a range deletion counts from that on: no earlier one leads past the deletion.
        for entry in entries.iter_mut().filter(|entry| entry.id <= cutoff) {
            if let State::Complete(Summary { overlapped: overlapped @ true, .. }) = &mut entry.state {
                *overlapped = self.manifest(entry.id).await?.consistent_from() > cutoff;
            }
        }
        loop {
            let ids = expired(&entries, cluster_id, cutoff);
            let needed = match last_usable.filter(|id| ids.contains(id)) {
                Some(id) => Some(id),
                None => self.needed_by_log(&entries, &ids.iter().copied().collect(), cutoff).await?,
            };
            let Some(base) = needed else { return Ok(ids) };
            // It is kept like a manual backup, with all that it depends on.
            for entry in entries.iter_mut().filter(|entry| entry.id == base) {
                if let State::Complete(backup) = &mut entry.state {
                    (backup.scheduled, backup.automatic) = (false, false);
                }
            }
        }
    }

    /// The newest backup in `doomed` from which an interval of a log can be restored, if no other would remain for it.
    /// Intervals that end at or before `cutoff` are ignored.
    async fn needed_by_log(&self, entries: &[Entry], doomed: &BTreeSet<u64>, cutoff: u64) -> Result<Option<u64>> {
        let complete = Vec::from_iter(entries.iter().rev().filter_map(|entry| match entry.state {
            State::Complete(backup) => Some((entry.id, backup)),
            _ => None,
        }));
        let clusters =
            BTreeSet::from_iter(complete.iter().filter(|it| doomed.contains(&it.0)).map(|it| it.1.cluster_id));
        for cluster_id in clusters {
            let mut bases =
                BTreeSet::from_iter(complete.iter().filter(|it| it.1.cluster_id == cluster_id).map(|it| it.0));
            if complete.iter().any(|(_, backup)| backup.overlapped) {
                let windows = self.bases(entries, cluster_id).await?;
                bases = windows.iter().filter(|(_, it)| it.from <= it.to.max(cutoff)).map(|&(id, _)| id).collect();
            }
            for (from, to) in self.log(cluster_id).await?.extent().into_iter().filter(|&(_, to)| to > cutoff) {
                let within = Vec::from_iter(bases.iter().copied().filter(|id| (from..to).contains(id)));
                if !within.is_empty() && within.iter().all(|id| doomed.contains(id)) {
                    return Ok(within.last().copied());
                }
            }
        }
        Ok(None)
    }

    /// Deletes the backup `id`, and returns what was deleted, newest first. If others depend on it, they are deleted
    /// first with `with_dependents`; otherwise nothing is. An interrupted deletion can be repeated.
    /// The last backup from which an interval of a log can be restored is not deleted.
    pub async fn delete(&self, id: u64, with_dependents: bool) -> Result<Vec<u64>> {
        self.delete_before(id, with_dependents, 0).await
    }

    /// As [`Storage::delete`], but gives up the intervals of logs that end at or before `cutoff`.
    pub async fn delete_before(&self, id: u64, with_dependents: bool, cutoff: u64) -> Result<Vec<u64>> {
        let entries = self.backups().await?;
        if entries.iter().all(|entry| entry.id != id) {
            return Err(Error::NotFound { file: manifest_name(id) });
        }
        let mut doomed = BTreeSet::from([id]);
        for entry in &entries {
            match &entry.state {
                _ if !entry.may_need(&doomed) => {}
                State::Damaged(error) => {
                    let other = entry.id;
                    return Err(Error::Refused(format!(
                        "cannot delete backup {id}: backup {other} may depend on it, and cannot be read ({error}); \
                         repair or delete backup {other} first"
                    )));
                }
                _ if with_dependents => drop(doomed.insert(entry.id)),
                _ => {
                    return Err(Error::Refused(format!(
                        "cannot delete backup {id}: backup {} depends on it; delete that first, or use --cascade",
                        entry.id
                    )));
                }
            }
        }
        if let Some(base) = self.needed_by_log(&entries, &doomed, cutoff).await? {
            return Err(Error::Refused(format!(
                "cannot delete backup {id}: the log backup cannot be restored without backup {base}; create a backup \
                 and wait until the log's checkpoint passes it, or stop the log backup and use --with-log"
            )));
        }
        self.forget_cancelled(id, &entries).await?;
        for entry in entries.iter().rev().filter(|entry| doomed.contains(&entry.id)) {
            self.delete_entry(entry).await?;
        }
        Ok(doomed.into_iter().rev().collect())
    }

    async fn delete_entry(&self, Entry { id, state }: &Entry) -> Result<()> {
        let (folder, marker) = (format!("{BACKUPS}/{id}"), deleting_name(*id));
        if matches!(state, State::Unfinished(_)) {
            self.cancel(*id).await?;
        }
        let is_marked = self.mark(&marker).await?;
        self.target.delete(&manifest_name(*id)).await?;
        if !is_marked {
            // Without the marker, an interruption leaves a backup that is listed as damaged.
            self.mark(&marker).await?;
        }
        self.delete_files(&run_folder(*id), |_| false).await?;
        self.delete_files(&format!("{folder}/data"), |_| false).await?;
        self.delete_files(&folder, |name| name == marker).await?;
        self.target.delete(&marker).await
    }

    /// Writes an empty file. False if the location is full, which must not prevent a deletion.
    pub(crate) async fn mark(&self, name: &str) -> Result<bool> {
        match self.write(name, &[]).await {
            Err(error) if error.needs_operator() => Ok(false),
            written => written.map(|()| true),
        }
    }
}
