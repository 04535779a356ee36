//! A model for `linearizable.rs`: keys that are missing until they are set. It covers all keys at once, so it finds
//! cycles that no single key shows.

use std::collections::BTreeSet;

use super::linearizable::Step;

/// A read, a write, or a transaction that does both.
#[derive(Clone, Debug)]
pub struct Access {
    /// The keys that it read, and whether each was set.
    pub reads: Vec<(String, bool)>,
    /// The key that it sets.
    pub sets: Option<String>,
}

impl Step for Access {
    type State = BTreeSet<String>;

    fn apply(&self, state: &Self::State) -> Vec<Self::State> {
        let fits = self.reads.iter().all(|(key, is_set)| state.contains(key) == *is_set);
        Vec::from_iter(fits.then(|| state.iter().chain(&self.sets).cloned().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::linearizable::{Operation, check};

    fn during(called: u64, returned: u64, reads: &[(&str, bool)], sets: Option<&str>) -> Operation<Access> {
        let reads = reads.iter().map(|(key, is_set)| (key.to_string(), *is_set)).collect();
        Operation { step: Access { reads, sets: sets.map(String::from) }, called, returned: Some(returned) }
    }

    #[test]
    fn a_read_after_a_write_sees_what_was_ordered_before_that() {
        let transaction = vec![during(1, 8, &[("b", false)], Some("a"))];
        let write_and_snapshot = vec![during(1, 8, &[], Some("a")), during(2, 9, &[("a", true), ("b", false)], None)];
        for first in [transaction, write_and_snapshot] {
            for sees in [true, false] {
                let second = vec![during(3, 4, &[], Some("b")), during(5, 6, &[("a", sees)], None)];
                assert_eq!(check(&[first.clone(), second].concat()).is_ok(), sees, "{first:?}");
            }
        }
    }
}
