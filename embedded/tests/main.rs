//! The crate's integration tests, in one executable. `power/` has its own, because it replaces system calls.
//!
//! | file | what |
//! | --- | --- |
//! | `damage/` | damaged files, and paths that could cost data |
//! | `store/` | the store as its users see it |

mod damage;
mod store;
