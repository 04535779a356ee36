//! Expiry of raw keys that have a time to live. Reads hide an expired key at once; the sweep reclaims its space
//! later.
//!
//! | file | what |
//! | --- | --- |
//! | `schedule.rs` | the earliest expiry in each region |
//! | `sweep.rs` | deletes expired keys, a bounded number at a time |

pub(super) mod schedule;
pub(super) mod sweep;
