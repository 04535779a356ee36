//! `nokv cert`, as people call it, and what it makes, as those see it who verify certificates.
//! Two ends shake hands in memory (`handshake.rs`); `model.rs` uses the TLS code of nodes, over loopback.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

#[expect(dead_code, reason = "nodes and the timestamp server are other tests'")]
#[path = "../process/mod.rs"]
mod process;

mod bad_input;
mod folder;
mod handshake;
mod model;
mod other_authority;
mod revocation;
mod rotation;
mod verification;
