//! Keys that may expire: the state of the models of Redis and of buckets.
//! The time at which a gateway runs a request is known only within bounds, so near its end a key may be visible or not.

use std::collections::BTreeMap;
use std::rc::Rc;

/// Bounds on a time of the cluster, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The time is not before this.
    pub earliest_ms: u64,
    /// Nor after this.
    pub latest_ms: u64,
}

/// A value, and the time at which it expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry<V> {
    pub(super) value: V,
    pub(super) expires: Option<Window>,
}

/// Entries by key. They are shared between the states of a search.
pub type Entries<V> = BTreeMap<String, Rc<Entry<V>>>;

/// Runs `request` on each set of entries that may be visible at `now`, and returns the results for which it is true.
/// Entries that it did not see are kept: another gateway's clock may be behind.
pub(super) fn outcomes<V>(
    entries: &Entries<V>,
    now: Window,
    request: impl Fn(&mut Entries<V>) -> bool,
) -> Vec<Entries<V>> {
    let mut choices: Vec<Vec<&String>> = vec![Vec::new()];
    for (key, entry) in entries {
        let Some(expires) = entry.expires.filter(|expires| expires.earliest_ms <= now.latest_ms) else { continue };
        let visible = if expires.latest_ms > now.earliest_ms { choices.clone() } else { Vec::new() };
        choices.iter_mut().for_each(|hidden| hidden.push(key));
        choices.extend(visible);
    }
    let run = |hidden: Vec<&String>| {
        let mut after = entries.clone();
        let hidden: Vec<_> = hidden.into_iter().filter_map(|key| after.remove_entry(key)).collect();
        request(&mut after).then(|| {
            for (key, entry) in hidden {
                after.entry(key).or_insert(entry);
            }
            after
        })
    };
    choices.into_iter().filter_map(run).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_visible_before_its_end_and_not_after_it() {
        let expires = Some(Window { earliest_ms: 10, latest_ms: 20 });
        let entries = Entries::from([("key".to_owned(), Rc::new(Entry { value: (), expires }))]);
        let may_be = |earliest_ms, latest_ms| {
            let now = Window { earliest_ms, latest_ms };
            [1, 0].map(|count| !outcomes(&entries, now, |visible| visible.len() == count).is_empty())
        };
        assert_eq!([may_be(0, 9), may_be(0, 10), may_be(19, 30)], [[true, false], [true, true], [true, true]]);
        assert_eq!(may_be(20, 30), [false, true]);
    }
}
