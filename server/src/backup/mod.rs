//! Full and incremental backups. The node that leads placement coordinates; region leaders read and upload.
//!
//! ```text
//!   nokv backup, schedule ──► Coordinator ── trait Cluster ──► Exporter (each node) ──► backups/ID/data/*
//!                                  │  holds the safe point, resolves locks
//!                                  └──► backups/ID/run/*, then backups/ID/manifest
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `coordinator.rs` | the steps of a backup, over the trait [`Cluster`] |
//! | `copy.rs` | working through key ranges; progress; copying again after a range deletion |
//! | `exporter.rs`, `read_range.rs` | a node's part: one file at a time, at a limited rate; the records of a range |
//! | `rate.rs` | the rate limit, which can be changed |
//! | `schedule.rs` | when a backup is due, by the schedule or after a range deletion; retention |
//! | `jobs.rs`, `log.rs` | the jobs: a backup, the schedule, automatic backups; the log backup |
//! | `restorable.rs` | whether a recent moment can be restored from a job's location |
//! | `metrics.rs` | the metrics of the log backup |
//! | `live.rs`, `stores.rs` | [`Cluster`] over placement and gRPC; connections to stores, also for restores |
//! | `service.rs`, `catalog.rs` | `nokvpb.Backup`; listing and verifying, also without a cluster |
//! | `error.rs` | errors, by what the caller must do |
//!
//! Invariants: the content of a range does not depend on which region reads it; the safe point is looked at after the
//! view is taken; a manifest is written only when all its files exist and the hold is confirmed.

mod catalog;
mod coordinator;
mod copy;
mod error;
mod exporter;
mod jobs;
mod live;
pub(crate) mod log;
mod metrics;
mod rate;
mod read_range;
mod restorable;
mod schedule;
mod service;
pub(crate) mod stores;

pub use catalog::{list, verify};
pub use coordinator::{Cluster, Coordinator, Timing};
pub use error::BackupError;
pub use exporter::{ExportOptions, Exporter};
pub use metrics::LogMetrics;
pub use rate::BackupRate;
pub use service::BackupService;
