//! Are the rows that gateways keep consistent? In every snapshot, the head of a collection matches its elements, and a
//! ready index matches the values. Once everything is swept, nothing is left of dropped spaces and indexes.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_percolator::Timestamp;
use nokv_spaces::{
    AccountId, Collection, Damage, Database, Directory, Dropped, Index, IndexState, IndexedValue, Kind, Space,
    SpaceOptions, Type, Value, parts_of,
};

/// All rows of the reserved key space, as of one timestamp.
#[derive(Debug)]
pub struct Layout {
    /// The rows.
    pub rows: BTreeMap<Bytes, Bytes>,
    /// The timestamp.
    pub at: Timestamp,
}

fn decoded<T>(result: Result<T, Damage>) -> Result<T, String> {
    result.map_err(|damage| damage.to_string())
}

impl Layout {
    fn within(&self, (start, end): (Bytes, Bytes)) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.range(start..end)
    }

    fn accounts(&self) -> Result<Vec<AccountId>, String> {
        let account = |(_, record)| Ok(AccountId(decoded(Directory::ACCOUNTS.space(record))?.id.0));
        self.within(Directory::ACCOUNTS.names()).map(account).chain([Ok(AccountId::NONE)]).collect()
    }

    /// The spaces of this kind that have a name, in all accounts.
    fn spaces(&self, kind: Kind) -> Result<Vec<(Space, SpaceOptions)>, String> {
        let directories = self.accounts()?.into_iter().map(|account| Directory::of(account, kind));
        let named = |directory: Directory<'static>| {
            self.within(directory.names()).map(move |(_, record)| decoded(directory.space_with_options(record)))
        };
        directories.flat_map(named).collect()
    }

    /// Checks that each collection has exactly the elements that its head counts.
    ///
    /// # Errors
    /// The first collection that does not.
    pub fn check_collections(&self) -> Result<(), String> {
        for (space, _) in self.spaces(Kind::Database)? {
            let database = Database::of(space.account, space.id);
            for (row, bytes) in self.within(database.prefix_range(&[])) {
                let Some(key) = database.key_of(row) else { continue };
                let value = decoded(Value::decode(bytes))?;
                if value.type_ == Type::Bytes {
                    continue;
                }
                let head = decoded(Collection::decode(&value.payload))?;
                let (start, end) =
                    (database.elements(&key, head.generation), database.elements(&key, head.generation + 1));
                let rows = self.within((start.clone(), end));
                let elements: BTreeMap<_, _> =
                    rows.map(|(row, value)| (row.slice(start.len()..), value.clone())).collect();
                if !has_elements(value.type_, head, &elements) {
                    return Err(format!("{:?} {key:?} in {space:?} has {head:?} and {elements:?}", value.type_));
                }
            }
        }
        Ok(())
    }

    /// Checks that each ready index has an entry for each value that has not expired, and none without a value.
    ///
    /// # Errors
    /// The first entry that is missing, or leads to another value.
    pub fn check_indexes(&self) -> Result<(), String> {
        for (space, SpaceOptions { sharding, indexes, .. }) in self.spaces(Kind::Space)? {
            let layout = nokv_spaces::Layout { space, sharding };
            for index in indexes.iter().filter(|index| index.state == IndexState::Ready) {
                let mut stale: BTreeMap<_, _> = self.within(index.entries(space)).collect();
                for (row, bytes) in self.within(space.prefix_range(&[])) {
                    let (key, value) = (layout.strip(row).unwrap_or_default(), decoded(Value::decode(bytes))?);
                    if layout.key(&key).ok().as_ref() != Some(row) {
                        return Err(format!("{row:?} is not in its shard of {layout:?}"));
                    }
                    let Some(indexed) = indexed_value(&value.payload, &index.path) else { continue };
                    let (entry, target) = index.entry(space, &indexed, &key);
                    if self.rows.get(&entry) == Some(&target) {
                        stale.remove(&entry);
                    } else if !value.has_expired(self.at) {
                        return Err(format!("{index:?} lacks {key:?} = {value:?} at {}", self.at));
                    }
                }
                if let Some(entry) = stale.first_key_value() {
                    return Err(format!("{index:?} has the stale entry {entry:?} at {}", self.at));
                }
            }
        }
        Ok(())
    }

    /// Checks that dropped spaces and indexes have no rows.
    ///
    /// # Errors
    /// The first row that is left.
    pub fn check_dropped(&self) -> Result<(), String> {
        for (key, record) in self.accounts()?.into_iter().flat_map(|account| self.within(Dropped::all(account))) {
            let parts = parts_of(decoded(Dropped::decode(key, record))?.space);
            if let Some(row) = parts.into_iter().find_map(|part| self.within(part.prefix_range(&[])).next()) {
                return Err(format!("{row:?} is left of a dropped space"));
            }
        }
        for (space, SpaceOptions { indexes, .. }) in self.spaces(Kind::Space)? {
            let owned: usize = indexes.iter().map(|index| self.within(index.entries(space)).count()).sum();
            if owned != self.within(Index::all_entries(space)).count() {
                return Err(format!("{space:?} has entries of a dropped index"));
            }
        }
        Ok(())
    }
}

