//! The services that the client of NoKV in Go calls. Each call is converted to kvproto and served by the same handlers
//! as TiKV's.
//!
//! | file | what |
//! | --- | --- |
//! | `store.rs`, `placement.rs` | `pb.TinyKv`; `pb.PD` |
//! | `messages.rs` | conversion of messages |

pub(super) mod messages;
pub(super) mod placement;
pub(super) mod store;
