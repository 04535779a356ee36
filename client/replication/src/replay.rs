//! Writes saved changes to the new primary, unless it has changed the same data.
//! Keys that are valid only together form a unit, which is written in one transaction or not at all.
//! That transaction also writes a marker, because equal values prove nothing: both clusters may have added 1 to 10.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use nokv_client::Isolation;
use nokv_proto::nokvpb::StandbyStepRequest;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::standby_step_request::Subject;
use nokv_spaces::{AccountId, Database, Directory, Kind, Replay, Space, Value};
use xxhash_rust::xxh3::xxh3_128;

use crate::discarded::{Discarded, Origin};
use crate::error::{Result, refuse};
use crate::names::{Names, named, owners, space_of};
use crate::site::{Side, Site};

/// Units in one transaction.
const UNITS_MAX: usize = 256;
/// Bytes of the units in one transaction. A larger unit has one of its own.
const BYTES_MAX: usize = 1 << 20;
/// What a unit needs in a transaction besides its changes: its marker, and the names of its account and space.
const SPARE_KEYS: usize = 3;
const SPARE_BYTES: usize = 64;
/// Keys whose versions are inspected at once.
const KEYS_AT_ONCE: usize = 32;

/// The result of [`Site::replay`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replayed {
    /// The changes that were written, or would be.
    pub written: usize,
    /// Those that were replayed or replicated before, or change nothing.
    pub present: usize,
    /// The indexes of those that were left out, ascending.
    pub conflicts: Vec<usize>,
    /// True if some were left out only for lack of [`Discarded::is_assumed_new`].
    pub has_doubts: bool,
}

/// What the new primary has done to a key since the clusters were equal. A unit has the highest of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Unchanged,
    /// The key is absent, and a deletion may have left no version.
    Unknown,
    Changed,
}

type Unit<'a> = Vec<(usize, &'a Discarded)>;

