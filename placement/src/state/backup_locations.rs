//! The identities of the backup locations that the cluster has written to, so that it notices a lost mount.
//! They are one of placement's values: for each location a hash of its URL and its identity, u64be, oldest first.
//! Another value has the files that a verification has found damaged, as hashes of the URL and of the name.

use bytes::Bytes;
use nokv_engine::WriteBatch;
use nokv_proto::version::Feature;

use super::{Refusal, State};

/// Below [`super::LOG_BACKUP_KEYS`], where clients cannot reach it.
const KEY: &[u8] = b"\0log_backup/locations";
const DAMAGED: &[u8] = b"\0log_backup/damaged";
const DAMAGED_MAX: usize = 1_024;
const ENTRY_BYTES: usize = 16;
/// A script may use a new folder for every backup. Each has a second entry, for its mount.
const LOCATIONS_MAX: usize = 2_048;

#[doc(hidden)]
impl State {
    /// The identity of the location whose URL has this hash.
    pub fn backup_location(&self, url: u64) -> Option<u64> {
        let id = self.value(KEY)?.chunks(ENTRY_BYTES).find_map(|entry| entry.strip_prefix(&url.to_be_bytes()))?;
        id.try_into().ok().map(u64::from_be_bytes)
    }

    /// True if the backup file whose name has this hash was found damaged. It may have been repaired since.
    pub fn is_backup_file_damaged(&self, file: u64) -> bool {
        self.value(DAMAGED).is_some_and(|all| all.chunks(ENTRY_BYTES).any(|entry| entry.ends_with(&file.to_be_bytes())))
    }

    /// Records damaged files of a location, from cluster version 0.4 on. If they `are_all`, it forgets the others.
    ///
    /// # Errors
    /// There is no room.
    pub fn put_damaged_backup_files(
        &mut self,
        url: u64,
        files: &[u64],
        are_all: bool,
        batch: &mut WriteBatch,
    ) -> Result<(), Refusal> {
        let (old, url) = (self.value(DAMAGED).cloned().unwrap_or_default(), url.to_be_bytes());
        let new = Vec::from_iter(files.iter().map(|file| [url, file.to_be_bytes()].concat()));
        let kept = old
            .chunks(ENTRY_BYTES)
            .map(<[u8]>::to_vec)
            .filter(|it| !(are_all && it.starts_with(&url) || new.contains(it)));
        let value = Bytes::from_iter(new.iter().cloned().chain(kept).take(DAMAGED_MAX).flatten());
        if value == old || !self.cluster_version().enables(Feature::Histories) {
            return Ok(());
        }
        self.change_values(vec![(Bytes::from_static(DAMAGED), Some(value))], batch).map(drop)
    }

    /// Records the identity of a location.
    ///
    /// # Errors
    /// The cluster version is too low, or there is no room.
    pub fn put_backup_location(&mut self, url: u64, id: u64, batch: &mut WriteBatch) -> Result<(), Refusal> {
        self.cluster_version().require(Feature::Histories)?;
        let (old, url) = (self.value(KEY).cloned().unwrap_or_default(), url.to_be_bytes());
        let others = Vec::from_iter(old.chunks(ENTRY_BYTES).filter(|entry| !entry.starts_with(&url)));
        let mut value = others.rchunks(LOCATIONS_MAX - 1).next().unwrap_or_default().concat();
        value.extend(url.into_iter().chain(id.to_be_bytes()));
        self.change_values(vec![(Bytes::from_static(KEY), Some(value.into()))], batch).map(drop)
    }
}
