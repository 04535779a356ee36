//! Role-based access control. The crate compiles a table of roles, users and tokens into [`Rules`], and decides whether
//! a user may read or write a range of keys. The crate performs no I/O and reads no clock.
//!
//! ```text
//!   AccessTable ──compile──▶ Rules ──user("alice")───────▶ Rights ──covers(Read, Txn, "a", "b")──▶ true or false
//!   roles, users, tokens       └─────by_token("nokv_…")──▶   └ merged, sorted ranges: one binary search
//! ```
//!
//! The [`Rights`] of a user combine the grants of all the user's roles. Every cluster has the role [`ROOT`], which has
//! the administrator's right and access to all keys. There are no deny rules, so a role can be understood without
//! reading the other roles.
//!
//! # Invariants
//!
//! 1. A check against the merged ranges has the same result as a check against the original list of grants.
//!    `tests/merged_ranges.rs` tests this property.
//! 2. A range is permitted only if the grants cover the whole range. An unbounded range requires an unbounded grant.
//! 3. An unknown right or operation, such as one that a later release has added, grants nothing.
//!
//! # Where new code belongs
//!
//! - A new attribute of a role or user is declared in `proto/proto/nokvpb_access.proto`, compiled in
//!   [`Rules::compile`], and exposed by [`Rights`]. An invalid value needs a variant of [`TableError`].
//! - The permission that an RPC requires is declared in `server/src/service/permissions/call_rights.rs`.
//! - Commands that change the table belong in `placement/src/state/access.rs`.

mod caller;
mod error;
mod grant;
mod key_range;
mod rights;
mod root;
mod rules;
mod token;

pub use caller::Caller;
pub use error::{NAME_BYTES_MAX, TableError, check_name};
pub use grant::{Action, Grant, KeySpace};
pub use key_range::KeyRange;
pub use rights::{Limits, Right, Rights};
pub use root::ROOT;
pub use rules::{Rules, TokenFor};
pub use token::{TOKEN_PREFIX, hash_of, token_of};