impl Site {
    /// Writes the changes whose keys this cluster has not changed itself. None is ever written twice.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] on a standby, and on a cluster that had no part in the rejoin, unless `confirmed` is
    /// its id. After another error, some changes may be written.
    pub async fn replay(&self, changes: &[Discarded], confirmed: Option<u64>, is_dry_run: bool) -> Result<Replayed> {
        let side = self.side().await?;
        let id = side.cluster_id;
        if let Some(confirmed) = confirmed.filter(|it| *it != id) {
            return refuse(format!("{side} is cluster {id}, not {confirmed}; check the address"));
        }
        if confirmed.is_none() && changes.iter().any(|it| !it.origin.clusters.contains(&id)) {
            return refuse(format!(
                "the changes were saved for another cluster; check the address, or add --confirm-cluster {id} to write \
                 them to {side}"
            ));
        }
        side.require_unfenced()?;
        if side.role() == Role::Standby {
            return refuse(format!("{side} is a standby; replay the changes on the primary"));
        }
        side.require_ready(true).await?;
        let (mut units, mut names, mut replayed) =
            (BTreeMap::<_, Unit<'_>>::new(), Names::new(self), Replayed::default());
        for (index, change) in changes.iter().enumerate().filter(|(_, change)| !is_bookkeeping(change)) {
            match unit_of(change) {
                Some(unit) if !is_id_taken(change, &mut names).await? => {
                    units.entry(unit).or_default().push((index, change))
                }
                _ => replayed.conflicts.push(index),
            }
        }
        // In key order, a name precedes what it names.
        let (mut created, mut batch, mut bytes) = (BTreeMap::new(), Vec::new(), 0);
        // Reads count toward the limits of a transaction too.
        let (units, too_large): (Vec<_>, Vec<_>) = units.into_values().partition(|unit| side.fits_transaction(unit));
        replayed.conflicts.extend(too_large.iter().flatten().map(|(index, _)| index));
        let mut units = units.into_iter().peekable();
        while let Some(unit) = units.next() {
            bytes += bytes_of(&unit);
            batch.push(unit);
            if batch.len() == UNITS_MAX || units.peek().is_none_or(|next| bytes + bytes_of(next) > BYTES_MAX) {
                side.replay_units(&batch, is_dry_run.then_some(&mut created), &mut replayed).await?;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
        replayed.conflicts.sort_unstable();
        Ok(replayed)
    }
}

impl Side<'_> {
    /// In a dry run, `pretended` has the names that earlier transactions would have created.
    async fn replay_units(
        &self,
        units: &[Unit<'_>],
        mut pretended: Option<&mut BTreeMap<Bytes, Bytes>>,
        replayed: &mut Replayed,
    ) -> Result<()> {
        let failed = |error| self.site.error(error);
        let mut transaction =
            self.site.client().with_isolation(Isolation::Serializable).begin().await.map_err(failed)?;
        let mut keys = Vec::from_iter(units.iter().map(marker_of));
        for (_, change) in units.iter().flatten() {
            keys.extend(change.names.iter().map(|(key, _)| key).chain([&change.key]).cloned());
        }
        let mut current = transaction.batch_get(keys).await.map_err(failed)?;
        current.extend(pretended.as_deref().cloned().unwrap_or_default());
        // The read has resolved earlier locks, and a later write fails the commit.
        let fates = self.fates(units, &current).await?;
        for unit in units {
            let mut names = unit.iter().flat_map(|(_, change)| &change.names);
            let is_named = names.all(|(key, record)| current.get(key) == Some(record));
            let is_present = |it: &Discarded| current.get(&it.key) == it.value.as_ref() && may_coincide(it);
            let marker = marker_of(unit);
            if current.contains_key(&marker) || is_named && unit.iter().all(|(_, it)| is_present(it)) {
                replayed.present += unit.len();
                continue;
            }
            let fate = unit.iter().filter_map(|(index, _)| fates.get(index).copied()).max().filter(|_| is_named);
            if fate != Some(Fate::Unchanged) {
                replayed.has_doubts |= fate == Some(Fate::Unknown);
                replayed.conflicts.extend(unit.iter().map(|(index, _)| index));
                continue;
            }
            replayed.written += unit.len();
            transaction.put(marker, Value::bytes(Bytes::new(), None).encode()).map_err(failed)?;
            for (_, change) in unit {
                let Some(value) = change.value.clone() else {
                    transaction.delete(&change.key).map_err(failed)?;
                    continue;
                };
                transaction.put(&change.key, value.clone()).map_err(failed)?;
                if let Some(pretended) = pretended.as_mut().filter(|_| created_by(change).is_some()) {
                    pretended.insert(change.key.clone(), value.clone());
                }
                current.insert(change.key.clone(), value);
            }
        }
        if pretended.is_none() {
            self.site.note_change();
            transaction.commit().await.map_err(failed)?;
        }
        Ok(())
    }

    fn fits_transaction(&self, unit: &Unit<'_>) -> bool {
        let options = self.site.client().options();
        unit.len() + SPARE_KEYS <= options.transaction_keys_max
            && bytes_of(unit) + SPARE_BYTES <= options.transaction_bytes_max
            && unit.iter().all(|(_, it)| it.value.as_ref().is_none_or(|value| value.len() <= options.value_bytes_max))
    }

    /// The fates of the keys of `units`, by the index of their change.
    async fn fates(&self, units: &[Unit<'_>], current: &BTreeMap<Bytes, Bytes>) -> Result<BTreeMap<usize, Fate>> {
        let mut asked = Vec::new();
        for &(index, change) in units.iter().flatten() {
            asked.push(async move { self.fate(change, current.get(&change.key)).await.map(|fate| (index, fate)) });
        }
        stream::iter(asked).buffer_unordered(KEYS_AT_ONCE).try_collect().await
    }

    /// Equal values do not show a key that was created and deleted, or written again, so this reads its last version.
    async fn fate(&self, change: &Discarded, current: Option<&Bytes>) -> Result<Fate> {
        let Origin { clusters, since, shared } = change.origin;
        if current != change.before.as_ref() || may_be_outdated(change) {
            return Ok(Fate::Changed);
        }
        // Every change of a Redis collection writes its entry, often with the same bytes, so those count too.
        let needs_version = match current {
            // A third cluster may have loaded the value at any time.
            Some(_) => clusters.contains(&self.cluster_id),
            None => !changes_nothing(change),
        };
        if !needs_version {
            return Ok(Fate::Unchanged);
        }
        let after = if since == 0 { shared } else { since };
        let (start_key, end_key) = (change.key.clone(), [&change.key[..], &[0]].concat().into());
        let request = StandbyStepRequest { start_key, end_key, ..self.inspection(Subject::Changes, after) };
        let found = self.step_once(&request).await?;
        if found.changes.iter().any(|it| it.commit_ts > after) {
            return Ok(Fate::Changed);
        }
        // Garbage collection, range deletions, restores and recoveries remove versions.
        let intact_from = found.history.max(found.safe_point).max(self.safe_point).max(1);
        let is_new = self.has_histories() && intact_from <= since && !change.is_before_unknown;
        Ok(if current.is_some() || is_new || change.is_assumed_new { Fate::Unchanged } else { Fate::Unknown })
    }
}

fn bytes_of(unit: &Unit<'_>) -> usize {
    unit.iter().map(|(_, it)| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum()
}

/// The key that shows that a unit was written. It has a hash of its changes, since a key may be too long.
fn marker_of(unit: &Unit<'_>) -> Bytes {
    let bytes = unit.iter().flat_map(|(_, it)| {
        let numbers = [it.origin.shared, it.timestamp.0, it.key.len() as u64];
        numbers.into_iter().flat_map(u64::to_be_bytes).chain(it.key.iter().copied())
    });
    let hash = xxh3_128(&Vec::from_iter(bytes));
    Replay::key(AccountId::NONE, &[b"\0rejoin".as_slice(), &hash.to_be_bytes()].concat())
}

fn changes_nothing(change: &Discarded) -> bool {
    change.before == change.value && (!change.is_before_unknown || change.is_assumed_new)
}

/// True if the same result in both clusters does not mean that two writes were made.
fn may_coincide(change: &Discarded) -> bool {
    let is_swept = || {
        let has_expired = |before| Value::decode_entry(before).is_ok_and(|it| it.has_expired(change.timestamp));
        // A user's deletion of an element or an index entry also changes another key of the unit.
        space_of(&change.key).is_some_and(|space| {
            space.kind == Kind::Index
                || change.shown().element.is_some()
                || change.before.as_ref().is_some_and(has_expired)
        })
    };
    change.timestamp.0 <= change.origin.shared || changes_nothing(change) || change.value.is_none() && is_swept()
}

/// True if `before` cannot show that the key is unchanged. A primary that has returned from old disks also saves
/// changes that were replicated, and may have been undone since.
fn may_be_outdated(change: &Discarded) -> bool {
    let Origin { since, shared, .. } = change.origin;
    since != 0 && since < change.timestamp.0 && change.timestamp.0 <= shared
}

/// The id counters belong to the cluster. A saved response could report a write that is left out.
fn is_bookkeeping(change: &Discarded) -> bool {
    space_of(&change.key).is_some_and(|it| it.kind == Kind::Replay || change.key == Directory::last_id_key(it.account))
}

fn created_by(change: &Discarded) -> Option<Space> {
    let (space, options, _) = named(&(change.key.clone(), change.value.clone()?))?;
    (change.before.is_none() && !options.is_two_way).then_some(space)
}

async fn is_id_taken(change: &Discarded, names: &mut Names<'_>) -> Result<bool> {
    let Some(space) = created_by(change) else { return Ok(false) };
    Ok(names.record(space).await?.is_some_and(|(key, _)| key != change.key))
}

/// The first key of a change's unit. `None` if it cannot be replayed: dropping a space or changing its indexes would
/// also affect the entries that the new primary has written, and a two-way space has versions of its own.
fn unit_of(change: &Discarded) -> Option<Bytes> {
    // Its grants and ids may stand for other data by now.
    if change.is_metadata {
        return None;
    }
    let Some(space) = space_of(&change.key) else { return Some(change.key.clone()) };
    if change.names.len() != owners(space).len() {
        return None;
    }
    match space.kind {
        Kind::Database => Some(Database::of(space.account, space.id).entry(&change.shown().key)),
        Kind::Space | Kind::Index => match named(change.names.last()?)? {
            (_, options, _) if options.is_two_way => None,
            (_, options, _) if options.indexes.is_empty() => Some(change.key.clone()),
            (space, ..) => Some(space.key(&[])),
        },
        _ => created_by(change).map(|_| change.key.clone()),
    }
}

#[cfg(test)]
mod tests {
    use nokv_client::Timestamp;
    use nokv_spaces::SpaceId;

    use super::*;

    fn deletion(at_ms: u64, ends_at_ms: Option<u64>) -> Discarded {
        let at = |ms| Timestamp::ZERO.later(ms);
        Discarded {
            key: Database::new(SpaceId(1)).entry(b"job"),
            before: Some(Value::bytes("v".into(), ends_at_ms).encode()),
            timestamp: at(at_ms),
            origin: Origin { clusters: [1, 2], since: at(10).0, shared: at(20).0 },
            ..Discarded::default()
        }
    }

    #[test]
    fn two_deletions_are_one_only_if_the_entry_had_expired_or_the_deletion_was_replicated() {
        let changes = [deletion(30, None), deletion(30, Some(31)), deletion(30, Some(29)), deletion(15, None)];
        assert_eq!(changes.each_ref().map(may_coincide), [false, false, true, true]);
        assert_eq!(changes.each_ref().map(may_be_outdated), [false, false, false, true]);
    }
}
