//! Is a history linearizable with respect to a model? A depth-first search over the orders that real time allows, which
//! visits each configuration once: Lowe, "Testing for linearizability" (2017), just-in-time linearization.
//!
//! It is exponential in the number of operations with an unknown outcome, so workloads keep that number small.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::rc::Rc;

use super::Moment;

/// Configurations after which the search gives up. That fails the run too: a correct history needs far fewer.
const CONFIGURATIONS_MAX: usize = 300_000;

/// A request, with its reply if that is known.
pub trait Step: Debug {
    /// The model. It begins with its default.
    type State: Debug + Default + Eq + Hash;

    /// The states that it may leave behind; none if its reply does not fit `state`.
    fn apply(&self, state: &Self::State) -> Vec<Self::State>;
}

/// An operation of a history.
#[derive(Clone, Debug)]
pub struct Operation<S> {
    /// What it did.
    pub step: S,
    /// Time of its call.
    pub called: Moment,
    /// Time of its return; `None`: it may take effect at any time after its call, or never.
    pub returned: Option<Moment>,
}

#[derive(PartialEq, Eq, Hash)]
struct Configuration<State> {
    /// Number of returns that have passed.
    returns: usize,
    /// Operations that took effect and have not returned.
    early: BTreeSet<usize>,
    state: State,
}

/// Searches for a linearization.
///
/// # Errors
/// The operation that no order explains, with a state before it and the operations that were concurrent.
pub fn check<S: Step>(history: &[Operation<S>]) -> Result<(), String> {
    let candidates = candidates(history);
    let first = Rc::new(Configuration { returns: 0, early: BTreeSet::new(), state: S::State::default() });
    let (mut stack, mut furthest, mut seen) = (vec![first.clone()], first, HashSet::new());
    while let Some(at) = stack.pop().filter(|_| seen.len() < CONFIGURATIONS_MAX) {
        let Some(open) = candidates.get(at.returns) else { return Ok(()) };
        for (number, operation) in open.iter().rev().filter(|(number, _)| !at.early.contains(number)) {
            for state in operation.step.apply(&at.state) {
                if operation.returned.is_none() && state == at.state {
                    continue;
                }
                let mut next = Configuration { returns: at.returns, early: at.early.clone(), state };
                next.early.insert(*number);
                let returning = |returns: usize| candidates.get(returns).and_then(|open| open.first());
                while returning(next.returns).is_some_and(|(number, _)| next.early.remove(number)) {
                    next.returns += 1;
                }
                let next = Rc::new(next);
                if seen.insert(next.clone()) {
                    stack.push(next);
                }
            }
        }
        if at.returns > furthest.returns {
            furthest = at;
        }
    }
    let verdict = if seen.len() < CONFIGURATIONS_MAX { "no order explains" } else { "the search gave up at" };
    let open = candidates.get(furthest.returns).into_iter().flatten();
    let open: Vec<_> = open.map(|(_, operation)| format!("{operation:?}")).collect();
    Err(format!("{verdict} {}\n  in a state such as {:?}", open.join("\n  beside "), furthest.state))
}

/// For each return, the operations that may take effect before it: the returning one first, the unknown ones last.
fn candidates<S>(history: &[Operation<S>]) -> Vec<Vec<(usize, &Operation<S>)>> {
    let mut open: Vec<_> = history.iter().enumerate().collect();
    open.sort_by_key(|(_, operation)| operation.returned.unwrap_or(Moment::MAX));
    let (mut all, mut rest) = (Vec::new(), &open[..]);
    while let [(_, Operation { returned: Some(returned), .. }), later @ ..] = rest {
        all.push(rest.iter().filter(|(_, operation)| operation.called < *returned).copied().collect());
        rest = later;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds to a counter, and returns the sum.
    #[derive(Debug)]
    struct Add(u64, Option<u64>);

    impl Step for Add {
        type State = u64;

        fn apply(&self, state: &u64) -> Vec<u64> {
            [state + self.0].into_iter().filter(|sum| self.1.is_none_or(|seen| seen == *sum)).collect()
        }
    }

    fn known(add: u64, sum: u64, called: Moment, returned: Moment) -> Operation<Add> {
        Operation { step: Add(add, Some(sum)), called, returned: Some(returned) }
    }

    fn unknown(add: u64, called: Moment) -> Operation<Add> {
        Operation { step: Add(add, None), called, returned: None }
    }

    #[test]
    fn concurrent_operations_take_any_order_and_others_do_not() {
        assert_eq!(check(&[known(1, 3, 1, 3), known(2, 2, 2, 4)]), Ok(()));
        assert!(check(&[known(1, 3, 1, 2), known(2, 2, 3, 4)]).is_err());
        assert!(check(&[known(1, 1, 1, 3), known(2, 2, 2, 4)]).is_err(), "a lost update");
    }

    #[test]
    fn an_unknown_operation_takes_effect_once_after_its_call_or_never() {
        let reads = |sums: [u64; 3]| {
            let reads = sums.into_iter().zip([1, 4, 6]).map(|(sum, at)| known(0, sum, at, at + 1));
            check(&reads.chain([unknown(5, 3)]).collect::<Vec<_>>()).is_ok()
        };
        assert!(reads([0, 0, 0]) && reads([0, 0, 5]) && reads([0, 5, 5]));
        assert!(!reads([5, 5, 5]) && !reads([0, 5, 0]) && !reads([0, 5, 10]));
    }
}
