//! Writes saved changes to the new primary, unless it has changed the same data.
//! Keys that are valid only together form a unit, which is written in one transaction or not at all.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::Isolation;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_spaces::{Database, Directory, Kind, Space};

use crate::discarded::Discarded;
use crate::error::{Result, refuse};
use crate::names::{Names, named, owners, space_of};
use crate::site::Site;

/// Units in one transaction.
const UNITS_MAX: usize = 256;
/// Bytes after which a transaction takes no further unit.
const BYTES_MAX: usize = 1 << 20;

/// The result of [`Site::replay`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replayed {
    /// The changes that were written, or would be.
    pub written: usize,
    /// Those that the cluster had already.
    pub present: usize,
    /// The indexes of those that were left out, ascending.
    pub conflicts: Vec<usize>,
}

type Unit<'a> = Vec<(usize, &'a Discarded)>;

impl Site {
    /// Writes the changes whose keys still have the values that they replaced. It can be repeated.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] on a standby. After another error, some changes may be written.
    pub async fn replay(&self, changes: &[Discarded], is_dry_run: bool) -> Result<Replayed> {
        let side = self.side().await?;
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
        let mut units = units.into_values().peekable();
        while let Some(unit) = units.next() {
            bytes += unit.iter().map(|(_, it)| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum::<usize>();
            batch.push(unit);
            if batch.len() == UNITS_MAX || bytes >= BYTES_MAX || units.peek().is_none() {
                let written = self.replay_units(&batch, is_dry_run.then_some(&mut created), &mut replayed).await;
                written.map_err(|error| self.error(error))?;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
        replayed.conflicts.sort_unstable();
        Ok(replayed)
    }

    /// In a dry run, `pretended` has the names that earlier transactions would have created.
    async fn replay_units(
        &self,
        units: &[Unit<'_>],
        mut pretended: Option<&mut BTreeMap<Bytes, Bytes>>,
        replayed: &mut Replayed,
    ) -> nokv_client::Result<()> {
        let mut transaction = self.client().with_isolation(Isolation::Serializable).begin().await?;
        let mut keys = Vec::new();
        for (_, change) in units.iter().flatten() {
            keys.extend(change.names.iter().map(|(key, _)| key).chain([&change.key]).cloned());
        }
        let mut current = transaction.batch_get(keys).await?;
        current.extend(pretended.as_deref().cloned().unwrap_or_default());
        for unit in units {
            let mut names = unit.iter().flat_map(|(_, change)| &change.names);
            let is_named = names.all(|(key, record)| current.get(key) == Some(record));
            if is_named && unit.iter().all(|(_, it)| current.get(&it.key) == it.value.as_ref()) {
                replayed.present += unit.len();
                continue;
            }
            if !is_named || unit.iter().any(|(_, it)| current.get(&it.key) != it.before.as_ref()) {
                replayed.conflicts.extend(unit.iter().map(|(index, _)| index));
                continue;
            }
            replayed.written += unit.len();
            for (_, change) in unit {
                let Some(value) = change.value.clone() else {
                    transaction.delete(&change.key)?;
                    continue;
                };
                transaction.put(&change.key, value.clone())?;
                if let Some(pretended) = pretended.as_mut().filter(|_| created_by(change).is_some()) {
                    pretended.insert(change.key.clone(), value.clone());
                }
                current.insert(change.key.clone(), value);
            }
        }
        if pretended.is_none() {
            self.note_change();
            transaction.commit().await?;
        }
        Ok(())
    }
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
