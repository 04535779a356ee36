//! Placement's server: its region on a raftstore of its own, and the services that clients and stores ask. A node's own
//! side of it is `pd_client/`.
//!
//! ```text
//!   pdpb.PD, schedulerpb.Scheduler ──▶ services.rs ──▶ calls.rs, lookups.rs ──┐
//!   heartbeats of stores and regions ▶ heartbeats.rs ─────────────────────────┤
//!                                                                             ▼
//!                 leader_loop.rs: one task decides, proposes and answers ◀── leader_state.rs: scheduler, clock
//!                            │                                                ▲ read anew under each term
//!                            └──▶ raftstore of region PLACEMENT_REGION ───────┘
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `host.rs`, `machine.rs`, `inboxes.rs` | the region and its handle; its clocks; one network for both raftstores |
//! | `leader/` | what the leader decides and keeps in memory |
//! | `grpc/`, `http/` | the services and pages |
//! | `problems/` | what is wrong with the cluster |
//! | `metrics.rs` | timestamps, and the cluster in numbers |
//! | `error.rs` | why placement did not answer |
//! | `coverage.rs` | marks for the simulator |
//!
//! Invariants: nothing is decided but under the term in which the state was read; nothing is answered before it is
//! applied, but for heartbeats, whose answers only use ids that are applied, and which replication checks; a timestamp
//! is answered only after this node was found to lead later than it was taken.

#[doc(hidden)]
pub mod coverage;
mod error;
mod grpc;
mod host;
mod http;
mod inboxes;
mod leader;
mod machine;
mod metrics;
mod problems;

pub use error::PlacementError;
pub(crate) use grpc::confirmation::ConfirmationService;
pub use grpc::etcd::EtcdService;
pub use grpc::feed_state::FeedStateService;
pub(crate) use grpc::jobs::JobsService;
pub use grpc::keyspaces::KeyspaceService;
pub(crate) use grpc::scheduling::SchedulingService;
pub use grpc::services::{DIRECTORY_HEADER, PdService, SchedulerService};
pub(crate) use grpc::services::{
    MARK_HEADERS, OLD_DISK_HEADER, OLD_PLACEMENT_HEADER, OPENED_AT_HEADER, RECEIPT_HEADER, number_in,
};
pub(crate) use grpc::settings::SettingsService;
pub(crate) use grpc::sharding::ShardingService;
pub(crate) use grpc::upgrade::UpgradeService;
pub use grpc::view::ViewService;
pub use host::{Deciding, Placement, PlacementOptions, StatedSetting, region_of};
#[cfg(test)]
pub(crate) use http::pages::paths;
pub(crate) use http::pages::{pages, unknown_path};
pub use inboxes::BothInboxes;
pub use leader::garbage::keep_safe_point;
pub(crate) use leader::health::{SCORE_HEALTHY, SCORE_LAGGING, SCORE_STALLED, SCORE_UNRESPONSIVE};
pub use leader::members::{HOSTS_LABEL, keep_members};
pub use leader::probes::keep_probing;
pub(crate) use leader::region_list::shown_bound;
pub use leader::shards::keep_shards;
pub use leader::timestamps::Grant;
pub use leader::upgrade::keep_version;
pub use machine::Machine;
pub use metrics::ClusterFigures;
pub use nokv_raftstore::PLACEMENT_REGION;
pub(crate) use problems::garbage::{late_service, late_snapshot};
pub(crate) use problems::regions::{FOLLOW_REPAIR, FREE_SPACE, START_NODES};
pub use problems::{CHECKS, problem_failpoints};

pub use crate::backup::log::keep_log_backup;

// Their first place, for programs that name it.
#[doc(no_inline)]
pub use crate::pd_client::{AgreedSafePoint, PlacementIds, Reporter, StoreSelf, beat, execute};
