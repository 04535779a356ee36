//! The store as its users see it, on both engines, with threads, crashes and power cuts.
//!
//! | file | what |
//! | --- | --- |
//! | `basics.rs`, `directory.rs` | one call at a time; the directory, and who may open it |
//! | `copies.rs` | checkpoints, exports, and reading without writing |
//! | `loads.rs` | imports where nothing is yet |
//! | `examples.rs` | what the examples promise |
//! | `model.rs` | random operations against a map of versions |
//! | `own_writes.rs` | ranges over many writes of their transaction, against a map |
//! | `gaps.rs` | the read cache on RocksDB |
//! | `growth/` | how the cost of each method grows |
//! | `newest.rs` | the cache of newest versions beside the engine |
//! | `histories.rs` | threads that append to lists, judged by a checker of isolation |
//! | `serializable.rs` | what serializable transactions may have read |
//! | `kills.rs`, `power.rs` | what is left of a process that was killed, and after a power cut |
//! | `spaces.rs`, `shards.rs` | spaces, and entries that end; sharded spaces against a map |
//! | `reclaiming.rs` | disk space that comes back, files that stay few, and values that are not read |
//! | `stalls.rs` | a disk that cannot keep up, and keys that are written too often |
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

mod basics;
mod copies;
mod directory;
mod examples;
mod gaps;
mod growth;
mod histories;
mod kills;
mod loads;
mod model;
mod newest;
mod own_writes;
mod power;
mod reclaiming;
mod serializable;
mod shards;
mod spaces;
mod stalls;
