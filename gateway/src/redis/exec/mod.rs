//! Runs commands as transactions of the cluster: reads what they need, runs them on that view, commits their writes
//! and retries after a write conflict.
//!
//! | file | what |
//! | --- | --- |
//! | `call.rs`, `execute.rs`, `attempt.rs` | a parsed command; which commands share a transaction; one attempt |
//! | `transact.rs`, `pause.rs` | retries after a conflict; pausing other writers for one that reads ranges |
//! | `lanes.rs`, `batcher.rs`, `snapshot_reads.rs` | rounds of many connections: commands on one key; other reads |
//! | `key_locks.rs` | orders the writers of a key |
//! | `view.rs`, `elements.rs`, `read_elements.rs` | what a transaction has read and changed |
//! | `read_heads.rs` | `DEL` and `EXISTS` on more data than the byte budget holds |
//! | `wait.rs`, `waiters.rs` | blocking commands, and the connections that they block |
//! | `database.rs`, `clock.rs` | databases as spaces; the cluster's time |

pub(super) mod attempt;
pub(super) mod batcher;
pub(super) mod call;
pub(super) mod clock;
pub(super) mod database;
pub(super) mod elements;
pub(super) mod execute;
pub(super) mod key_locks;
pub(super) mod lanes;
pub(super) mod pause;
pub(super) mod read_elements;
mod read_heads;
pub(super) mod snapshot_reads;
pub(super) mod transact;
pub(super) mod view;
pub(super) mod wait;
pub(super) mod waiters;
