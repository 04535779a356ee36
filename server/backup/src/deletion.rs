//! Which backups retention or an administrator may delete, and deleting them.
//! Each decision reads the catalog once. A backup takes the place of another only after all its files were read,
//! with the part of the log that it needs for that.

use std::collections::BTreeSet;

use crate::intact::IsDamaged;
use crate::log_markers::lost_segments;
use crate::run::run_folder;
use crate::storage::BACKUPS;
use crate::{Catalog, Entry, Error, ReadBack, Result, Run, State, Storage, Summary, manifest_name};

/// Backups that may be deleted.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// Newest first, which is the order in which to delete them.
    pub ids: Vec<u64>,
    /// What the decision is based on.
    pub catalog: Catalog,
}

impl Deletion {
    /// The intact backups that remain.
    pub fn remaining(&self) -> Vec<Entry> {
        let doomed = BTreeSet::from_iter(&self.ids);
        self.catalog.intact().into_iter().filter(|entry| !doomed.contains(&entry.id)).collect()
    }

    /// The remaining backups that need no log to restore a moment after `cutoff`. They are older than the backup that
    /// was verified in place of those in `ids`. Such a backup is manual, or the parent of a manual backup.
    pub fn superseded(&self, cutoff: u64) -> Vec<u64> {
        let Some((_, last, kept)) = self.neighbours() else { return Vec::new() };
        let is_whole = |it: &&Entry| matches!(it.state, State::Complete(it) if !it.overlapped);
        let base = kept.iter().find(|it| it.id > last.id).filter(is_whole).filter(|it| it.id <= cutoff);
        let base = base.map_or(0, |it| it.id);
        kept.iter().filter(is_whole).map(|it| it.id).filter(|&id| id < base).collect()
    }

    /// The oldest and the newest complete backup in `ids`, and the intact ones of their history that remain.
    fn neighbours(&self) -> Option<(&Entry, &Entry, Vec<Entry>)> {
        let is_doomed = |it: &&Entry| matches!(it.state, State::Complete(_)) && self.ids.contains(&it.id);
        let entries = &self.catalog.entries;
        let (first, last) = (entries.iter().find(is_doomed)?, entries.iter().rfind(is_doomed)?);
        Some((first, last, self.remaining().into_iter().filter(|it| it.history() == last.history()).collect()))
    }

    /// Reads the backups that take the place of those in `ids`: the later ones up to `cutoff`, and the next that
    /// restores a moment. If there is none, it is the last earlier one. True if it has found a new defect.
    async fn read_replacements(&mut self, cutoff: u64, read_back: &mut ReadBack<'_>) -> Result<bool> {
        let Some((first, last, kept)) = self.neighbours() else { return Ok(false) };
        let mut ids = BTreeSet::from_iter(kept.iter().map(|it| it.id).filter(|id| (first.id..=cutoff).contains(id)));
        let (earlier, later): (Vec<_>, Vec<_>) = kept.into_iter().partition(|it| it.id < last.id);
        let (parent, known) = (first.parent(), self.catalog.without_log.len());
        ids.extend(later.first().map(|it| it.id));
        for Entry { id, state } in later.into_iter().chain(earlier.into_iter().rev()) {
            if matches!(state, State::Complete(it) if it.overlapped)
                && let Some(error) = read_back.log_defect(id, id).await?
            {
                self.catalog.without_log.insert(id, error);
                continue;
            }
            // A backup is no better than its parent.
            ids.extend((id != parent).then_some(id));
            break;
        }
        Ok(read_back.finds_damage(&mut self.catalog, ids).await? || self.catalog.without_log.len() > known)
    }

    /// The missing or damaged file that keeps the backup `id` from being restored.
    fn damage(&self, id: u64) -> Option<&Error> {
        let Catalog { broken, without_log, .. } = &self.catalog;
        broken.get(&id).or(without_log.get(&id).filter(|error| error.damaged_file().is_some()))
    }

    /// Refuses to delete an intact backup if all newer ones of its history are broken, or all others.
    fn check_remaining(&self) -> Result<()> {
        let Self { ids, catalog } = self;
        let Some(last) = catalog.intact().into_iter().rfind(|entry| ids.contains(&entry.id)) else { return Ok(()) };
        for (after, which) in [(last.id, "newer"), (0, "other")] {
            let counts = |it: &&Entry| it.id > after && it.history() == last.history() && !ids.contains(&it.id);
            let broken = catalog.entries.iter().filter(counts).find_map(|it| Some((it.id, self.damage(it.id)?)));
            let has_intact = self.remaining().iter().filter(counts).any(|it| self.damage(it.id).is_none());
            if let Some((other, error)) = broken.filter(|_| !has_intact) {
                return Err(Error::Refused(format!(
                    "cannot delete backup {}: no {which} backup is intact ({error}); create a backup, or delete backup \
                     {other} first",
                    last.id
                )));
            }
        }
        Ok(())
    }
}

