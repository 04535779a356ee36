//! A deterministic simulator that runs a whole cluster in one thread. The production code of nodes, placement, clients
//! and gateways runs on an in-memory engine, an in-memory network and virtual time. One seed determines the workload,
//! the faults and the order of events.
//!
//! ```text
//!   seed ──► workloads ──► nokv-client ──► lossy links ──► services ──► executor ──► raftstore ──► MemoryEngine
//!     │          │                                                                      │
//!     │          └──► histories ──► checkers                          invariants ◄──────┴──► MemoryNetwork
//!     └────► faults: crashes and pauses at any await point, partitions, disk errors, clock jumps
//! ```
//!
//! A run has two phases. In the first phase, clients run while faults are injected, and no invariant may be violated.
//! In the second phase, the faults stop and the cluster must recover within a bounded virtual time: every region has a
//! leader, every client has its responses, all replicas of a region are identical, and no lock remains.
//!
//! ```text
//!   scripts/sim.sh --seeds 0..1000 --jobs 2      run many seeds, rotating through the scenarios
//!   scripts/sim.sh --seed 7 --trace              run one seed and print its trace
//!   scripts/sim.sh --speed                       compare three idle nodes with real time
//!   scripts/sim.sh --mutations                   check that the simulator detects each planted bug
//! ```
//!
//! The simulator does not cover RocksDB, sockets, failed disk reads, or timers shorter than a millisecond.
//!
//! # Invariants
//!
//! 1. The same seed produces the same trace, byte for byte, in every process. A run therefore uses tokio's
//!    current-thread runtime with paused time, random numbers derived from the seed, ordered maps, and only `biased` in
//!    `select!`. A Lua script has its own thread, but the run is suspended while that thread executes.
//! 2. Every checker and every invariant must be able to fail, and needs a test that gives it a violation to detect.
//! 3. The substitutes in [`world`] must behave like the production code that they replace. `raft_task.rs` replaces
//!    `RaftLoop::run`, and `apply_task.rs` replaces `run_apply_loop`. `link.rs` and `store_link.rs` replace gRPC.
//!    `oracle.rs` replaces the timestamp server's HTTP service, `placement_way.rs` the timestamp stream, and
//!    `directory.rs` the region directory. A node's background tasks are the production tasks of `nokv_server::node`.
//!
//! # Where new code belongs
//!
//! - A new fault is a task in [`faults`], with its own stream of random numbers.
//! - A new workload goes in [`workloads`]. The pure function that checks its history goes in [`checkers`].
//! - A new rule about the state or the messages of nodes is a file in [`invariants`].
//! - A new scenario goes in [`scenario`] or in the module of its feature, and must be reachable from `Scenario::all`.
//! - A new planted bug is a failpoint in the crate under test, and needs a row in [`mutations`].

pub mod backups;
mod broken_link;
pub mod checkers;
pub mod cli;
pub mod coprocessor;
pub mod coverage;
#[cfg(test)]
mod family_tests;
pub mod faults;
pub mod gateways;
pub mod hot_keys;
pub mod invariants;
pub mod isolation;
pub mod jobs;
pub mod moves;
pub mod mutations;
pub mod operator;
pub mod placement_world;
pub mod random;
pub mod recoveries;
pub mod replica_checks;
pub mod restores;
pub mod run;
pub mod scenario;
pub mod search;
pub mod settings;
pub mod sites;
mod status;
pub mod trace;
pub mod workloads;
pub mod world;
pub mod zones;
