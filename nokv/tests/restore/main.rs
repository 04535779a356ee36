//! `nokv restore`, by the built binary: a whole cluster with all its interfaces, parts of one, damaged files, and
//! points in time.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../secure/certificates.rs"]
mod certificates;
mod cluster;
mod made_backups;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../secure/node.rs"]
mod node;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../process/mod.rs"]
mod process;
mod real_backups;
mod sharded;
mod whole;