impl Entry {
    /// The parent of a complete backup, or 0.
    pub(crate) fn parent(&self) -> u64 {
        if let State::Complete(backup) = self.state { backup.parent } else { 0 }
    }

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
    /// The result of [`expired`], without the backups that a log needs to restore a moment after `cutoff`.
    pub async fn expired(&self, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        Ok(self.plan_retention(cluster_id, cutoff, true, &|_| false, &mut ReadBack::new(self)).await?.ids)
    }

    /// As [`Storage::expired`], for a location without a schedule: the backups of an earlier schedule are kept.
    pub async fn expired_automatic(&self, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        Ok(self.plan_retention(cluster_id, cutoff, false, &|_| false, &mut ReadBack::new(self)).await?.ids)
    }

    /// What retention deletes.
    #[doc(hidden)]
    pub async fn plan_retention(
        &self,
        cluster_id: u64,
        cutoff: u64,
        has_schedule: bool,
        is_damaged: IsDamaged<'_>,
        read_back: &mut ReadBack<'_>,
    ) -> Result<Deletion> {
        let mut catalog = Catalog { entries: self.backups().await?, ..Catalog::default() };
        for entry in &mut catalog.entries {
            if let State::Complete(Summary { scheduled, .. }) | State::Unfinished(Run { scheduled, .. }) =
                &mut entry.state
            {
                *scheduled &= has_schedule;
            }
        }
        // Files are looked for only when something is to be given up.
        if self.expired_among(&catalog, cluster_id, cutoff).await?.is_empty() {
            return Ok(Deletion { ids: Vec::new(), catalog });
        }
        let mut deletion = Deletion { ids: Vec::new(), catalog: self.catalog(catalog.entries, is_damaged).await? };
        loop {
            deletion.ids = self.expired_among(&deletion.catalog, cluster_id, cutoff).await?;
            if !deletion.read_replacements(cutoff, read_back).await? {
                return Ok(deletion);
            }
        }
    }

