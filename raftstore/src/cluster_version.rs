//! The cluster version as a store knows it. It only rises, and is stored so that a restart disables no feature.
//! The directory is closed to older releases before the version is stored.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use nokv_engine::{Cf, Engine, WriteBatch, raft_keys};
use nokv_proto::version::{Disabled, Feature, Version};
use parking_lot::Mutex;

use crate::StoreError;

/// A store's cluster version. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ClusterVersion(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    number: AtomicU32,
    /// Held while the version is stored, so that a lower one cannot overwrite a higher one.
    writing: Mutex<()>,
}

impl ClusterVersion {
    /// The current version.
    pub fn get(&self) -> Version {
        Version::from_number(self.0.number.load(Ordering::SeqCst))
    }

    /// Checks that `feature` may be used.
    ///
    /// # Errors
    /// [`Disabled`].
    pub fn require(&self, feature: Feature) -> Result<(), Disabled> {
        self.get().require(feature)
    }

    /// Raises the version in memory only: when it is loaded, and in simulations.
    pub fn assume(&self, version: Version) {
        self.0.number.fetch_max(version.to_number(), Ordering::SeqCst);
    }

    /// Raises the version durably, unless it is that high already. Blocks on the disk.
    ///
    /// # Errors
    /// The disk fails, or this program is older than `version`.
    pub fn raise(&self, engine: &impl Engine, version: Version) -> Result<(), StoreError> {
        let _writing = self.0.writing.lock();
        if version <= self.get() {
            return Ok(());
        }
        Self::fence(engine, version)?;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, &raft_keys::cluster_version_key(), &version.to_number().to_le_bytes());
        engine.write(&batch, true)?;
        self.assume(version);
        Ok(())
    }

    /// Makes releases older than `version` refuse the directory. It enables no feature. Blocks on the disk.
    ///
    /// # Errors
    /// The disk fails, or this program is older than `version`.
    pub fn fence(engine: &impl Engine, version: Version) -> Result<(), StoreError> {
        version.admit(Version::CURRENT).map_err(|error| StoreError::Mismatch(error.to_string()))?;
        if version.enables(Feature::StoredVersion) {
            engine.require_release(&version.to_string())?;
        }
        Ok(())
    }

    /// The version that `engine` has stored.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn stored(engine: &impl Engine) -> Result<Version, StoreError> {
        let Some(bytes) = engine.get(Cf::Raft, &raft_keys::cluster_version_key())? else { return Ok(Version::BASE) };
        let number = <[u8; 4]>::try_from(bytes.as_ref()).map(u32::from_le_bytes);
        number.map(Version::from_number).map_err(|_| StoreError::Mismatch("the cluster version is corrupt".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::MemoryEngine;

    use super::*;

    #[test]
    fn the_version_is_stored_and_never_falls() {
        let (engine, version) = (MemoryEngine::new(), ClusterVersion::default());
        version.raise(&engine, Version::BASE).unwrap();
        assert_eq!(engine.get(Cf::Raft, &[0x14]).unwrap(), None);
        assert!(version.require(Feature::StoredVersion).is_err());
        for raised in [Version::new(0, 3), Version::BASE] {
            version.raise(&engine, raised).unwrap();
            assert_eq!(engine.get(Cf::Raft, &[0x14]).unwrap().unwrap().as_ref(), [3, 0, 0, 0]);
            assert_eq!(version.require(Feature::StoredVersion), Ok(()));
        }
        assert!(version.raise(&engine, Version::new(9, 0)).is_err());
        assert_eq!(ClusterVersion::stored(&engine).unwrap(), Version::new(0, 3));
    }

    #[test]
    fn every_proposal_passes_the_version_check() {
        let mut callers = Vec::new();
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/peer")).unwrap().map(Result::unwrap) {
            let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
            callers.extend(text.matches("raw.propose(").map(|_| entry.file_name()));
        }
        assert_eq!(callers, ["propose.rs"], "call Peer::append instead");
    }
}
