//! Damaged files, and paths that could cost data.
//!
//! | file | what |
//! | --- | --- |
//! | `files.rs`, `matrix.rs`, `judge.rs` | the damage suite; a node's, in `nokv/tests/damage/`, uses them too |
//! | `store.rs` | the suite on an embedded directory |
//! | `paths.rs` | checkpoints, relative paths, locks, new file systems |
//! | `salvage.rs` | salvage of damaged tables |
//! | `imports.rs` | damaged exports |
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

mod files;
mod imports;
mod judge;
mod matrix;
mod paths;
mod salvage;
mod store;
