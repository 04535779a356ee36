//! Spaces and buckets by name, for those who administer or monitor them.
//!
//! | file | what |
//! | --- | --- |
//! | `grant.rs` | a grant by name as the key ranges that a role stores, and back |
//! | `lookup.rs` | reading the directory in both directions |
//! | `service.rs` | `nokvpb.Names` |

mod grant;
mod lookup;
mod service;

pub use self::grant::{NamedGrant, Target};
pub use self::lookup::names_of;
pub use self::service::{PREFIXES_MAX, routes};
