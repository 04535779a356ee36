//! Routing: finds the leader of a key's region, sends a request, updates the region cache from region errors, and
//! retries until the operation's deadline.
//!
//! | file | what |
//! | --- | --- |
//! | `router.rs`, `region_cache.rs`, `store_health.rs` | which peer to ask |
//! | `attempt.rs`, `call.rs`, `spread.rs` | one request; what all requests share; batches by region |
//! | `budget.rs`, `pause.rs` | deadline, back-off and unknown outcomes; a pause after a refusal |
//! | `lookups.rs`, `retry_tokens.rs` | what concurrent operations share: lookups, and a budget of retries |
//! | `leader_watch.rs` | failover from a leader that hangs |
//! | `directory.rs`, `topology.rs`, `asking.rs`, `discover.rs` | sources of regions |

pub(crate) mod asking;
pub(crate) mod attempt;
pub(crate) mod budget;
pub(crate) mod call;
pub(crate) mod directory;
pub(crate) mod discover;
pub(crate) mod leader_watch;
pub(crate) mod lookups;
pub(crate) mod pause;
pub(crate) mod region_cache;
mod retry_tokens;
pub(crate) mod router;
pub(crate) mod spread;
pub(crate) mod store_health;
pub(crate) mod topology;
