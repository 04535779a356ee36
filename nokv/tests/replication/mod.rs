//! Replication between clusters of real processes, with the commands of the manual.
//! The simulator covers faults and interleavings; these tests cover the wire, the flags and the messages.

mod clusters;
mod failover;
mod other_keys;
mod refusals;
mod reports;
mod secure;
mod streaming;
