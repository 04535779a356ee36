//! Benchmark of a cluster beside a peer, and of both beside the limits of the machine. It runs as a client.
//!
//! ```text
//!   run:    load ─► (turn: target A warm-up, measure ─► target B warm-up, measure) × turns ─► medians, ratio
//!                         │ clients: draw an operation, await it, record      │ processes: CPU, bytes written
//!   limits: echo over tonic │ RocksDB, synced and not │ fdatasync │ raft-rs in memory
//!   report: table │ JSON │ one HTML page with pictures
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `args` | the command line |
//! | `workload`, `keys` | the operations, and their keys |
//! | `target/` | the systems under test: `nokv` (or any TinyKv server), one `space` of it, `etcd` |
//! | `drive` | load and clients, closed loop or at a fixed rate |
//! | `recorder`, `process` | results and their cost |
//! | `turns` | one or two targets in turns; medians |
//! | `limits/` | limits of the machine |
//! | `report/` | output: `figures`, `table`, `html` with `chart` |
//! | `error` | errors that prevent a run |
//!
//! Invariants: two targets are never loaded at once; an operation that fails is counted and never timed; at a fixed
//! rate latency counts from when an operation was due.
//!
//! Absent on purpose: starting servers (scripts do), judging figures (people do).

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
