//! Replication between clusters of real processes, with the commands of the manual.
//! The simulator covers faults and interleavings; these tests cover the wire, the flags and the messages.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../secure/certificates.rs"]
mod certificates;
mod clusters;
mod failover;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../secure/node.rs"]
mod node;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../process/mod.rs"]
mod process;
mod refusals;
mod secure;
mod streaming;
