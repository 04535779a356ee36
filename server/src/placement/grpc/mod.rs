//! Placement's gRPC services. A call reads the leader's state or submits a command to its loop; other nodes answer
//! that they are not the leader.
//!
//! | file | what |
//! | --- | --- |
//! | `services.rs`, `wire.rs` | `pdpb.PD` and `schedulerpb.Scheduler`; their headers and errors |
//! | `calls.rs`, `lookups.rs`, `found_regions.rs` | calls about the cluster; about regions; the size of an answer |
//! | `heartbeats.rs`, `watch.rs` | heartbeats and other streams; streams of changes |
//! | `gc_states.rs`, `keyspace_safe_points.rs`, `holds.rs` | safe points, and who holds them |
//! | `keyspaces.rs`, `global_config.rs`, `etcd.rs` | keyspaces; what PD's clients store and ask of etcd |
//! | `scheduling.rs` | `nokvpb.Scheduling`: pauses a region for a manual change |
//! | `sharding.rs` | `nokvpb.Sharding`: splits a new sharded space |
//! | `upgrade.rs` | `nokvpb.Upgrade`: the cluster version |
//! | `confirmation.rs` | `nokvpb.Confirmation`: commits that wait for a standby |
//! | `feed_state.rs` | `nokvpb.FeedState`: named feeds and the log backup task |
//! | `metadata.rs` | users and keyspaces for a standby and the log backup |
//! | `jobs.rs` | `nokvpb.Jobs` |
//! | `settings.rs` | `nokvpb.ClusterSettings` and `nokvpb.EventLog` |
//! | `view.rs`, `access.rs` | `nokvpb.Placement` and `Grants`; users, roles and tokens |

pub(super) mod access;
pub(super) mod calls;
pub(super) mod confirmation;
pub(super) mod etcd;
pub(super) mod feed_state;
pub(super) mod found_regions;
pub(super) mod gc_states;
pub(super) mod global_config;
pub(super) mod heartbeats;
pub(super) mod holds;
pub(super) mod jobs;
pub(super) mod keyspace_safe_points;
pub(super) mod keyspaces;
pub(super) mod lookups;
mod metadata;
pub(super) mod scheduling;
pub(super) mod services;
pub(super) mod settings;
pub(super) mod sharding;
pub(super) mod upgrade;
pub(super) mod view;
pub(super) mod watch;
pub(super) mod wire;
