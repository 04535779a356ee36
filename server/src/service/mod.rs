//! The gRPC services of a node: the store protocols of TiKV, TinyKV and NoKV's Go client, `nokvpb.Admin`, Raft streams,
//! health and reflection. This module validates requests, and converts between protobuf and the executor's commands.
//!
//! ```text
//!   request ──► router (cluster id, permissions) ──► tikv/, tinykv/ or nokv_go/ ──► handlers/ ──► executor
//!   response ◄── handlers/answer.rs: either a region error or a result, never both
//! ```
//!
//! The handlers use TiKV's messages. The other two protocols convert their messages, and call the same handlers.
//!
//! Invariants:
//! 1. A gRPC status other than OK means that the request is invalid or too large, that this node is stopping, or that a
//!    standby has not confirmed a commit. Errors that depend on the state of the cluster are part of the response.
//! 2. Each request of a batch gets its own response under its own id, even if other requests of the batch fail.

mod admin;
mod calls;
mod cluster_check;
mod handlers;
mod next_leader;
mod node_calls;
mod nokv_go;
mod permissions;
mod router;
mod serve_each;
mod server;
mod tikv;
mod tinykv;
mod tonic_service;

pub use self::admin::AdminService;
pub use self::calls::Calls;
#[doc(hidden)]
pub use self::nokv_go::store::GoClientService;
pub use self::server::{GrpcServer, MESSAGE_BYTES_MAX, SERVICE_NAMES};
pub(crate) use self::server::{cluster_routes, go_placement_routes, merged};
pub use self::tikv::near_store::ThisStore;
pub use self::tikv::{Answers, TikvService};
pub use self::tinykv::TinyKvService;
pub(crate) use cluster_check::ClusterCheck;
pub(crate) use handlers::context::request_context;
pub(crate) use handlers::key_error::{lock_to_wire, wait_from_wire, wait_to_wire};
pub(crate) use permissions::ScopeSource;
pub use permissions::{GuardedExecutor, RequestScope, monitor_may_call};
