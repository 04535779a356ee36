//! Fuzz targets for the decoders that read bytes from a disk, the network or a user. Each target is a function that
//! accepts arbitrary bytes, and has valid examples from which test inputs are derived.
//!
//! ```text
//!   examples of each target ──► seeded mutation ──┐
//!                                                 ├──► Target::run: decode, and check the round trip
//!   libFuzzer, guided by coverage ────────────────┘
//! ```
//!
//! `tests/short.rs` runs each target on a few thousand seeded inputs. Coverage-guided fuzzing requires a nightly
//! compiler and cargo-fuzz: `cd fuzz/cargo-fuzz && cargo +nightly fuzz run --fuzz-dir . records`.
//!
//! The targets do not cover gRPC framing, which a library decodes. They also do not cover deeply nested input to the
//! decoder of raft-rs, whose protobuf runtime is recursive (see `docs/limits.md`).
//!
//! # Invariants
//!
//! 1. A decoder must not panic, and must not allocate memory out of proportion to the size of its input.
//! 2. A target fails only if the decoder mishandles the input. Rejecting an input is not a failure.
//! 3. The same seed produces the same inputs.
//!
//! # Where new code belongs
//!
//! A new decoder needs a target function and a function that returns valid examples. Both go in the module for the
//! source of the input, such as [`disk`] or [`wire`], and are listed in [`targets::TARGETS`]. Coverage-guided fuzzing
//! also needs a file in `cargo-fuzz/fuzz_targets/` and a `[[bin]]` entry in `cargo-fuzz/Cargo.toml`.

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
