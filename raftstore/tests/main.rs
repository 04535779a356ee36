//! The crate's integration tests, in one executable.
//!
//! | file | what |
//! | --- | --- |
//! | `cluster/` | stores on one thread and on virtual time |
//! | `clocks/`, `heard/`, `lives/`, `pipeline_full/` | tests on that cluster that are not scripts |
//! | `ingestion.rs` | what waits for a snapshot, and what a snapshot waits for |
//! | `log_growth.rs` | the size of all logs of a store |
//! | `races.rs` | orders of events that random runs seldom reach |
//! | `recovery.rs` | recovery after the loss of a majority |
//! | `removals.rs` | a voter is removed while the news of it is lost |
//! | `repair.rs` | many regions get a new replica at once |
//! | `deferred_followers.rs` | appends and heartbeats that a store saves while it has writes |
//! | `leaderships.rs` | which leadership continues which |
//! | `pacing.rs` | proposals that wait for the batch in flight |
//! | `saturation.rs` | elections on stores that process heartbeats more slowly than ticks cause them |
//! | `scripts.rs` | the scripts of `testscripts/` |
//! | `strays.rs` | a region leaves all stores that an absent replica knows |
//! | `threads/` | stores on real threads |
//! | `write_costs.rs` | messages, syncs and other work for each write, on one region and on many |

mod clocks;
mod cluster;
mod deferred_followers;
mod heard;
mod ingestion;
mod leaderships;
mod lives;
mod log_growth;
mod pacing;
mod pipeline_full;
mod races;
mod recovery;
mod removals;
mod repair;
mod saturation;
mod scripts;
mod strays;
mod threads;
mod write_costs;

#[global_allocator]
static ALLOCATOR: nokv_growth::CountingAllocator = nokv_growth::CountingAllocator;
