//! Replication between clusters of real processes, with the commands of the manual.
//! The simulator covers faults and interleavings; these tests cover the wire, the flags and the messages.

pub mod clusters;
mod elections;
mod failover;
mod growth;
mod ids;
mod metadata;
mod mistakes;
mod old_disks;
mod other_keys;
mod positions;
mod refusals;
mod reports;
mod rewound_two_way;
mod secure;
mod streaming;
mod verify;
