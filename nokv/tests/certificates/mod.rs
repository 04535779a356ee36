//! `nokv cert`, as people call it, and what it makes, as those see it who verify certificates.
//! Two ends shake hands in memory (`handshake.rs`); `model.rs` uses the TLS code of nodes, over loopback.

mod bad_input;
mod folder;
mod handshake;
mod model;
mod other_authority;
mod revocation;
mod rotation;
mod verification;
