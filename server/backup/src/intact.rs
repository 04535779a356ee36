//! Whether backups are intact. A manifest alone does not make a backup usable.
//! Data files are looked for with one listing for each folder. They are read only before a deletion.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, try_join_all};
use nokv_engine::failpoint;

use crate::catalog::READS_MAX;
use crate::failpoints::{TRUST_CONTENT, TRUST_MANIFESTS};
use crate::{Entry, Error, FileInfo, Manifest, Result, State, Storage, manifest_name};

/// Tells by its name whether a file was found damaged.
pub(crate) type IsDamaged<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// The backups of a location at one time.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Oldest first.
    pub entries: Vec<Entry>,
    /// The complete backups with a missing or damaged file, and those that depend on them.
    pub broken: BTreeMap<u64, Error>,
    /// The incremental backups that have not read the raw keys.
    pub without_raw_keys: BTreeSet<u64>,
    /// The overlapped backups that were found to lack the log up to their first moment. They can still be parents.
    pub(crate) without_log: BTreeMap<u64, Error>,
}

impl Catalog {
    /// The complete backups that are not broken.
    pub fn intact(&self) -> Vec<Entry> {
        let is_intact = |it: &&Entry| matches!(it.state, State::Complete(_)) && !self.broken.contains_key(&it.id);
        self.entries.iter().filter(is_intact).cloned().collect()
    }
}

type ReadFile<'a> = Box<dyn Fn(FileInfo) -> BoxFuture<'a, Result<()>> + Send + Sync + 'a>;

/// Reads the backups and the parts of the log on which a deletion relies, each at most once.
pub struct ReadBack<'a> {
    storage: &'a Storage,
    read: ReadFile<'a>,
    defects: BTreeMap<u64, Option<Error>>,
    log_defects: BTreeMap<(u64, u64), Option<Error>>,
}

impl std::fmt::Debug for ReadBack<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadBack").finish_non_exhaustive()
    }
}

impl<'a> ReadBack<'a> {
    /// Verifies files on the calling thread.
    pub fn new(storage: &'a Storage) -> Self {
        Self::with(storage, Box::new(move |file| Box::pin(async move { storage.read_data(&file).await.map(drop) })))
    }

    /// Verifies files with `read`.
    pub fn with(storage: &'a Storage, read: ReadFile<'a>) -> Self {
        Self { storage, read, defects: BTreeMap::new(), log_defects: BTreeMap::new() }
    }

    /// Reads the backups `ids` and those that they depend on. True if it has added any to the broken ones.
    pub(crate) async fn finds_damage(&mut self, catalog: &mut Catalog, mut ids: BTreeSet<u64>) -> Result<bool> {
        let parents = Vec::from_iter(catalog.intact().iter().map(|entry| (entry.id, entry.parent())));
        for &(id, parent) in parents.iter().rev() {
            ids.extend(ids.contains(&id).then_some(parent));
        }
        let known = catalog.broken.len();
        for (id, parent) in parents {
            let mut found = catalog.broken.get(&parent).cloned();
            if found.is_none() && ids.contains(&id) && !failpoint::is_on(TRUST_CONTENT) {
                found = match self.defects.get(&id) {
                    Some(found) => found.clone(),
                    None => defect(self.read_files(id).await)?,
                };
                self.defects.insert(id, found.clone());
            }
            catalog.broken.extend(found.map(|error| (id, error)));
        }
        Ok(catalog.broken.len() > known)
    }

    /// Reads the log from the backup `id` up to `to`, and at least to its first moment. Returns what is wrong with it:
    /// [`Error::Refused`] for a gap or a break, which a listing shows too.
    pub(crate) async fn log_defect(&mut self, id: u64, to: u64) -> Result<Option<Error>> {
        if let Some(found) = self.log_defects.get(&(id, to)) {
            return Ok(found.clone());
        }
        let found = defect(self.read_log(id, to).await)?;
        self.log_defects.insert((id, to), found.clone());
        Ok(found)
    }

    async fn read_log(&self, id: u64, to: u64) -> Result<()> {
        let base = self.storage.manifest(id).await?;
        let (plan, ..) = self.storage.log_plan_from(&base, to.max(base.consistent_from())).await?;
        if !plan.breaks.is_empty() {
            return Err(Error::Refused(format!("keys were deleted by range or restored after backup {id}")));
        }
        for file in plan.files {
            (self.read)(file).await?;
        }
        Ok(())
    }

