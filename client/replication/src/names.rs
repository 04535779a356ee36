//! What a stored key belongs to: the account, space, bucket or Redis database, by the directory of its cluster.
//! A saved change carries these records, so it is readable by itself, and is never replayed into another space.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_client::{Pair, ScanRange};
use nokv_spaces::{AccountId, Database, Directory, Kind, Layout, RESERVED, Space, SpaceId, SpaceOptions, Value};

use crate::discarded::Discarded;
use crate::error::Result;
use crate::site::Site;

/// The kinds that have names.
const NAMED: [Kind; 3] = [Kind::Space, Kind::Database, Kind::Account];

/// A change as its user knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shown {
    /// `key`, `space`, `redis` or `internal`. A bucket is a space of an account.
    pub kind: &'static str,
    /// The name of the space or database, after that of its account and a slash.
    pub space: String,
    /// The key within it.
    pub key: Bytes,
    /// The element of a Redis collection.
    pub element: Option<Bytes>,
    /// The value; `None` for a deletion.
    pub value: Option<Bytes>,
}

/// A cluster's directory records, read one account at a time.
pub(crate) struct Names<'a> {
    site: &'a Site,
    loaded: BTreeSet<AccountId>,
    records: BTreeMap<Space, Pair>,
}

impl<'a> Names<'a> {
    pub(crate) fn new(site: &'a Site) -> Self {
        Names { site, loaded: BTreeSet::new(), records: BTreeMap::new() }
    }

    /// The records of the account and the space of `key`, as far as they exist.
    pub(crate) async fn of(&mut self, key: &[u8]) -> Result<Vec<Pair>> {
        let mut names = Vec::new();
        for owner in space_of(key).map(owners).unwrap_or_default() {
            names.extend(self.record(owner).await?);
        }
        Ok(names)
    }

    pub(crate) async fn record(&mut self, space: Space) -> Result<Option<Pair>> {
        if self.loaded.insert(space.account) {
            let directory = Space { kind: Kind::Directory, id: SpaceId(0), ..space };
            let (start, end) = directory.range([Kind::Space as u8]..[Kind::Account as u8 + 1]);
            let pairs = self.site.client().past_fence().scan(ScanRange { start, end }, usize::MAX).await;
            let pairs = pairs.map_err(|error| self.site.error(error))?;
            self.records.extend(pairs.into_iter().filter_map(|pair| Some((named(&pair)?.0, pair))));
        }
        Ok(self.records.get(&space).cloned())
    }
}

/// The space in which a reserved key lies.
pub(crate) fn space_of(key: &[u8]) -> Option<Space> {
    let account = AccountId::of_key(key);
    let own = if account == AccountId::NONE { key.strip_prefix(RESERVED)? } else { key.get(Space::PREFIX_BYTES..)? };
    let (kind, rest) = own.split_first()?;
    Some(Space { account, kind: Kind::from_byte(*kind)?, id: SpaceId(u32::from_be_bytes(*rest.first_chunk()?)) })
}

/// What must have a name for the keys of `space` to mean anything.
pub(crate) fn owners(space: Space) -> Vec<Space> {
    let own = if space.kind == Kind::Index { Space { kind: Kind::Space, ..space } } else { space };
    let account = (space.account != AccountId::NONE).then(|| space.account.part());
    account.into_iter().chain(NAMED.contains(&own.kind).then_some(own)).collect()
}

/// What a directory record names, and the name.
pub(crate) fn named((key, record): &Pair) -> Option<(Space, SpaceOptions, String)> {
    let directory = space_of(key).filter(|space| space.kind == Kind::Directory)?;
    let (kind, name) = key.get(directory.prefix_bytes()..)?.split_first()?;
    let kind = Kind::from_byte(*kind).filter(|kind| NAMED.contains(kind))?;
    let (space, options) = Directory::of(directory.account, kind).space_with_options(record).ok()?;
    Some((space, options, String::from_utf8_lossy(name).trim_start_matches('\0').replace('\0', "/")))
}

pub(crate) fn show(change: &Discarded) -> Shown {
    let (key, value) = (change.key.clone(), change.value.clone());
    let names = Vec::from_iter(change.names.iter().filter_map(named));
    let path = Vec::from_iter(names.iter().map(|(_, _, name)| name.as_str())).join("/");
    let stored = Shown { kind: "internal", space: path, key, element: None, value };
    if change.is_metadata {
        return stored;
    }
    let Some(space) = space_of(&change.key) else { return Shown { kind: "key", ..stored } };
    let value = change.value.clone().map(|value| Value::decode_entry(&value).map_or(value, |entry| entry.payload));
    let sharding = names.into_iter().last().and_then(|(_, options, _)| options.sharding);
    let (layout, database) = (Layout { space, sharding }, Database::of(space.account, space.id));
    match (space.kind, database.key_of(&change.key), database.owner_of(&change.key)) {
        (Kind::Space, ..) => {
            Shown { kind: "space", key: layout.strip(&change.key).unwrap_or_default(), value, ..stored }
        }
        (Kind::Database, _, Some((key, generation))) => {
            let element = change.key.get(database.elements(&key, generation).len()..).map(Bytes::copy_from_slice);
            Shown { kind: "redis", key, element, ..stored }
        }
        (Kind::Database, Some(key), _) => Shown { kind: "redis", key, value, ..stored },
        _ => stored,
    }
}
