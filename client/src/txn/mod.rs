//! Transactions: buffered writes, Percolator's two-phase commit, pessimistic locks, and the resolution of locks that
//! other transactions left behind.
//!
//! | file | what |
//! | --- | --- |
//! | `transaction.rs`, `scan.rs`, `mutation.rs` | a transaction, its range reads and its buffered writes |
//! | `transact.rs`, `run.rs` | the retry loop after a write conflict, for async closures and for boxed futures |
//! | `autocommit.rs`, `delete_range.rs` | single writes; deletion of a range, page by page |
//! | `two_phase.rs`, `prewrite.rs`, `commit.rs`, `rollback.rs` | the commit protocol |
//! | `isolation.rs`, `read_set.rs`, `validate.rs` | isolation levels; serializable reads, recorded and validated |
//! | `mutate.rs` | transactions whose caller brings the commit timestamp |
//! | `confirm.rs` | the wait for a semi-synchronous standby |
//! | `committed.rs` | validated reads for NoKV's own programs |
//! | `own_timestamp.rs` | one-phase and async commit |
//! | `pessimistic.rs`, `lock_keys.rs`, `held_locks.rs` | pessimistic locks: taken, kept alive, released |
//! | `resolve.rs`, `known_outcomes.rs`, `collect_garbage.rs` | lock resolution, its cache, and raising the safe point |
//! | `idle_regions.rs` | the steps of raising the safe point, with one request for each store |
//! | `key_error.rs`, `background.rs` | a store's key errors; work that continues after the reply |

pub(crate) mod autocommit;
pub(crate) mod background;
pub(crate) mod collect_garbage;
pub(crate) mod commit;
pub(crate) mod committed;
pub(crate) mod confirm;
mod delete_range;
pub(crate) mod held_locks;
mod idle_regions;
pub(crate) mod isolation;
pub(crate) mod key_error;
pub(crate) mod known_outcomes;
pub(crate) mod lock_keys;
pub(crate) mod mutate;
pub(crate) mod mutation;
pub(crate) mod own_timestamp;
pub(crate) mod pessimistic;
pub(crate) mod prewrite;
pub(crate) mod read_set;
pub(crate) mod resolve;
pub(crate) mod rollback;
pub(crate) mod run;
pub(crate) mod scan;
mod transact;
pub(crate) mod transaction;
pub(crate) mod two_phase;
pub(crate) mod validate;
