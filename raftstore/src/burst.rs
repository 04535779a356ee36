//! Proposals that one thread makes in a row wake their raft loops once, after the last. A loop that is woken for the
//! first spends an entry and its syncs on that write alone, and the others wait for its commit.

use std::cell::RefCell;
use std::sync::Arc;

use crate::waker::Waker;

/// Deciding so many writes takes about as long as a sync. They are replicated while further ones are decided.
const PROPOSALS_MAX: usize = 32;

thread_local! {
    static BURST: RefCell<Option<Burst>> = const { RefCell::new(None) };
}

/// The wake-ups that a thread has postponed. Dropping it makes them.
#[derive(Default)]
struct Burst {
    loops: Vec<Arc<Waker>>,
    proposals: usize,
}

impl Drop for Burst {
    fn drop(&mut self) {
        self.loops.iter().for_each(|waker| waker.wake());
    }
}

/// Ends the thread's burst, also in a panic.
struct EndOnDrop;

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        BURST.set(None);
    }
}

/// Runs `work`, and only then wakes the raft loops for its proposals. It must not block on their outcome.
pub fn in_burst<T>(work: impl FnOnce() -> T) -> T {
    BURST.set(Some(Burst::default()));
    let _end = EndOnDrop;
    work()
}

/// Makes the wake-ups that the thread has postponed, before work that may take long.
pub fn interrupt_burst() {
    BURST.with_borrow_mut(|burst| drop(burst.as_mut().map(std::mem::take)));
}

/// Leaves the wake-up for one proposal to the thread's burst. False if there is none.
pub(crate) fn postpone(waker: &Arc<Waker>) -> bool {
    let add = |burst: &mut Burst| {
        if !burst.loops.iter().any(|known| Arc::ptr_eq(known, waker)) {
            burst.loops.push(waker.clone());
        }
        burst.proposals += 1;
        if burst.proposals >= PROPOSALS_MAX {
            drop(std::mem::take(burst));
        }
    };
    // A thread that is ending may still drop a proposal's future.
    BURST.try_with(|burst| burst.borrow_mut().as_mut().map(add).is_some()).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

    use super::*;

    /// Runs `test` while the waker's loop counts as asleep.
    fn asleep(test: impl FnOnce(&Arc<Waker>)) {
        let waker = Arc::new(Waker::default());
        waker.sleep(|| None::<()>, || test(&waker));
    }

    #[test]
    fn every_loop_is_woken_when_the_burst_ends() {
        asleep(|one| {
            asleep(|other| {
                in_burst(|| {
                    assert!([one, other, one].into_iter().all(postpone));
                    assert!(one.is_waiting() && other.is_waiting());
                });
                assert!(!one.is_waiting() && !other.is_waiting());
                assert!(!postpone(one));
            });
        });
    }

    #[test]
    fn a_long_burst_wakes_before_its_end() {
        asleep(|waker| {
            let woken_at = in_burst(|| (1..1_000).find(|_| postpone(waker) && !waker.is_waiting()));
            assert_eq!(woken_at, Some(PROPOSALS_MAX));
        });
    }

    #[test]
    fn an_interrupted_burst_wakes_at_once_and_goes_on() {
        asleep(|waker| {
            in_burst(|| {
                assert!(postpone(waker) && waker.is_waiting());
                interrupt_burst();
                assert!(!waker.is_waiting() && postpone(waker));
            });
        });
    }

    #[test]
    fn a_panic_ends_the_burst() {
        asleep(|waker| {
            let work = || {
                if postpone(waker) {
                    resume_unwind(Box::new(()));
                }
            };
            assert!(catch_unwind(AssertUnwindSafe(|| in_burst(work))).is_err());
            assert!(!waker.is_waiting() && !postpone(waker));
        });
    }
}
