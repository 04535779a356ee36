//! Whether backups have all their files. A manifest alone does not make a backup usable.
//! Data files are looked for with one listing for each folder, and are not read.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use nokv_engine::failpoint;

use crate::catalog::READS_MAX;
use crate::failpoints::TRUST_MANIFESTS;
use crate::{Entry, Error, FileInfo, Manifest, Result, State, Storage, manifest_name};

/// Tells by its name whether a file was found damaged.
pub(crate) type IsDamaged<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// The backups of a location at one time.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// Oldest first.
    pub entries: Vec<Entry>,
    /// The complete backups that lack a file, or depend on one that does.
    pub broken: BTreeMap<u64, Error>,
}

impl Catalog {
    /// The complete backups that are not broken.
    pub fn intact(&self) -> Vec<Entry> {
        let is_intact = |it: &&Entry| matches!(it.state, State::Complete(_)) && !self.broken.contains_key(&it.id);
        self.entries.iter().filter(is_intact).cloned().collect()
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

    /// The same for its own files.
    async fn own_defect(&self, entry: &Entry, is_damaged: IsDamaged<'_>) -> Result<Option<Error>> {
        if !matches!(entry.state, State::Complete(it) if it.files > 0) {
            return Ok(None);
        }
        defect(async { self.check_manifests(&[self.manifest(entry.id).await?], is_damaged).await }.await)
    }

    /// Looks for the files of `entries`, which are all backups of the location.
    pub async fn catalog(&self, entries: Vec<Entry>, is_damaged: IsDamaged<'_>) -> Result<Catalog> {
        let mut defects = Vec::new();
        for chunk in entries.chunks(READS_MAX) {
            let checks = Vec::from_iter(chunk.iter().map(|entry| self.own_defect(entry, is_damaged)));
            defects.extend(try_join_all(checks).await?);
        }
        let (mut catalog, mut intact) = (Catalog { entries: Vec::new(), broken: BTreeMap::new() }, BTreeSet::from([0]));
        for (mut entry, mut found) in entries.into_iter().zip(defects) {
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
