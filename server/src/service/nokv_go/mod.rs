//! The services that the client of NoKV in Go calls. Each call is converted to kvproto and served by the same handlers
//! as TiKV's.
//!
//! | file | what |
//! | --- | --- |
//! | `store.rs`, `placement.rs` | `pb.TinyKv`; `pb.PD` |
//! | `reads.rs`, `writes.rs` | done in the client's place: resolving locks; choosing the commit timestamp |
//! | `route.rs` | region errors that keep the client's cache usable |
//! | `messages.rs` | conversion of messages |

pub(super) mod messages;
pub(super) mod placement;
mod reads;
mod route;
pub(super) mod store;
mod writes;
