//! Promises of RocksDB alone: clear refusals to open, figures, closing, and the remains of a killed process or of a
//! full disk. Other processes are this test binary again, running the test `rocks::child::run`.
#![cfg(feature = "rocksdb")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

mod child;
mod closing;
mod figures;
mod logs;
mod opening;
mod reclaiming;
mod summaries;
mod summary_file;
mod survival;
mod threads;
