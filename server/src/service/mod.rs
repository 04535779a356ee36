//! The gRPC side of a node: `tinykvpb.TinyKv`, `tikvpb.Tikv` with its streams of batches, `nokvpb.Admin`, the raft
//! streams of other nodes, health and reflection. It checks what a request must carry, turns protobuf into commands and
//! replies into protobuf, and knows no rule of either core.
//!
//! ```text
//!   request ──► context.rs ──► txn_read / txn_write / raw ──► executor
//!                                       │
//!   response ◄── answer.rs: a region error OR an answer, never both ◄── key_error.rs, region_error.rs
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `tikv/`, `tinykv/`, `nokv_go/` | the three store protocols |
//! | `handlers/` | the calls, shared by all three |
//! | `admin.rs` | `nokvpb.Admin`: shows and changes regions |
//! | `node_calls.rs`, `permissions/` | which calls only nodes make; who may call what, and with which keys |
//! | `cluster_check.rs` | refuses requests that are meant for another cluster |
//! | `next_leader.rs` | names the next leader to clients that cannot find it themselves |
//! | `calls.rs` | counters and latencies of each call |
//! | `router.rs`, `serve_each.rs` | which service a request goes to; connections that end with their certificate |
//! | `tonic_service.rs` | implements a service so that it compiles quickly |
//! | `server.rs` | everything put together, with its limits |
//!
//! Invariants: a gRPC status other than OK means that the request itself is wrong or too large, that this node is
//! going down, or that a standby has not confirmed a commit; everything else that the cluster's state decides stands in
//! the response. In a batch each request has its own answer under its own id, whatever becomes of the others.
//!
//! Deliberately absent: TiDB's coprocessor (`tikvpb.Tikv` answers `Unimplemented`), TinyKV's snapshots, and those of
//! TiKV's calls that the cores have no command for.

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
pub(crate) use self::server::{cluster_routes, merged};
pub use self::tikv::near_store::ThisStore;
pub use self::tikv::{Answers, TikvService};
pub use self::tinykv::TinyKvService;
pub(crate) use cluster_check::ClusterCheck;
pub(crate) use handlers::context::request_context;
pub(crate) use handlers::key_error::{lock_to_wire, wait_from_wire, wait_to_wire};
pub(crate) use permissions::ScopeSource;
pub use permissions::{GuardedExecutor, RequestScope, monitor_may_call};
