//! What long operations share, for NoKV's own programs. `docs/design/copies.md` describes jobs.
//! Which errors are worth a retry is decided in `nokv_proto::errors`.
//!
//! | file | what |
//! | --- | --- |
//! | `backoff.rs` | the pause before a retry |
//! | `walk.rs` | a step in all regions of some key ranges |
//! | `leaders.rs` | the store that leads a key |
//! | `owner.rs` | the owner of a job that runs outside placement |

mod backoff;
mod leaders;
mod owner;
mod walk;

pub use backoff::Backoff;
pub use leaders::{forget_leader_of, leader_of};
pub use owner::{Owner, beside, without_keys};
pub use walk::{KeyRange, Walk};
