//! Coverage marks: code notes that a rare branch ran, so that a test can show that it reached the branch.
//! Each crate declares the names of its marks. Without the feature `failpoints` none is compiled in.

use std::collections::BTreeSet;

#[cfg(feature = "failpoints")]
thread_local! {
    static HIT: std::cell::RefCell<BTreeSet<&'static str>> = const { std::cell::RefCell::new(BTreeSet::new()) };
}

/// Notes that this thread has reached `mark`.
#[cfg(feature = "failpoints")]
pub fn hit(mark: &'static str) {
    HIT.with_borrow_mut(|marks| marks.insert(mark));
}

/// Does nothing: marks are not compiled in.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn hit(_mark: &'static str) {}

/// The marks that this thread has hit since the last call.
#[cfg(feature = "failpoints")]
pub fn take() -> BTreeSet<&'static str> {
    HIT.take()
}

/// Always empty: marks are not compiled in.
#[cfg(not(feature = "failpoints"))]
pub fn take() -> BTreeSet<&'static str> {
    BTreeSet::new()
}
