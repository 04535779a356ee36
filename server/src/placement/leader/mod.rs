//! What placement's leader does. All of its state is read or created under one term, and is discarded when the term
//! ends.
//!
//! | file | what |
//! | --- | --- |
//! | `leader_loop.rs`, `leader_state.rs` | the one task that decides and proposes; its state |
//! | `timestamps.rs`, `clock.rs`, `peer_ids.rs` | allocates timestamps and ids |
//! | `garbage.rs` | advances the safe point |
//! | `history.rs` | begins and dates histories |
//! | `jobs.rs` | reading and changing jobs |
//! | `confirmation.rs` | which commits a semi-synchronous standby has confirmed |
//! | `members.rs` | the membership of placement's own Raft group |
//! | `health.rs`, `probes.rs` | the health of each store; whether it is reachable |
//! | `region_list.rs` | regions, their problems and their loads, for the dashboard |
//! | `deadlocks.rs` | deadlock detection across stores |
//! | `restore.rs`, `recovery.rs` | what a restore changes; the begin and end of a recovery |
//! | `replication.rs`, `standby_clock.rs` | the replication record; the timestamps of a standby |
//! | `asked.rs`, `pushes.rs` | requested splits and scatters; operator steps sent between heartbeats |
//! | `shards.rs` | finds the sharded spaces, for the scheduler |
//! | `settings.rs`, `events.rs` | reading and changing settings and events; the events that it finds by itself |
//! | `upgrade.rs` | raising the cluster version |

pub(super) mod asked;
pub(super) mod clock;
pub(super) mod confirmation;
pub(super) mod deadlocks;
mod events;
pub(super) mod garbage;
pub(super) mod health;
mod history;
mod jobs;
pub(super) mod leader_loop;
pub(super) mod leader_state;
pub(super) mod members;
pub(super) mod peer_ids;
pub(super) mod probes;
pub(super) mod pushes;
mod recovery;
pub(super) mod region_list;
mod replication;
pub(super) mod restore;
mod settings;
pub(super) mod shards;
pub(super) mod standby_clock;
#[cfg(test)]
mod tests;
pub(super) mod timestamps;
pub(super) mod upgrade;