    async fn expired_among(&self, catalog: &Catalog, cluster_id: u64, cutoff: u64) -> Result<Vec<u64>> {
        let (mut entries, intact) = (catalog.entries.clone(), catalog.intact());
        // A backup that overlapped a range deletion may restore no moment, and must not replace the last one that does.
        let mut last_usable = None;
        if entries.iter().any(|entry| matches!(entry.state, State::Complete(it) if it.overlapped)) {
            let bases = self.bases(&intact, cluster_id).await?;
            last_usable = bases
                .iter()
                .filter(|(_, window)| window.from <= window.to)
                .map(|&(id, _)| id)
                .rfind(|id| !catalog.without_log.contains_key(id));
        }
        // A backup that overlapped a range deletion counts from that on: no earlier one leads past the deletion.
        for entry in entries.iter_mut().filter(|entry| entry.id <= cutoff) {
            if let State::Complete(Summary { overlapped, .. }) = &mut entry.state {
                // A broken one never counts.
                *overlapped = catalog.broken.contains_key(&entry.id)
                    || *overlapped && self.manifest(entry.id).await?.consistent_from() > cutoff;
            }
        }
        loop {
            let ids = expired(&entries, cluster_id, cutoff);
            let needed = match last_usable.filter(|id| ids.contains(id)) {
                Some(id) => Some(id),
                None => self.needed_by_log(&intact, &ids.iter().copied().collect(), cutoff).await?,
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
        let deletion = self.plan_deletion(id, with_dependents, cutoff, &|_| false, &mut ReadBack::new(self)).await?;
        for &id in &deletion.ids {
            self.delete_planned(&deletion, id).await?;
        }
        Ok(deletion.ids)
    }

    /// The checks of [`Storage::delete_before`]. It changes nothing.
    #[doc(hidden)]
    pub async fn plan_deletion(
        &self,
        id: u64,
        with_dependents: bool,
        cutoff: u64,
        is_damaged: IsDamaged<'_>,
        read_back: &mut ReadBack<'_>,
    ) -> Result<Deletion> {
        let catalog = self.catalog(self.backups().await?, is_damaged).await?;
        if catalog.entries.iter().all(|entry| entry.id != id) {
            return Err(Error::NotFound { file: manifest_name(id) });
        }
        let mut doomed = BTreeSet::from([id]);
        for entry in &catalog.entries {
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
        let mut deletion = Deletion { ids: doomed.iter().rev().copied().collect(), catalog };
        while deletion.read_replacements(0, read_back).await? {}
        let checked = loop {
            let checked =
                deletion.check_remaining().and(self.check_log_before(&mut deletion, cutoff, read_back).await?);
            // If it is damaged too, there is no reason to keep it.
            if checked.is_ok() || !read_back.finds_damage(&mut deletion.catalog, doomed.clone()).await? {
                break checked;
            }
        };
        if let Some(base) = self.needed_by_log(&deletion.catalog.intact(), &doomed, cutoff).await? {
            return Err(Error::Refused(format!(
                "cannot delete backup {id}: the log backup cannot be restored without backup {base}; create a backup \
                 and wait until the log's checkpoint passes it, or stop the log backup and use --with-log"
            )));
        }
        checked.map(|()| deletion)
    }

    /// The moments after a deleted backup are restored from the one before it. Refuses the deletion of an intact backup
    /// if that one is damaged, or the log between the two.
    async fn check_log_before(
        &self,
        deletion: &mut Deletion,
        cutoff: u64,
        read_back: &mut ReadBack<'_>,
    ) -> Result<Result<()>> {
        let Deletion { ids, catalog } = deletion;
        let doomed = Vec::from_iter(catalog.intact().into_iter().filter(|it| ids.contains(&it.id)));
        let Some((id, history)) = doomed.last().and_then(|it| Some((it.id, it.history()?))) else { return Ok(Ok(())) };
        let log = self.log(history).await?;
        let interval = log.extent().into_iter().find(|&(from, to)| from <= id && id.max(cutoff) < to);
        let is_base = |it: &&Entry| {
            matches!(it.state, State::Complete(it) if it.cluster_id == history)
                && interval.is_some_and(|(from, _)| (from..id).contains(&it.id))
                && !ids.contains(&it.id)
        };
        let Some(base) = catalog.entries.iter().rfind(is_base).map(|it| it.id) else { return Ok(Ok(())) };
        if doomed.iter().all(|it| it.parent() != base) {
            read_back.finds_damage(catalog, BTreeSet::from([base])).await?;
        }
        let lost = log.lost().into_iter().find(|&(from, to)| base < to && from < id);
        let damage = match catalog.broken.get(&base).cloned().or(lost.map(|it| lost_segments(history, it))) {
            None => read_back.log_defect(base, id).await?.filter(|error| error.damaged_file().is_some()),
            damage => damage,
        };
        Ok(damage.filter(|_| !catalog.broken.contains_key(&id)).map_or(Ok(()), |error| {
            Err(Error::Refused(format!(
                "cannot delete backup {id}: the log after it cannot be restored from backup {base} ({error}); delete \
                 backup {base} first"
            )))
        }))
    }

    /// False if a backup that was to remain has been deleted since the decision.
    #[doc(hidden)]
    pub async fn is_up_to_date(&self, deletion: &Deletion) -> Result<bool> {
        let existing = self.backup_ids().await?;
        Ok(deletion.remaining().iter().all(|entry| existing.contains(&entry.id)))
    }

    /// Deletes the next backup of `deletion`.
    #[doc(hidden)]
    pub async fn delete_planned(&self, deletion: &Deletion, id: u64) -> Result<()> {
        self.begin_deletion(deletion, id).await?;
        self.finish_deletion(id).await
    }

    /// The first step of [`Storage::delete_planned`], after which nothing can use the backup.
    #[doc(hidden)]
    pub async fn begin_deletion(&self, Deletion { ids, catalog }: &Deletion, id: u64) -> Result<()> {
        let marker = deleting_name(id);
        if ids.last() == Some(&id) {
            self.forget_cancelled(id, &catalog.entries).await?;
        }
        if catalog.entries.iter().any(|entry| entry.id == id && matches!(entry.state, State::Unfinished(_))) {
            self.cancel(id).await?;
        }
        let is_marked = self.mark(&marker).await?;
        self.target.delete(&manifest_name(id)).await?;
        if !is_marked {
            // Without the marker, an interruption leaves a backup that is listed as damaged.
            self.mark(&marker).await?;
        }
        Ok(())
    }

    /// The second step, which takes longer.
    #[doc(hidden)]
    pub async fn finish_deletion(&self, id: u64) -> Result<()> {
        let (folder, marker) = (format!("{BACKUPS}/{id}"), deleting_name(id));
        self.delete_files(&run_folder(id), |_| false).await?;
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