    async fn read_files(&self, id: u64) -> Result<()> {
        let parts = self.storage.manifest(id).await?.parts;
        let files = Vec::from_iter(parts.into_iter().filter_map(|part| part.file));
        for chunk in files.chunks(READS_MAX) {
            let reads = Vec::from_iter(chunk.iter().map(|file| (self.read)(file.clone())));
            try_join_all(reads).await?;
        }
        Ok(())
    }
}

/// Separates what is wrong with a file from a failure to look at it.
fn defect(checked: Result<()>) -> Result<Option<Error>> {
    match checked {
        Err(error) if error.is_retryable() => Err(error),
        checked => Ok(checked.err().filter(|_| !failpoint::is_on(TRUST_MANIFESTS))),
    }
}

#[doc(hidden)]
impl Storage {
    /// Checks that `files` exist.
    pub async fn check_files(&self, files: &[FileInfo]) -> Result<()> {
        let mut folders = BTreeMap::<&str, Vec<&str>>::new();
        for file in files {
            let (folder, name) = file.name.rsplit_once('/').unwrap_or(("", &file.name));
            folders.entry(folder).or_default().push(name);
        }
        for (folder, names) in folders {
            let existing = BTreeSet::from_iter(self.target.list(folder).await?.files);
            if let Some(name) = names.into_iter().find(|name| !existing.contains(*name)) {
                return Err(Error::NotFound { file: format!("{folder}/{name}") });
            }
        }
        Ok(())
    }

    async fn check_manifests(&self, manifests: &[Manifest], is_damaged: IsDamaged<'_>) -> Result<()> {
        let files = Vec::from_iter(manifests.iter().flat_map(Manifest::files).cloned());
        self.check_files(&files).await?;
        for file in &files {
            // It may have been repaired.
            if is_damaged(&file.name) {
                self.read_data(file).await?;
            }
        }
        Ok(())
    }

    /// What the backup `id`, or one that it depends on, lacks. Fails if the location is unavailable.
    pub async fn defect_of(&self, id: u64, is_damaged: IsDamaged<'_>) -> Result<Option<Error>> {
        defect(async { self.check_manifests(&self.chain(id).await?.manifests, is_damaged).await }.await)
    }

    /// The same for its own files, and whether it belongs to [`Catalog::without_raw_keys`].
    async fn examine(&self, entry: &Entry, is_damaged: IsDamaged<'_>) -> Result<(Option<Error>, bool)> {
        if !matches!(entry.state, State::Complete(it) if it.files > 0 || it.parent != 0) {
            return Ok((None, false));
        }
        let (manifest, extension) = match self.extended_manifest(entry.id).await {
            Ok(read) => read,
            Err(error) => return Ok((defect(Err(error))?, false)),
        };
        let found = defect(self.check_manifests(&[manifest], is_damaged).await)?;
        Ok((found, entry.parent() != 0 && !extension.compares_raw))
    }

    /// Looks for the files of `entries`, which are all backups of the location.
    pub async fn catalog(&self, entries: Vec<Entry>, is_damaged: IsDamaged<'_>) -> Result<Catalog> {
        let mut defects = Vec::new();
        for chunk in entries.chunks(READS_MAX) {
            let checks = Vec::from_iter(chunk.iter().map(|entry| self.examine(entry, is_damaged)));
            defects.extend(try_join_all(checks).await?);
        }
        let (mut catalog, mut intact) = (Catalog::default(), BTreeSet::from([0]));
        for (mut entry, (mut found, lacks_raw_keys)) in entries.into_iter().zip(defects) {
            catalog.without_raw_keys.extend(lacks_raw_keys.then_some(entry.id));
            if let State::Complete(backup) = entry.state {
                if found.is_none() && !intact.contains(&backup.parent) {
                    let lost = || Error::damaged(&manifest_name(backup.parent), "it is missing or cannot be read");
                    found = defect(Err(catalog.broken.get(&backup.parent).cloned().unwrap_or_else(lost)))?;
                }
                match found {
                    None => drop(intact.insert(entry.id)),
                    // It may have been deleted meanwhile.
                    Some(error) => match self.state(entry.id).await? {
                        Some(State::Complete(_)) => drop(catalog.broken.insert(entry.id, error)),
                        Some(state) => entry.state = state,
                        None => continue,
                    },
                }
            }
            catalog.entries.push(entry);
        }
        Ok(catalog)
    }
}
