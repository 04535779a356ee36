//! Programs that have no client of the cluster, by the built binary: a node, a gateway, and what is sent over HTTP and
//! gRPC. The manual's commands are run as they are written there.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod buckets;
mod bulk;
mod changes;
mod expiry;
mod files;
mod grpc;
mod grpc_buckets;
mod http;
mod index_model;
mod indexes;
mod isolation;
mod killed;
mod limits;
mod manual_lines;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../operating/node.rs"]
mod node;
#[allow(dead_code, reason = "each test program uses another part of it")]
#[path = "../process/mod.rs"]
mod process;
mod repeated;
mod served;
mod sharded;
mod slow_senders;
mod strange;
