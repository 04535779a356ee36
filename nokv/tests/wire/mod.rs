//! The wire's page, row by row, through the real service over loopback: a tonic client asks, nothing is called
//! directly. One store in memory serves two regions, split at m; `cluster` does the same with three nodes on disk.

mod admin;
mod arguments;
mod batch;
mod batch_client;
mod check_txn_status;
mod client_follows;
mod cluster;
mod commit;
mod destroy_range;
mod earlier_region_commands;
mod gc;
mod get;
mod go_client;
mod hibernate;
mod limits;
mod memory;
mod nodes;
mod pessimistic;
mod pessimistic_client;
mod prewrite;
mod raw;
mod raw_api;
mod raw_batch;
mod raw_v2;
mod region_errors;
mod request_fields;
mod resolve_lock;
mod rig;
mod rollback;
mod scan;
mod services;
mod shared_locks;
mod stale;
mod stale_locks;
mod tikv_words;
