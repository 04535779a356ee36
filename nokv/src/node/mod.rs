//! One store as a process: its directory, its regions, its ports, and their end in order. `nokv serve` is this.
//!
//! ```text
//!   args ──► options ──► start ──► open the directory ──► bind ──► replication, network ──► serve ──► "ready: …"
//!                                   (locked first)                        │
//!   SIGTERM ──► stop: health off ► leaderships away ► requests end ► loops end ► disk at rest
//!   disk fails ──► failure: said loudly, exit code 1, nobody is answered
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `args.rs`, `placement_args.rs`, `backup_args.rs` | the flags of `nokv serve` |
//! | `disk.rs`, `identity.rs` | the directory; whose it is, as it, the flags and the cluster say |
//! | `formation/` | finding the cluster of a join list, or creating it |
//! | `consistency.rs` | whether its database, raft log and placement data belong together |
//! | `replica_check.rs` | the consistency check between replicas |
//! | `placement_role.rs`, `placement_host.rs` | what a node has to do with placement; its directory, if it hosts it |
//! | `options.rs` | what a node needs to know, from flags and topology file |
//! | `parallelism.rs` | every choice that depends on the number of cores |
//! | `advertise.rs` | the address that others get for this node |
//! | `layout.rs` | which regions a directory holds or is given; whom `--peer` means |
//! | `start.rs` | bringing a node up; [`Node`] |
//! | `ports.rs`, `interim.rs` | its listeners; what the gRPC port answers until it runs |
//! | `store_settings.rs` | what `nokv store set` changes |
//! | `tasks.rs` | background tasks that are cancelled at shutdown |
//! | `embedded.rs` | a directory that was used without a server: whether a node can take it over |
//! | `salvage.rs` | a new directory from what is left of a damaged one |
//! | `recover_placement.rs` | placement on a stopped node, after the loss of its majority |
//! | `permissions.rs`, `auth_file.rs` | users and roles, from placement or from a file |
//! | `disk_watch.rs` | a disk that is nearly full, and what is then refused |
//! | `pressure_watch.rs` | how close the engine is to a write stall |
//! | `cpu_load.rs`, `store_machine.rs` | how busy its threads and cores are; what heartbeats say of CPU and disk |
//! | `diagnostics/` | what it reports to `nokv doctor` |
//! | `memory/` | `--memory-limit` |
//! | `reclaim.rs` | space of what was deleted comes back |
//! | `handshaker.rs` | handshakes with the other stores, first of all with a new directory |
//! | `leaders.rs` | asking leaders on other stores, for reads where this one follows |
//! | `store_client.rs` | reaching the keys that a transaction has on other stores |
//! | `gateway.rs` | other protocols, served by a client of this node's cluster |
//! | `notify.rs` | outcomes of writes are reported on the runtime, all at once |
//! | `stop.rs` | bringing it down |
//! | `serve.rs` | both, with a signal in between |
//! | `service_manager.rs` | readiness and watchdog messages for systemd |
//! | `quiet_raft.rs` | which of raft's log lines an operator sees |
//! | `failure.rs` | the end that is not in order |
//! | `statistics/` | the statistics of the store, over gRPC and as expvar |
//! | `status/` | metrics and status pages over HTTP |
//! | `dashboard/` | the dashboard, on the same port |
//! | `error.rs` | why a node does not start |
//!
//! Invariants: the directory is taken before a port is bound, and both before any data is served; a node that cannot
//! keep what it promised answers nobody.

mod advertise;
mod args;
pub(crate) mod auth_file;
pub(crate) mod backup_args;
pub(crate) mod certificates;
pub(crate) mod consistency;
mod cpu_load;
mod dashboard;
pub(crate) mod diagnostics;
mod disk;
mod disk_watch;
mod embedded;
mod error;
mod failure;
pub(crate) mod formation;
mod gateway;
mod handshaker;
mod identity;
mod interim;
mod layout;
mod leaders;
pub(crate) mod memory;
mod notify;
mod options;
pub(crate) mod parallelism;
mod permissions;
mod placement_args;
mod placement_host;
mod placement_role;
mod ports;
mod pressure_watch;
mod quiet_raft;
mod reclaim;
pub(crate) mod recover_placement;
mod replica_check;
pub(crate) mod salvage;
mod serve;
mod service_manager;
mod start;
pub(crate) mod statistics;
mod status;
mod stop;
mod store_client;
mod store_machine;
mod store_settings;
mod tasks;

pub(crate) use self::args::DEFAULT_LISTEN;
pub use self::args::ServeArgs;
pub use self::error::NodeError;
pub(crate) use self::failure::end_with_error;
pub use self::failure::{OnFatal, end_process, exit_at_once};
pub use self::layout::PeerFlag;
pub use self::memory::release_free_memory_with;
pub use self::options::NodeOptions;
pub use self::serve::serve;
pub(crate) use self::serve::serve_with;
pub use self::start::Node;
pub use nokv_server::boot_clock::BootClock;
