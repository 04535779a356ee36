//! Every decoder that reads bytes from a disk or a network, as a function of any bytes whatever: none may panic, and
//! none may take memory out of proportion to what it was given.
//!
//! ```text
//!   examples of each target ──► mutate (seeded) ──┐
//!                                                 ├──► Target::run: decode; what decodes must encode to the same
//!   libfuzzer, guided by coverage ────────────────┘
//! ```
//!
//! `tests/short.rs` runs each target for some thousand seeded inputs, on every check. The long way needs a nightly
//! compiler and cargo-fuzz: `cd fuzz/cargo-fuzz && cargo +nightly fuzz run --fuzz-dir . records`.
//!
//! | file | what |
//! | --- | --- |
//! | [`targets`] | the list of all targets |
//! | [`disk`] | data of stores and of the timestamp server: keys, records, batches, the bound |
//! | [`backup`] | files of backups: the envelope, records, manifests, segments of a log |
//! | [`salvage`] | what salvage reads: the raft log's files and entries, RocksDB's manifest |
//! | [`wire`] | messages between nodes: log entries, envelopes, snapshots |
//! | [`raft_connection`] | the preface, hello and frames of a connection between nodes |
//! | [`raft_log`] | the raft log's files, as a start reads them |
//! | [`text`] | text from people and their programs: topology files, keys on the command line, Redis requests |
//! | [`payloads`] | from users: exports, saved changes, and JSON, MessagePack and `struct` in Redis scripts |
//! | [`load`] | files that users load: NDJSON, JSON arrays and CSV |
//! | [`sql`] | coprocessor requests, and the rows and index entries that they read |
//! | [`mutate`] | inputs from examples |
//!
//! Invariants: a target decides nothing but whether its input was handled; the same seed gives the same inputs.
//! Deliberately absent: raft-rs's own decoder on nested input without bound (its runtime recurses, see
//! `docs/limits.md`), and gRPC's frames, which are their crates' to fuzz.

pub mod backup;
pub mod disk;
pub mod load;
pub mod mutate;
pub mod payloads;
pub mod raft_connection;
pub mod raft_log;
pub mod salvage;
pub mod sql;
pub mod targets;
pub mod text;
pub mod wire;
