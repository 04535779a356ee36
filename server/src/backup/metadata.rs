//! Users, roles, tokens and keyspaces as of a backup's timestamp, and their changes within a segment of the log.
//! A restore applies the latter to the former.

use bytes::Bytes;
use nokv_backup::{ClusterMetadata, Entry};
use nokv_engine::{Engine, failpoint};
use nokv_placement::state::{MetadataEntries, State};
use nokv_proto::accesspb::AccessTable;
use nokv_proto::nokvpb::Metadata;
use nokv_proto::version::Feature;
use prost::Message as _;

use super::coordinator::Result;
use super::owner::Owner;

/// A planted bug: the log has no changes of users and keyspaces.
pub const LOG_WITHOUT_METADATA: &str = "log backup: no users and keyspaces";

pub(super) fn of_backup(state: &State, timestamp: u64) -> ClusterMetadata {
    let (access, keyspaces) = state.metadata_at(timestamp).decode().expect("placement has encoded the entries itself");
    ClusterMetadata {
        keyspaces,
        access_enabled: access.enabled,
        access: Some(AccessTable { revision: state.access().revision, ..access }),
        encodes_raw_v2: state.regions().iter().any(|info| info.report.region.encodes_raw_v2),
    }
}

/// What the segments before the next one may lack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lacking {
    /// As at the start of a run. The next segment has the whole state at its start.
    Everything,
    /// The next segment that has a change, and may have users, has the whole state.
    Users,
    Nothing,
}

impl Lacking {
    /// After a segment with this metadata is written.
    pub(super) fn after(self, metadata: &Bytes) -> Self {
        match Metadata::decode(metadata.clone()).ok().filter(|_| !metadata.is_empty()) {
            None => Self::Everything,
            Some(it) if it.without_users => Self::Users,
            Some(it) if it.snapshot.is_some() => Self::Nothing,
            Some(_) => self,
        }
    }
}

/// Empty below cluster version 0.4.
pub(super) async fn of_segment<E: Engine>(
    owner: &Owner<'_, E>,
    (from, to): (u64, u64),
    lacking: Lacking,
) -> Result<Bytes> {
    let is_first = lacking == Lacking::Everything;
    let read = owner.placement.with_state(move |state, _| {
        if !state.cluster_version().enables(Feature::Histories) || failpoint::is_on(LOG_WITHOUT_METADATA) {
            return Ok(Metadata::default());
        }
        let mut metadata = Metadata { after_ts: from, timestamp: to, ..Metadata::default() };
        if is_first || state.metadata_changed_ts() > from {
            // It fails unless the journal has all changes after `from`.
            metadata.snapshot = state.read_metadata(from, from)?.snapshot.filter(|_| lacking != Lacking::Nothing);
            metadata.changes = state.read_metadata(from, to)?.changes;
        }
        Ok::<_, crate::placement::PlacementError>(metadata)
    });
    let mut metadata = read.await??;
    let mut rest = metadata.clone();
    rest.changes.retain(|it| !MetadataEntries::is_of_users(it));
    if let Some(snapshot) = &mut rest.snapshot {
        snapshot.entries.retain(|it| !MetadataEntries::is_of_users(it));
        snapshot.revoked.clear();
    }
    if rest != metadata && !needs_users(owner, from).await? {
        metadata = Metadata { without_users: true, snapshot: rest.snapshot.filter(|_| is_first), ..rest };
    }
    Ok(metadata.encode_to_vec().into())
}

/// True if the schedule backs up users here, or a backup has them that the segment after `from` continues.
async fn needs_users<E: Engine>(owner: &Owner<'_, E>, from: u64) -> Result<bool> {
    let &Owner { placement, storage, location } = owner;
    let schedule = placement.read_state(|state| state.backup_schedule().cloned())?;
    if schedule.is_some_and(|it| it.location == location && !it.without_users) {
        return Ok(true);
    }
    // A backup gets its timestamp and writes its plan under this lock, so none within the segment is missed.
    let _catalog = placement.job_host().catalog(location).lock_owned().await;
    let (history, mut before) = (owner.look(false).await?, u64::MAX);
    while let Some(Entry { id, state }) = storage.newest_before(before, &|it| it.history() == Some(history)).await? {
        let (cluster, is_base) = match state {
            nokv_backup::State::Unfinished(run) => (run.cluster, false),
            _ => storage.manifest(id).await.map(|it| (it.cluster.clone(), it.consistent_from() <= from))?,
        };
        if cluster.access.is_some() || is_base {
            return Ok(cluster.access.is_some());
        }
        before = id;
    }
    Ok(false)
}
