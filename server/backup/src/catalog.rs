//! The backups of a location: listing and verifying them.
//! The catalog is the folders themselves; there is no index that could be lost.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;

use crate::storage::BACKUPS;
use crate::{Error, Manifest, Result, Run, Storage};

/// Small files that are read at once.
pub(crate) const READS_MAX: usize = 8;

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
    /// The cluster, or a later history of it.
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
    /// The history in which it lies, if that is known.
    #[doc(hidden)]
    pub fn history(&self) -> Option<u64> {
        match self.state {
            State::Complete(Summary { cluster_id, .. }) | State::Unfinished(Run { cluster_id, .. }) => Some(cluster_id),
            State::Deleting | State::Damaged(_) => None,
        }
    }
}

impl Storage {
    pub(crate) async fn backup_ids(&self) -> Result<BTreeSet<u64>> {
        Ok(self.target.list(BACKUPS).await?.folders.iter().filter_map(|folder| folder.parse().ok()).collect())
    }

    /// All backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<Entry>> {
        let (ids, mut entries) = (self.backup_ids().await?, Vec::new());
        for chunk in Vec::from_iter(ids.iter().copied()).chunks(READS_MAX) {
            let reads = Vec::from_iter(chunk.iter().map(|&id| self.state_of_folder(id)));
            let states = try_join_all(reads).await?;
            entries.extend(chunk.iter().zip(states).filter_map(|(&id, state)| Some(Entry { id, state: state? })));
        }
        let cancelled = self.cancelled(&ids).await?;
        entries
            .iter_mut()
            .filter(|entry| cancelled.contains(&entry.id))
            .for_each(|entry| entry.state = State::Deleting);
        Ok(entries)
    }

    /// The newest backup that is `wanted`. Older ones are not read.
    #[doc(hidden)]
    pub async fn newest(&self, wanted: &(dyn Fn(&Entry) -> bool + Sync)) -> Result<Option<Entry>> {
        self.newest_before(u64::MAX, wanted).await
    }

    /// The same among the backups that are older than `timestamp`.
    #[doc(hidden)]
    pub async fn newest_before(
        &self,
        timestamp: u64,
        wanted: &(dyn Fn(&Entry) -> bool + Sync),
    ) -> Result<Option<Entry>> {
        for &id in self.backup_ids().await?.range(..timestamp).rev() {
            let entry = self.state_of_folder(id).await?.map(|state| Entry { id, state });
            if entry.as_ref().is_some_and(wanted) && !self.is_cancelled(id).await? {
                return Ok(entry);
            }
        }
        Ok(None)
    }

    /// The state of the backup `id`; `None` if it has no file.
    pub async fn state(&self, id: u64) -> Result<Option<State>> {
        match self.state_of_folder(id).await? {
            Some(_) if self.is_cancelled(id).await? => Ok(Some(State::Deleting)),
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
}
