//! The decisions of `nokv recover` and `nokv store can-stop`, which the commands and the simulator run as clients.
//! Each step of a recovery is durable on a node and may be repeated, so its coordinator keeps no state.
//!
//! | file | what |
//! | --- | --- |
//! | `coordinator.rs`, `error.rs` | how a recovery reaches the cluster; why it stops |
//! | `survey.rs` | which stores answer; the check that each either answers or is named as lost |
//! | `placement.rs` | whether a stopped node may become the only member of placement |
//! | `plan.rs`, `apply.rs` | what has to be recovered; the order of the steps |
//! | `rewound.rs` | whether old disks may be accepted |
//! | `can_stop.rs`, `stop_verdict.rs` | the evidence and the decision of `can-stop` |

mod apply;
pub mod can_stop;
mod coordinator;
mod error;
pub mod placement;
mod plan;
mod rewound;
mod stop_verdict;
mod survey;

pub use apply::Calls;
pub use coordinator::Coordinator;
pub use error::{Cause, Error};
pub use plan::{PLAN_AGAIN, Plan, PlannedRegion, Situation};
pub use survey::{Running, Survey, stores_text};
