//! Takes the cluster version from placement's responses to heartbeats: for stores that join later, and for those that
//! missed the last call of an upgrade.

use nokv_engine::Engine;
use nokv_proto::version::Version;
use nokv_raftstore::Raftstore;
use parking_lot::Mutex;
use slog::{Logger, warn};
use tokio::task::JoinHandle;

/// Stores a new cluster version in the background, so that a slow disk does not delay heartbeats.
#[derive(Debug, Default)]
pub(super) struct VersionWriter(Mutex<Option<JoinHandle<()>>>);

impl VersionWriter {
    /// Starts to store `version` if it is new. After a failure the next heartbeat tries again.
    pub(super) fn learn<E: Engine>(&self, raftstore: &Raftstore<E>, version: Version, log: &Logger) {
        let mut writing = self.0.lock();
        if version <= raftstore.cluster_version().get() || writing.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (raftstore, log) = (raftstore.clone(), log.clone());
        *writing = Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = raftstore.cluster_version().raise(raftstore.engine(), version) {
                warn!(log, "failed to store the cluster version"; "version" => %version, "why" => %error);
            }
        }));
    }
}
