//! Availability of a cluster of real processes: it survives the loss of a zone, and its commands show a node that is
//! stopped, stalled or half-connected.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod backup;
mod cluster;
mod consistency;
mod health;
mod members;
mod mutate;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../process/mod.rs"]
mod process;
mod proxy;
mod recovery;
mod settings;
mod upgrade;
