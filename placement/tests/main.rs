//! The crate's integration tests, in one executable.
//!
//! | file | what |
//! | --- | --- |
//! | `histories.rs` | positions across elections, old disks, restores and recoveries |
//! | `members.rs` | the members of placement's group |
//! | `recovery.rs` | recovery after the loss of a majority |
//! | `scripts/` | the scripts of `testscripts/` |
//! | `settings.rs` | cluster settings |
//! | `simulation/` | scheduling of simulated stores |
//! | `upgrades.rs` | cluster versions |

mod histories;
mod members;
mod recovery;
mod scripts;
mod settings;
mod simulation;
mod upgrades;
