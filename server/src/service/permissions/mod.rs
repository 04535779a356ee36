//! Permission checks for calls and their keys, when access control is enabled. `nokv-access` decides whether a user may
//! access a range of keys. This module defines the permissions that each call needs.
//!
//! ```text
//!   request ─► admit.rs: may it make this call? ─► RequestScope ─► guarded.rs: and use these keys? ─► handler
//!                 └ call_rights.rs: a row for each call               │   └ requests.rs: the keys of each request
//!                                                                     └ foreign_locks.rs: what a response may show
//! ```
//!
//! * `scope.rs`: the caller of a request, which is a user or is explicitly unrestricted.
//! * `principal.rs`: a user's credentials and current permissions. `usage.rs`: a user's limits.
//! * `foreign_client.rs`: whether the caller is a client of TiKV or TinyKV.
//! * `looked_at.rs`: which keys were checked, for the audit log.
//!
//! Invariants:
//! 1. A call without a row in `call_rights.rs` is rejected. A test checks every call in the protocol descriptors.
//! 2. A request or response type that does not declare its keys does not compile.
//! 3. A handler that accesses keys without a scope does not compile, and a request without a scope is rejected.
//! 4. In a batch, a denial rejects only the request that caused it.
//!
//! Region bounds are deliberately public, because every client needs them. So a key must not begin with a secret.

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
pub(super) use admit::Authorizer;
pub use admit::monitor_may_call;
pub(super) use call_rights::is_of_nodes;
pub use guarded::GuardedExecutor;
pub(super) use guarded::busy_with_foreign_lock;
pub(super) use scope::NOT_ADMITTED;
pub use scope::RequestScope;
pub(crate) use scope::ScopeSource;
