//! Users, roles, tokens and keyspaces at the moment that is restored: the backup's, with the changes in the log.
//! Segments may lack users, and below cluster version 0.4 have none, so the result says which moment it is of.

use bytes::Bytes;
use nokv_backup::{ClusterMetadata, Manifest};
use nokv_placement::state::MetadataEntries;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::nokvpb::Metadata;
use prost::Message as _;

use super::{RestoreError, Result};

/// The metadata at `to` or as near below it as `logged` allows, and its timestamp. `logged` has the start and the
/// metadata of each segment after `base`. A backup without users stays without them.
pub(super) fn replay(base: &Manifest, logged: &[(u64, Bytes)], to: u64) -> Result<(ClusterMetadata, u64)> {
    let (all, reached) = apply(base, logged, to, false)?;
    if base.cluster.access.is_none() {
        return Ok((all, reached));
    }
    let (of_users, reached) = apply(base, logged, to, true)?;
    Ok((ClusterMetadata { access: of_users.access, ..all }, reached))
}

/// With `needs_users`, a segment without users is a gap.
fn apply(base: &Manifest, logged: &[(u64, Bytes)], to: u64, needs_users: bool) -> Result<(ClusterMetadata, u64)> {
    let invalid = || RestoreError::Refused("the log's users and keyspaces are invalid, or from a newer version".into());
    let (cluster, mut reached) = (&base.cluster, base.timestamp);
    let table = AccessTable { enabled: cluster.access_enabled, ..cluster.access.clone().unwrap_or_default() };
    let of_base = MetadataEntries::of(&table, &cluster.keyspaces);
    let mut entries = of_base.clone();
    for (from, encoded) in logged.iter().filter(|(_, encoded)| !encoded.is_empty()) {
        let Metadata { timestamp, changes, snapshot, without_users, .. } =
            Metadata::decode(encoded.clone()).map_err(|_| invalid())?;
        match snapshot {
            _ if without_users && needs_users => continue,
            Some(snapshot) => (entries, reached) = (MetadataEntries::from_wire(&snapshot.entries), *from),
            None if *from > reached => continue,
            None => {}
        }
        for change in changes.iter().filter(|it| reached < it.timestamp && it.timestamp <= to) {
            entries.apply(change);
        }
        reached = timestamp.min(to);
    }
    if entries == of_base {
        return Ok((cluster.clone(), reached));
    }
    let (table, keyspaces) = entries.decode().ok_or_else(invalid)?;
    let access_enabled = table.enabled;
    let access = cluster.access.as_ref().map(|old| AccessTable { revision: old.revision.saturating_add(1), ..table });
    Ok((ClusterMetadata { keyspaces, access, access_enabled, ..cluster.clone() }, reached))
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::{MetadataEntry, MetadataSnapshot};

    use super::*;

    #[test]
    fn changes_apply_up_to_the_moment_and_after_a_gap_only_on_a_snapshot() {
        let enable = MetadataEntry { key: vec![0x0c].into(), value: Some(Bytes::new()), timestamp: 25 };
        let restored = |backup, snapshot, to| {
            let segment = Metadata { timestamp: 30, changes: vec![enable.clone()], snapshot, ..Metadata::default() };
            let logged = [(10, Bytes::new()), (20, segment.encode_to_vec().into())];
            let (metadata, as_of) =
                replay(&Manifest { timestamp: backup, ..Manifest::default() }, &logged, to).unwrap();
            assert_eq!(metadata.access, None);
            (metadata.access_enabled, as_of)
        };
        assert_eq!([restored(20, None, 24), restored(20, None, 25)], [(false, 24), (true, 25)]);
        assert_eq!([None, Some(MetadataSnapshot::default())].map(|it| restored(15, it, 28)), [(false, 15), (true, 28)]);
        assert!(replay(&Manifest::default(), &[(0, vec![0xff].into())], 1).is_err());
    }
}
