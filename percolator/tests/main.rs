//! The crate's integration tests, in one executable.
//!
//! | file | what |
//! | --- | --- |
//! | `model/` | random histories against a naive model |
//! | `scripts/` | the scripts of `testscripts/` |

mod model;
mod scripts;
