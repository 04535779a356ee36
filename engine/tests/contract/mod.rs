//! The promises of the engine's traits, as one suite that runs on every implementation: each test is generic over a
//! [`fixture::Fixture`], and `contract!` makes one test of it for the in-memory engine and one for RocksDB.
//! Promises of a single implementation (crashes in memory, processes and files of RocksDB) are beside it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

/// Makes a test of each named generic function for every implementation.
macro_rules! contract {
    ($($test:ident),+ $(,)?) => {
        mod memory {
            use crate::contract::fixture::{Fixture, MemoryFixture};
            $(#[test] fn $test() { super::$test(<MemoryFixture as Fixture>::new()); })+
        }
        #[cfg(feature = "rocksdb")]
        mod rocks {
            use crate::contract::fixture::{Fixture, RocksFixture};
            $(#[test] fn $test() { super::$test(<RocksFixture as Fixture>::new()); })+
        }
    };
}

mod batch_bytes;
mod batches;
mod crash;
mod cursors;
mod faults;
mod file_raft_log;
mod fixture;
mod imports;
mod model;
mod raft_log;
mod random;
mod separate_raft_log;
mod views;
