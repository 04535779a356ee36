//! The identities of the backup locations that the cluster has written to, so that it notices a lost mount.
//! They are one of placement's values: for each location a hash of its URL and its identity, u64be, oldest first.

use bytes::Bytes;
use nokv_engine::WriteBatch;
use nokv_proto::version::Feature;

use super::{Refusal, State};

/// Below [`super::LOG_BACKUP_KEYS`], where clients cannot reach it.
const KEY: &[u8] = b"\0log_backup/locations";
const ENTRY_BYTES: usize = 16;
/// A script may use a new folder for every backup.
const LOCATIONS_MAX: usize = 1_024;

#[doc(hidden)]
impl State {
    /// The identity of the location whose URL has this hash.
    pub fn backup_location(&self, url: u64) -> Option<u64> {
        let id = self.value(KEY)?.chunks(ENTRY_BYTES).find_map(|entry| entry.strip_prefix(&url.to_be_bytes()))?;
        id.try_into().ok().map(u64::from_be_bytes)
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
