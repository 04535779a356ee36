//! The program `nokv`: a node as a process, and the command line.
//!
//! ```text
//!   nokv serve ──▶ node ──▶ nokv-server (services, executor, placement) over RocksDB
//!   nokv tso ────▶ nokv-server's timestamp server
//!   nokv config ─▶ the topology file
//!   nokv get … ──▶ nokv-client
//! ```
//!
//! * `cli/`: the command line: flags, output, exit codes.
//! * `node/`: one store as a process: its directory, its ports, its start and its end.
//! * `stopped_node/`: the directory of one that does not run, read without changing it.
//! * `certs/`: the directory with a cluster's certificates.
//! * `replication_view.rs`: a cluster's part in replication, as its status and the dashboard show it.
//! * `job_view.rs`: the same for a job. `key_view.rs`: the keys of spaces in tables.
//! * `auth_text.rs`: roles, users and tokens as JSON, in files and in what commands print.
//! * `log_level.rs`: the minimum severity of the log, which can be changed.
//! * `log_file.rs`: the log in a file, with rotation.
//! * `protocols.rs`: Redis and HTTP, beside a store or alone.
//! * `logging.rs`: the log of every long-running command. `scope_arg.rs`: the flag `--scope`.
//!   `tls_args.rs`: the flags that name certificates; `node/certificates.rs` replaces them while a node runs.
//!
//! Invariants: what a user types is refused with a text that says where and why, or it is done; a process's exit code
//! distinguishes an error from an unknown outcome; standard output carries results, standard error the log.
//!
//! Deliberately absent: what the simulator runs, too. That is `nokv-server`, which knows no flag and no RocksDB, so
//! that a change here rebuilds neither the simulator nor the fuzz targets.

mod auth_text;
mod certs;
pub mod cli;
mod job_view;
mod key_view;
mod log_file;
mod log_level;
pub mod logging;
pub mod node;
mod protocols;
mod replication_view;
mod scope_arg;
mod stopped_node;
mod tls_args;

/// The programs in the README and on the page about `Mutate` must compile.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
#[doc = include_str!("../../docs/mutate.md")]
struct Readme;
