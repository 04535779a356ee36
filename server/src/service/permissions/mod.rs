//! Who may call what, and with which keys, once permissions count. `nokv-access` decides about a user and a range of
//! keys; here stands what each call needs.
//!
//! ```text
//!   request ─► admit.rs: may it make this call? ─► RequestScope ─► guarded.rs: and use these keys? ─► handler
//!                 └ call_rights.rs: a row for each call               │   └ requests.rs: the keys of each request
//!                                                                     └ foreign_locks.rs: what a response may show
//! ```
//!
//! * `scope.rs`: the caller of a request, a user or explicitly unrestricted.
//! * `principal.rs`: a user's credentials and current permissions. `usage.rs`: its limits.
//! * `foreign_client.rs`: whether the caller is a client of TiKV or TinyKV.
//! * `looked_at.rs`: which keys were checked, for the audit log.
//!
//! Invariants: a call without a row is refused, and a test goes through all that are described; a request or an answer
//! that does not say what keys it has does not compile. Neither does a handler that reaches keys without a
//! scope, and a request that has none is refused. Within a batch only the one request is refused.
//!
//! Deliberately absent: region bounds, which every client needs, are no secret. Do not put any at the start of keys.

mod admit;
mod call_rights;
#[cfg(test)]
mod coprocessor_tests;
mod foreign_client;
mod foreign_locks;
mod guarded;
mod looked_at;
mod principal;
mod requests;
mod scope;
#[cfg(test)]
mod scope_tests;
#[cfg(test)]
mod tests;
mod usage;

pub(super) use self::foreign_client::NoOldClients;
pub(super) use admit::Admission;
pub use admit::monitor_may_call;
pub(super) use call_rights::is_of_nodes;
pub use guarded::GuardedExecutor;
pub(super) use guarded::busy_with_foreign_lock;
pub(super) use scope::NOT_ADMITTED;
pub use scope::RequestScope;
pub(crate) use scope::ScopeSource;
