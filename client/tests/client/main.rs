//! The client against a cluster in memory, under tokio's paused clock: routing, transactions, locks, lost answers.
//! And its two edges, gRPC and HTTP, against real sockets.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]
#![allow(missing_docs, reason = "nothing here is used from outside")]

mod blocking;
mod cluster;
mod discovery;
mod earlier_programs;
mod events;
mod faults;
mod frozen_leader;
mod growth;
mod isolation;
mod locks;
mod lost_answers;
mod many_callers;
mod moving_regions;
mod ordinary_programs;
mod over_grpc;
mod over_http;
mod over_streams;
mod own_timestamps;
mod own_writes;
mod paused_feeds;
mod pessimistic;
mod raw_keys;
mod raw_store;
mod reverse_scans;
mod routing;
mod runs;
mod scans;
mod semi_sync;
mod serve;
mod shards;
mod spaces;
mod streamed_scans;
mod transactions;
mod versions;
