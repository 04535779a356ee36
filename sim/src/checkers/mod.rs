//! Checkers of histories: pure functions from the clients' observations to a verdict, each tested on histories that
//! hold the anomaly that it is for.
//!
//! A moment is a number that rises with every event of the run; an operation lies between the moments of its call and
//! its return. An operation whose outcome is unknown has no return.
//!
//! | file | what |
//! | --- | --- |
//! | `register.rs` | are single keys linearizable |
//! | `versions.rs` | is a key a sequence of versions in the order of their timestamps |
//! | `bank.rs` | do transfers keep the sum |
//! | `ledger.rs` | is each transaction visible from its commit timestamp on, whole, and only then |
//! | `append.rs` | are lists as one order of snapshot transactions makes them |
//! | `serializable.rs` | are transactions serializable in commit order: no write skew, no phantom |
//! | `sequential.rs` | do inserts appear in their order |
//! | `raw.rs` | do raw keys stay as they were acknowledged |
//! | `feed.rs` | do change feeds and log backups show exactly what was committed |
//! | `replicated.rs` | do a primary and its standby show one history, across switchovers and promotions |
//! | `snapshot.rs` | does a snapshot stay as it was |
//! | `linearizable.rs` | is a history linearizable with respect to a model |
//! | `redis.rs`, `bucket.rs`, `expiring.rs` | models of a Redis database and of a bucket, whose keys may expire |
//! | `flags.rs` | a model of several keys that are set once |
//! | `range_deletion.rs` | does a range deletion leave a transaction whole outside the range |
//! | `two_way.rs` | does a key of a two-way space end as the write that should win |
//! | `layout.rs` | do heads match elements, and indexes values; is nothing left of what was dropped |

pub mod append;
pub mod bank;
pub mod bucket;
pub mod expiring;
pub mod feed;
pub mod flags;
pub mod layout;
pub mod ledger;
pub mod linearizable;
pub mod range_deletion;
pub mod raw;
pub mod redis;
pub mod register;
pub mod replicated;
pub mod sequential;
pub mod serializable;
pub mod snapshot;
pub mod two_way;
pub mod versions;

/// A moment of a run: events are numbered in the order in which they happened.
pub type Moment = u64;
