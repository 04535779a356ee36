//! A whole cluster in one thread from one seed: the production raftstore, percolator, executor, service, timestamp
//! allocator and client, on the in-memory engine and network, on virtual time, while everything that can go wrong does.
//!
//! ```text
//!                         one u64 seed ──► every draw of every part ──► trace (hash always, text on demand)
//!
//!   workloads ──► nokv-client ──► ClientLink: delay, loss, repetition, death ─► TinyKvService ─► Executor ─► Raftstore
//!       │                └─────► OracleLink ──► SimOracle: nokv-server's allocator, crashes, jumping clock     │
//!       ▼                                                                                                     │
//!   histories ──► checkers           each node, in a Process that is paused or killed at any await point:     ▼
//!                                      raft task:  take in ─ collect ─ send first ─ write, sync ─ send last ── mailbox
//!   invariants ◄── what nodes do,                          │ dies, waits or is slow between any two of these │
//!                  send and keep       apply task: batch ─ write ─ notify waiters ─ report
//!                                      MemoryEngine: crash(keep), failing writes and syncs, full ── MemoryNetwork
//! ```
//!
//! A run has two phases. First it works under faults, each kind as often as the seed says: nothing wrong may ever be
//! seen. Then all faults end, and within a bounded virtual time every region must have a leader, every client its
//! answers, every replica the same bytes, and no lock may be left.
//!
//! ```text
//!   scripts/sim.sh --seeds 0..1000 --jobs 2      many seeds, all scenarios in turn
//!   scripts/sim.sh --seed 7 --trace              one seed and what happened in it
//!   scripts/sim.sh --speed                       three quiet nodes against real time
//!   scripts/sim.sh --mutations                   does it find what it is for?
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | [`run`] | one run: up, under faults, left alone, judged |
//! | [`restores`] | a run that restores a backup into an empty cluster, under the faults of a scenario |
//! | [`recoveries`] | a run that loses a majority of the stores, and recovers the regions |
//! | [`sites`] | a run with two clusters, and replication between them |
//! | [`jobs`] | a run with pairs of jobs, or with lasting damage |
//! | [`operator`] | a run with random commands on several clusters and backup locations |
//! | `status` | the list of problems against what works, in every run with placement |
//! | [`scenario`] | the scenarios, as a table |
//! | [`world`] | `node`, `raft_task`, `apply_task` in a `process`, on a `slot`; `clock`, `disk`, `power` |
//! | | between them: `link`, `store_link`, `oracle`, `directory`, `network_task`; `admin_requests`; `atlas`: regions |
//! | | `feed_link`: streams of changes; `distance`: the way from another site; `disk_copy`: old disks |
//! | | `assembly`: a node's tasks; `calls`: gRPC to its services; `placement_way`; `stranger`: other directories |
//! | [`faults`] | one file a kind of fault |
//! | [`workloads`] | registers, bank, ledgers, lists, inserts, raw keys, long reads, races; three kinds of client |
//! | [`gateways`] | real gateways as the clients, with Redis and HTTP users |
//! | [`backups`] | full and incremental backups, each compared with a read at its timestamp |
//! | [`checkers`] | checkers of their histories; pure, each tested with an anomaly of its kind |
//! | [`coprocessor`] | scenarios with coprocessor requests over a table of accounts |
//! | [`hot_keys`] | scenarios in which all clients write, lock and read the same two keys |
//! | [`invariants`] | invariants at every moment, checked from outside; one file a rule |
//! | [`isolation`] | scenarios with serializable transactions |
//! | [`mutations`] | mistakes switched on in the code under test, and the seeds until they are found |
//! | [`coverage`], [`search`] | marks of rare situations; the search for a seed, from the last successful seed |
//! | [`placement_world`] | placement, in a world of its own: its settings, and the two reckoned up as one |
//! | [`replica_checks`] | scenarios with the consistency check: no false alarm, and a changed byte is found |
//! | [`settings`] | scenarios in which settings change: they are kept, recorded as events, and obeyed |
//! | [`zones`] | scenarios that lose whole zones and every minority, while placement's members move |
//! | [`random`], [`trace`], [`cli`] | the seed's streams; the record of a run; the command line |
//!
//! Invariants: no thread, clock or random source but the seed's within a run (tokio's current-thread runtime with
//! paused time; `select!` only `biased`; ordered maps; a Lua script has a thread, but the run stands still while that
//! works); the same seed gives the same trace, byte for byte, in every
//! process; a checker or rule that cannot fail is a defect, so each is shown an anomaly by a test.
//!
//! Stand-ins for production code, which must be kept like it: `world/raft_task.rs` for `RaftLoop::run`,
//! `world/apply_task.rs` for `run_apply_loop`, `world/link.rs` and `world/store_link.rs` for gRPC, `world/oracle.rs`
//! for the oracle's HTTP service, `world/directory.rs` for the region directory, `world/placement_way.rs` for
//! the stream of timestamps. A node's background tasks are those of `nokv_server::node`.
//!
//! Absent, until the code under test has it: reads that fail on demand (the in-memory engine has none). Absent
//! on purpose: RocksDB and sockets (real processes are hurt elsewhere); timers finer than tokio's millisecond.

pub mod backups;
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
