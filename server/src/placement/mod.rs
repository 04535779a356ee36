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
//! * `host.rs`: the region and the handle. `machine.rs`: its clocks. `inboxes.rs`: one network for both raftstores.
//! * `deadlocks.rs`: transactions of several stores that wait for each other.
//! * `pushes.rs`: what is decided between heartbeats, sent at once.
//! * `asked.rs`: regions that somebody wants split or spread. `members.rs`: who hosts placement.
//! * `health.rs`: what is wrong with each store; `probes.rs`: whether it can be reached.
//! * `lookups.rs`: where regions are; `found_regions.rs`: those of one answer, counted.
//! * `peer_ids.rs`: ids that the leader has at hand. `timestamps.rs`: timestamps. `garbage.rs`: the safe point advances
//!   by itself; `gc_states.rs`, `keyspace_safe_points.rs`: what newer clients ask of it; `holds.rs`: who holds it.
//! * `pages.rs`, `stores_page.rs`: plain HTTP; `through_leader.rs`: the same on nodes that do not lead.
//!   `etcd.rs`: what clients want of etcd. `global_config.rs`: what they keep for each other.
//! * `keyspaces.rs`, `keyspace_pages.rs`: keyspaces, over gRPC and HTTP. `watch.rs`: streams of what changes.
//! * `view.rs`: what people ask and change, `nokvpb.Placement`; `access.rs`: users, roles and tokens.
//! * `wire.rs`: headers, errors and operator steps in the wire's words. `error.rs`: why not.
//!
//! Invariants: nothing is decided but under the term in which the state was read; nothing is answered before it is
//! applied, but for heartbeats, whose answers only use ids that are applied, and which replication checks; a timestamp
//! is answered only after this node was found to lead later than it was taken.

mod access;
mod asked;
mod calls;
mod deadlocks;
mod error;
mod etcd;
mod found_regions;
mod garbage;
mod gc_states;
mod global_config;
mod health;
mod heartbeats;
mod holds;
mod host;
mod inboxes;
mod keyspace_pages;
mod keyspace_safe_points;
mod keyspaces;
mod leader_loop;
mod leader_state;
mod lookups;
mod machine;
mod members;
mod pages;
mod peer_ids;
mod probes;
mod pushes;
mod services;
mod stores_page;
mod through_leader;
mod timestamps;
mod view;
mod watch;
mod wire;

pub use error::PlacementError;
pub use etcd::EtcdService;
pub use garbage::keep_safe_point;
pub(crate) use health::{SCORE_HEALTHY, SCORE_LAGGING, SCORE_STALLED, SCORE_UNRESPONSIVE};
pub use host::{Deciding, Placement, PlacementOptions, StatedSetting, region_of};
pub use inboxes::BothInboxes;
pub use keyspaces::KeyspaceService;
pub use machine::Machine;
pub use members::{HOSTS_LABEL, keep_members};
pub use nokv_raftstore::PLACEMENT_REGION;
#[cfg(test)]
pub(crate) use pages::paths;
pub(crate) use pages::{pages, unknown_path};
pub use probes::keep_probing;
pub use services::{DIRECTORY_HEADER, PdService, SchedulerService};
pub use view::ViewService;

// Their first place, for programs that name it.
#[doc(no_inline)]
pub use crate::pd_client::{AgreedSafePoint, PlacementIds, Reporter, StoreSelf, beat, execute};
