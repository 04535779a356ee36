//! The services and background tasks of a NoKV node, generic over the storage engine. The `nokv` binary runs them on
//! RocksDB, and the simulator runs the same code in memory.
//!
//! ```text
//!   requests ──▶ service (gRPC) ──▶ executor ──▶ percolator (decides), raftstore (replicates)
//!                    │                  ▲
//!                    ├──▶ admin ◀── auto_split, pd_client (operator steps)
//!                    └──▶ placement ◀── pd_client (heartbeats), on this node or on another
//! ```
//!
//! [`service`] decodes a request and checks its permissions. The [`executor`] admits the command, takes a view of the
//! region, lets Percolator decide, and proposes the result to Raft. [`placement`] hosts the region map and the
//! timestamp oracle, and [`pd_client`] is a store's client of placement. The other modules are background tasks, such
//! as garbage collection and backups, which reach the data through the executor.
//!
//! # Invariants
//!
//! 1. A request is either executed, or rejected with an error that tells the client what to do next.
//! 2. Every wait has a timeout, and every queue has a size limit.
//! 3. Time and the engine are parameters, so that the simulator can replay a run from its seed.
//!
//! # Where new code belongs
//!
//! | to add | change |
//! | --- | --- |
//! | a gRPC call | a handler in `service/handlers/`, and its permission in `service/permissions/` |
//! | a check of all writes, or a command | the [`executor`], whose page names the function |
//! | a background task | a module of its own, started in `node/` |
//! | a long operation that survives restarts | a job in `jobs/` |
//! | a rule of transactions, replication or scheduling | `nokv-percolator`, `nokv-raftstore` or `nokv-placement` |
//! | a flag, or code that depends on RocksDB or the process | the `nokv` crate |

pub mod access;
pub mod admin;
pub mod audit;
pub mod auto_split;
pub mod backup;
#[doc(hidden)]
pub mod blocking;
pub mod boot_clock;
pub mod consistency;
pub mod dashboard;
pub mod disk_space;
#[doc(hidden)]
pub mod doctor;
pub mod executor;
#[doc(hidden)]
pub mod failpoints;
pub mod feed;
pub mod fence;
pub mod gc_worker;
mod jobs;
mod low_priority;
#[doc(hidden)]
pub mod maintenance;
#[doc(hidden)]
pub mod names;
pub mod newest_commit;
#[doc(hidden)]
pub mod node;
pub mod oldest_lock;
pub mod pd_client;
pub mod placement;
pub mod read_pool;
#[doc(hidden)]
pub mod readiness;
pub mod region_ids;
pub mod resolved_ts_worker;
pub mod response_memory;
pub mod restore;
pub mod secure_listener;
pub mod service;
pub mod slow_log;
pub mod stall_watch;
pub mod standby;
pub mod statistics;
pub mod store_settings;
pub mod tso;
mod uncached;

#[doc(hidden)]
pub use placement::problem_failpoints;