fn has_elements(type_: Type, head: Collection, elements: &BTreeMap<Bytes, Bytes>) -> bool {
    let count = elements.len() as u64;
    let has_rank = |(element, score): (&Bytes, &Bytes)| match element.split_first() {
        Some((0, member)) => elements.contains_key(&[&[1], &score[..], member].concat()[..]),
        _ => false,
    };
    let has_place = |offset| elements.contains_key(&u64::to_be_bytes(head.first + offset)[..]);
    head.count > 0
        && match type_ {
            Type::List => count == head.count && (0..count).all(has_place),
            Type::SortedSet => {
                count == 2 * head.count && elements.iter().filter(|row| has_rank(*row)).count() as u64 == head.count
            }
            Type::Hash | Type::Set | Type::Bytes => count == head.count,
        }
}

/// The workloads index only strings and integers.
fn indexed_value(document: &[u8], path: &str) -> Option<IndexedValue> {
    let document: serde_json::Value = serde_json::from_slice(document).ok()?;
    let field = document.pointer(path)?;
    field.as_str().map(IndexedValue::text).or_else(|| Some(IndexedValue::integer(field.as_i64()?.into())))
}

#[cfg(test)]
mod tests {
    use nokv_spaces::{LIST_BEGIN, SpaceId};

    use super::*;

    fn layout(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Layout {
        Layout { rows: rows.into_iter().collect(), at: Timestamp::compose(10, 0) }
    }

    #[test]
    fn a_list_with_a_gap_or_a_surplus_is_found() {
        let holds = |offsets: &[u64]| {
            let database = Database::new(SpaceId(1));
            let head = Collection { generation: 5, count: 2, first: LIST_BEGIN }.encode();
            let head = (database.entry(b"jobs"), Value { type_: Type::List, ..Value::bytes(head, None) }.encode());
            let name = (Directory::of(AccountId::NONE, Kind::Database).key("0"), Directory::record(SpaceId(1)));
            let place = |offset| [&database.elements(b"jobs", 5)[..], &u64::to_be_bytes(LIST_BEGIN + offset)].concat();
            let elements = offsets.iter().map(|offset| (place(offset).into(), Bytes::new()));
            layout(elements.chain([head, name])).check_collections().is_ok()
        };
        assert!(holds(&[0, 1]) && !holds(&[0]) && !holds(&[0, 2]) && !holds(&[0, 1, 2]));
    }

    #[test]
    fn missing_stale_and_dropped_entries_are_found() {
        let (space, name, path) = (Space::new(SpaceId(1)), "age".to_owned(), "/age".to_owned());
        let index = Index { id: 1, name, path, is_unique: true, state: IndexState::Ready, since_ms: 0 };
        let named = |indexes| (Directory::SPACES.key("users"), Directory::record_with(space.id, indexes));
        let ann = |ends_at_ms| (space.key(b"ann"), Value::bytes(r#"{"age":7}"#.into(), ends_at_ms).encode());
        let entry = |key: &[u8]| index.entry(space, &IndexedValue::integer(7), key);
        let indexed = || named(std::slice::from_ref(&index));
        assert_eq!(layout([indexed(), ann(None), entry(b"ann")]).check_indexes(), Ok(()));
        assert_eq!(layout([indexed(), ann(Some(10))]).check_indexes(), Ok(()));
        assert!(layout([indexed(), ann(Some(11))]).check_indexes().is_err());
        assert!(layout([indexed(), ann(None), entry(b"bob")]).check_indexes().is_err());
        assert!(layout([indexed(), entry(b"ann")]).check_indexes().is_err());
        assert_eq!(layout([indexed(), entry(b"ann")]).check_dropped(), Ok(()));
        assert!(layout([named(&[]), entry(b"ann")]).check_dropped().is_err());
        let dropped = Dropped { space, dropped_at_ms: 0 };
        assert!(layout([(dropped.key(), dropped.record()), ann(None)]).check_dropped().is_err());
    }
}
