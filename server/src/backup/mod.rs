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
//! | `schedule.rs` | when a backup is due, by the schedule or after a range deletion |
//! | `retention.rs` | which backups have expired, and their deletion |
//! | `policy.rs`, `policy_model.rs` | `nokvpb.BackupPolicy`: the status and the preview; the policy against a model |
//! | `location.rs` | the location that a request means |
//! | `jobs.rs`, `log.rs` | the jobs: a backup, the schedule, automatic backups; the log backup |
//! | `log_shares.rs`, `log_uploaders.rs` | the stores' shares of the log, and the streams to them |
//! | `log_export.rs`, `log_files.rs` | `nokvpb.LogExport`: a store uploads its share; data files and segments |
//! | `leaders.rs` | dividing keys among the stores, also for restores |
//! | `restorable.rs` | whether a recent moment can be restored from a job's location |
//! | `metadata.rs` | users and keyspaces, for a backup and for a segment of the log |
//! | `owner.rs` | whether the cluster may write to a location, and in which history |
//! | `delete.rs` | an administrator's deletion: its checks and its dry run |
//! | `metrics.rs` | the metrics of the log backup |
//! | `live.rs`, `stores.rs` | [`Cluster`] over placement and gRPC; connections to stores, also for restores |
//! | `service.rs`, `catalog.rs` | `nokvpb.Backup`; listing and verifying, also without a cluster |
//! | `growth_tests.rs`, `log_shares_tests.rs` | the rate as stores are added; the shares against a model |
//! | `error.rs` | errors, by what the caller must do |
//!
//! Invariants: the content of a range does not depend on which region reads it; the safe point is looked at after the
//! view is taken; a manifest is written only when all its files exist and the hold is confirmed.

mod catalog;
mod coordinator;
mod copy;
mod delete;
mod error;
mod exporter;
#[cfg(test)]
mod growth_tests;
mod jobs;
mod leaders;
mod live;
mod location;
pub(crate) mod log;
pub(crate) mod log_export;
pub(crate) mod log_files;
mod log_shares;
mod log_uploaders;
mod metadata;
mod metrics;
pub(crate) mod owner;
mod policy;
#[cfg(test)]
mod policy_model;
mod rate;
mod read_range;
mod restorable;
mod retention;
mod schedule;
mod service;
pub(crate) mod stores;

pub use catalog::{list, verify};
pub use coordinator::{Cluster, Coordinator, Timing};
#[doc(hidden)]
pub use copy::INCREMENT_WITHOUT_RAW_KEYS;
#[doc(hidden)]
pub use delete::DELETION_BEGUN;
pub use error::BackupError;
pub use exporter::{ExportOptions, Exporter};
#[doc(hidden)]
pub use leaders::Leaders;
pub(crate) use location::locate;
#[doc(hidden)]
pub use log_export::REPORT_BEFORE_UPLOAD;
#[doc(hidden)]
pub use metadata::LOG_WITHOUT_METADATA;
pub use metrics::LogMetrics;
#[doc(hidden)]
pub use owner::Access;
pub use rate::BackupRate;
pub(crate) use retention::clock_lead_ms;
pub use service::BackupService;
