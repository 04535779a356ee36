//! The implementation of `nokv bench`. The command `run` generates load against a target, such as NoKV or etcd, and can
//! compare two targets. The command `limits` measures the machine's RPC, disk, RocksDB and Raft performance in
//! isolation, which gives an upper bound for the results of a cluster.
//!
//! ```text
//!   run:     load the data ─► repeat: (warm up A, measure A, warm up B, measure B) ─► medians and ratio
//!                                     │ clients record latencies; server processes are sampled for CPU and writes
//!   limits:  gRPC echo │ RocksDB with and without sync │ fdatasync │ raft-rs in memory
//!   output:  table │ JSON │ HTML page with charts
//! ```
//!
//! The benchmark is a client only. The scripts in `scripts/bench/` start the servers.
//!
//! # Invariants
//!
//! 1. Two targets are never under load at the same time.
//! 2. A failed operation is counted as an error and is excluded from the latencies.
//! 3. At a fixed request rate, latency is measured from the scheduled start of an operation, so it includes queueing.
//!
//! # Where new code belongs
//!
//! - A new workload is a variant of `Workload` in `workload.rs`. Each target must either run the workload or reject the
//!   workload in `Target::refuses`.
//! - A new system under test implements `Target` in a file under `target/`, and needs a case in `target::connect`.
//! - A new measurement of the machine goes in `limits/`. A new result column goes in `report/`, in all output formats.

mod args;
mod drive;
mod error;
mod keys;
mod limits;
mod process;
mod recorder;
mod report;
mod target;
mod turns;
mod workload;

pub use args::BenchArgs;
pub use error::{BenchError, Result};

/// Runs the command and returns the figures as text to be printed. Needs a tokio runtime of [`BenchArgs::threads`]
/// threads with everything enabled.
///
/// # Errors
/// If it cannot be run; failed operations are figures, not errors.
pub async fn bench(args: BenchArgs) -> Result<String> {
    match args.command {
        args::BenchCommand::Run(args) => turns::run(args).await,
        args::BenchCommand::Limits(args) => limits::run(args).await,
    }
}
