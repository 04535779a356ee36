//! The crate's integration tests, in one executable.
//!
//! | file | what |
//! | --- | --- |
//! | `merged_ranges.rs` | merged ranges against the grants that they come from |
//! | `tables.rs` | tables of users, roles and tokens |

mod merged_ranges;
mod tables;
