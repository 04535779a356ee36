//! The crate's integration tests, in one executable. `power/` has its own, because it replaces system calls.
//!
//! | file | what |
//! | --- | --- |
//! | `contract/` | the promises of the traits, on every implementation |
//! | `rocks/` | the promises of RocksDB alone |

mod contract;
mod rocks;
