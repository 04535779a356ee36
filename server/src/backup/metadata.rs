//! Users, roles, tokens and keyspaces as of a backup's timestamp, and their changes within a segment of the log.
//! A restore applies the latter to the former.

use bytes::Bytes;
use nokv_backup::ClusterMetadata;
use nokv_engine::{Engine, failpoint};
use nokv_placement::state::State;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::nokvpb::Metadata;
use nokv_proto::version::Feature;
use prost::Message as _;

use crate::placement::{Placement, PlacementError};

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

/// Empty below cluster version 0.4. The first segment of a run also has the whole state at its start, because the
/// segments before it may have none.
pub(super) async fn of_segment<E: Engine>(
    placement: &Placement<E>,
    (from, to): (u64, u64),
    is_first: bool,
) -> Result<Bytes, PlacementError> {
    let read = placement.with_state(move |state, _| {
        if !state.cluster_version().enables(Feature::Histories) || failpoint::is_on(LOG_WITHOUT_METADATA) {
            return Ok(Bytes::new());
        }
        let mut metadata = Metadata { after_ts: from, timestamp: to, ..Metadata::default() };
        if is_first || state.metadata_changed_ts() > from {
            // It fails unless the journal has all changes after `from`.
            metadata.snapshot = state.read_metadata(from, from)?.snapshot.filter(|_| is_first);
            metadata.changes = state.read_metadata(from, to)?.changes;
        }
        Ok(metadata.encode_to_vec().into())
    });
    read.await?
}
