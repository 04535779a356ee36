//! The simulator's integration tests, in one executable. They start runs through functions of the library that are
//! neither generic nor async, so the cluster's code is compiled only there.
//!
//! | file | what |
//! | --- | --- |
//! | `scenarios.rs`, `same_seed.rs` | placement and two clusters; a seed decides everything |
//! | `regressions.rs`, `mutations.rs` | bugs that were found; bugs that are planted |
//! | `coprocessor.rs`, `gateways.rs`, `hot_keys.rs`, `isolation.rs` | kinds of request |
//! | `backups.rs`, `feeds.rs`, `restores.rs`, `recoveries.rs` | copies of the data, and getting it back |
//! | `jobs.rs`, `moves.rs`, `operator.rs`, `replica_checks.rs`, `settings.rs`, `zones.rs` | operating a cluster |
//! | `parts.rs`, `seeds.rs` | split a long test, and choose its seeds |
//! | `redis_growth/` | an executable of its own, because its allocator counts |

mod backups;
mod coprocessor;
mod feeds;
mod gateways;
mod hot_keys;
mod isolation;
mod jobs;
mod moves;
mod mutations;
mod operator;
mod parts;
mod recoveries;
mod regressions;
mod replica_checks;
mod restores;
mod same_seed;
mod scenarios;
mod seeds;
mod settings;
mod zones;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
