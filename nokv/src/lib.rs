//! The `nokv` program: the command line, and the process that runs a node. The crate connects `nokv-server` to RocksDB,
//! network ports, certificates, signals and the log.
//!
//! ```text
//!   nokv serve ────▶ node ──▶ nokv-server (services, executor, placement) over RocksDB
//!   nokv tso ──────▶ the timestamp server of nokv-server
//!   nokv gateway ──▶ nokv-gateway
//!   nokv config ───▶ the topology file
//!   nokv get … ────▶ nokv-client
//! ```
//!
//! # Invariants
//!
//! 1. Invalid input is rejected with a message that gives the location and the reason of the error.
//! 2. The exit code distinguishes a failure (1) from a usage error (2) and from a write with an unknown outcome (3).
//! 3. Results are written to standard output. The log and error messages are never written to standard output.
//!
//! # Where new code belongs
//!
//! - A new command is a variant of `Command` in `cli/args.rs`, and is implemented in a module of [`cli`]. Its flags
//!   must follow `docs/command-line.md`, which the tests in `tests/command_line/` enforce.
//! - Code that depends on the process or the machine, such as a disk monitor or a status page, goes in [`node`].
//! - Code that reads the directory of a stopped node without modifying the directory goes in `stopped_node/`.
//! - Logic that the simulator must run belongs in `nokv-server`, which depends on neither clap nor RocksDB. A change to
//!   this crate therefore does not rebuild the simulator or the fuzz targets.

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
#[doc = include_str!("../../docs/tikv-clients.md")]
struct Readme;
