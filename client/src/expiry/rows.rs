//! What of a page of rows is to go: a pure part of the sweeper.
//! Elements whose generation is not that of their entry belong to a collection that was deleted or replaced.

use bytes::Bytes;
use nokv_spaces::{Collection, Database, Tally, Type, Value};

use crate::{Pair, Timestamp};

/// The rows of a page, sorted into those to delete and those that stay.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sorted {
    /// Keys of entries that have expired.
    pub(super) expired: Vec<Bytes>,
    /// Keys of elements that nobody sees.
    pub(super) orphans: Vec<Bytes>,
    pub(super) tally: Tally,
    /// Where the next page begins.
    pub(super) next: Bytes,
}

impl Sorted {
    /// Sorts a page in which every row is an entry.
    pub(super) fn of_entries(rows: &[Pair], now: Timestamp) -> Self {
        let mut sorted = Self::default();
        rows.iter().for_each(|(key, bytes)| sorted.add_entry(key, bytes, now));
        sorted
    }

    fn add_entry(&mut self, key: &Bytes, bytes: &Bytes, now: Timestamp) {
        let live = Tally::of_entry(bytes, now);
        self.expired.extend(live.is_none().then(|| key.clone()));
        self.tally.add(live.unwrap_or_else(|| Tally::of_row(bytes)));
    }

    /// Sorts a page of `database` as of `now`. If the first row is an element, `head` is the entry to which it belongs.
    pub(super) fn new(database: Database, rows: &[Pair], head: Option<&Bytes>, now: Timestamp) -> Self {
        let mut sorted = Self::default();
        // The entry before the present row, and the generation of its elements. One that has expired keeps them until
        // it is gone: somebody may have had it stay in the meantime.
        let mut owner = rows.first().and_then(|(key, _)| database.owner_of(key)).map(|(name, _)| name);
        let mut generation = head.and_then(generation_of);
        for (key, bytes) in rows {
            sorted.next = [key, &[0][..]].concat().into();
            if let Some((name, of)) = database.owner_of(key) {
                sorted.tally.add(Tally::of_row(bytes));
                if owner.as_ref() != Some(&name) {
                    (owner, generation) = (Some(name.clone()), None);
                }
                if generation != Some(of) {
                    // A copy, which does not keep the response in memory.
                    sorted.orphans.push(Bytes::copy_from_slice(key));
                } else if let Some(next) = of.checked_add(1) {
                    // There may be many of them, all alive.
                    sorted.next = database.elements(&name, next);
                }
            } else if let Some(name) = database.key_of(key) {
                (owner, generation) = (Some(name), generation_of(bytes));
                sorted.add_entry(key, bytes, now);
            }
        }
        sorted
    }
}

fn generation_of(bytes: &Bytes) -> Option<u64> {
    let value = Value::decode(bytes).ok().filter(|value| value.type_ != Type::Bytes)?;
    Some(Collection::decode(&value.payload).ok()?.generation)
}

#[cfg(test)]
mod tests {
    use nokv_spaces::{Counts, SpaceId};

    use super::*;

    const DATABASE: Database = Database::new(SpaceId(1));

    fn element(name: &str, generation: u64, part: &str) -> Pair {
        ([&DATABASE.elements(name.as_bytes(), generation)[..], part.as_bytes()].concat().into(), "1".into())
    }

    fn hash(name: &str, generation: u64, ends_at_ms: Option<u64>) -> Pair {
        let payload = Collection { generation, count: 1, first: 0 }.encode();
        let value = Value { type_: Type::Hash, ..Value::bytes(payload, ends_at_ms) };
        (DATABASE.entry(name.as_bytes()), value.encode())
    }

    #[test]
    fn elements_go_with_their_collection_and_no_others() {
        let now = Timestamp::compose(1_000, 0);
        let rows = [
            element("a", 7, "alive"),
            element("b", 5, "deleted"),
            hash("c", 5, Some(2_000)),
            element("c", 4, "replaced"),
            element("c", 5, "alive"),
            hash("d", 5, Some(1_000)),
            element("d", 5, "expired, but its entry is still there"),
            (DATABASE.entry(b"e"), Value::bytes("text".into(), None).encode()),
            element("e", 3, "replaced by text"),
            (DATABASE.entry(b"f"), "foreign".into()),
        ];
        let sorted = Sorted::new(DATABASE, &rows, Some(&hash("a", 7, None).1), now);
        assert_eq!(sorted.expired, [rows[5].0.clone()]);
        assert_eq!(sorted.orphans, [1, 3, 8].map(|place: usize| rows[place].0.clone()));
        assert_eq!(sorted.tally, Tally { due_ms: 2_000, weight: 10, counts: Counts { entries: 3, ending: 1 } });
        assert!(sorted.next > rows[9].0);
        // Without its entry, the first is nobody's either.
        assert_eq!(Sorted::new(DATABASE, &rows[..1], None, now).orphans, [rows[0].0.clone()]);
        // The rest of a collection that is alive need not be looked at.
        let next = Sorted::new(DATABASE, &rows[..5], Some(&hash("a", 7, None).1), now).next;
        assert!(next > element("c", 5, "\u{7f}").0 && next <= element("c", 6, "").0);
    }
}
