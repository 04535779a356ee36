//! What whoever runs a cluster relies on, by the built binary and over the wire: what garbage collection leaves alone,
//! where a node says that it is, when leaders hear of operators, what the pages say whichever node is asked, what
//! outlives placement's leader, the gateway, and that scripts which were written before still do what they did.

mod advertise;
mod backup_locations;
mod bench;
mod changes;
mod cold_reads;
mod commit_order;
mod degraded;
mod directories;
mod discarding;
mod doctor;
mod earlier_scripts;
mod embedded;
mod failover;
mod feed_growth;
pub(crate) mod gateway;
mod gateway_collections;
mod gateway_memory;
mod gateway_scripts;
mod gateway_throttled;
mod gateway_waiting;
mod gc_states;
mod installed;
mod keyspaces;
mod large_responses;
mod local_cluster;
mod log_backup;
mod named_keys;
mod observing;
mod operators;
mod pages;
mod parallelism;
mod problems;
mod reclaim;
mod rescans;
mod restart;
mod safe_point;
mod semi_sync;
mod sharding;
mod spaces;
mod standby_node;
mod statistics;
mod timestamps;
mod two_way;
mod typed_by_people;
