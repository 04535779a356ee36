//! What a node of NoKV does, over any engine. The program `nokv` runs it over RocksDB, the simulator in memory.
//!
//! ```text
//!   requests ──▶ service (gRPC) ──▶ executor ──▶ percolator, raftstore
//!                    │                  ▲
//!                    ├──▶ admin ◀── auto_split, pd_client (operator steps)
//!                    └──▶ placement ◀── pd_client (heartbeats), here or on another node
//! ```
//!
//! * `node/`: the services and tasks of a node, put together; `blocking.rs`: work that waits for the disk.
//! * `service/`: the gRPC side; `executor/`: where the two cores meet.
//! * `auto_split/`: regions that grow too large are split by themselves.
//! * `backup/`: full and incremental backups, and their schedule.
//! * `access/`: users and what they may do, as this node knows it.
//! * `audit/`: who has done what, in a file.
//! * `admin/`: what is done to regions on request; `region_ids.rs`: ids that were never used before.
//! * `dashboard/`: the samples and the key map that the dashboard shows.
//! * `doctor/`: the verdicts of `nokv doctor`.
//! * `failpoints.rs`: planted bugs around a loss of data or a change of peers.
//! * `feed/`: the change feed of a region, and log backup.
//! * `fence/`: recovery from a lost majority: the recovery number, and the services that `nokv recover` calls.
//! * `maintenance/`: the decisions of `nokv recover` and `nokv store can-stop`.
//! * `jobs/`: running and following long operations on placement's leader.
//! * `gc_worker/`: garbage collection by itself, a turn at a time.
//! * `consistency/`: the consistency check between the replicas of a region.
//! * `names/`: the names of spaces and buckets, and grants by name.
//! * `newest_commit.rs`: the newest commit in a range, for the report of a recovery.
//! * `read_pool.rs`: the threads of long reads; `low_priority.rs`: threads that give way to requests.
//! * `readiness/`: whether a node is a member that has caught up, for `/readyz`.
//! * `resolved_ts_worker.rs`: up to which timestamps replicas may serve reads alone.
//! * `restore/`: restoring backups: the coordinator, and the steps of a store.
//! * `secure_listener.rs`: HTTP ports behind TLS.
//! * `response_memory/`: how much of it the responses may take, until their clients have them.
//! * `placement/`: the map and the clock, hosted: their region and services; `pd_client/`: a store's own side of it.
//! * `standby/`: replication to a standby cluster: the steps of a store, and the services.
//! * `statistics/`: rates, latencies and hot keys; the limit on writes per key.
//! * `slow_log/`: slow requests, and what they waited for; `oldest_lock.rs`: the oldest lock of a store.
//! * `stall_watch.rs`: whether the raft loops run, or wait for the disk.
//! * `store_settings.rs`: settings of a store that can be changed while it runs.
//! * `tso/`: timestamps that never go back; the allocator in it is pure.
//! * `uncached.rs`: a view whose reads do not fill the block cache.
//! * `boot_clock.rs`: the time that leases rest on; `disk_space.rs`: how much room a store has.
//!
//! Invariants: a request is refused with what its client must do, or it is done; everything that waits has a bound.
//!
//! Deliberately absent: rules of transactions (`nokv-percolator`) and of replication (`nokv-raftstore`); flags, the
//! process and RocksDB (`nokv`); the topology file (`nokv-topology`).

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
