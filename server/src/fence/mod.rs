//! The fence around a cluster that is recovered after the loss of a majority.
//!
//! Lost stores that return together are a majority of the old cluster, and need nobody's consent to serve. So each
//! recovery raises the recovery number, and names the stores that are lost and those that survive.
//!
//! | file | what |
//! | --- | --- |
//! | `record.rs` | a store's own fence: whom it refuses, and whether it must stop |
//! | `announce.rs` | the task that exchanges fences with lost and with newer nodes |
//! | `inspect.rs` | what a store reports about itself, running or stopped |
//! | `propose.rs` | the next fence, from those reports |
//! | `service.rs` | `nokvpb.RecoveryFence` |
//! | `steps.rs` | `nokvpb.Recovery`; deleting retired replicas |
//!
//! Invariants: a store's number only rises, on disk first; a store that was excluded once never starts again; with
//! number 0 nothing is stored or sent.

mod announce;
mod inspect;
mod propose;
mod record;
mod service;
mod steps;

pub use announce::announce_fence;
pub use inspect::{DiskParts, StoreDisk};
pub use propose::{next_fence, remaining_stores};
pub use record::StoreFence;
pub use service::FenceService;
pub use steps::{RecoveryService, discard_retired, placement_regions};
