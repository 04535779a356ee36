//! Replication between clusters. A replicator is a client of both, and has no state of its own.
//!
//! # Map
//! | module | what |
//! | --- | --- |
