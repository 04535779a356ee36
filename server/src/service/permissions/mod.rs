//! Who may call what, and with which keys, once permissions count. `nokv-access` decides about a user and a range of
//! keys; here stands what each call needs.
//!
//! ```text
//!   request ─► admit.rs: does its sender have the right? ─► service ─► guarded.rs: and its keys? ─► executor
//!                 └ call_rights.rs: a row for each call                  │   └ requests.rs: the keys of each request
//!                                                                        └ foreign_locks.rs: what an answer may show
//! ```
//!
//! * `principal.rs`: who has sent what is being done, also long after a stream was opened. `usage.rs`: its limits.
//! * `looked_at.rs`: which keys were checked, for the audit log.
//!
//! Invariants: a call without a row is refused, and a test goes through all that are described; a request or an answer
//! that does not say what keys it has does not compile. Within a batch only the one request is refused.
//!
//! Deliberately absent: region bounds, which every client needs, are no secret. Do not put any at the start of keys.

mod admit;
mod call_rights;
mod foreign_locks;
mod guarded;
mod looked_at;
mod principal;
mod requests;
#[cfg(test)]
mod tests;
mod usage;

pub(super) use admit::Admission;
pub(super) use call_rights::is_of_nodes;
pub(super) use guarded::{busy_with_foreign_lock, guarded, may_write};
pub(crate) use principal::Principal;
pub(crate) use usage::Place;
