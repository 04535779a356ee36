//! The parser of the topology file, which describes the stores, the initial regions and the timestamp source of a
//! cluster. The crate also defines the text form of keys ([`KeyText`]) and values ([`ValueText`]). Nodes, clients and
//! commands all use this crate, so they interpret a file or a key in the same way.
//!
//! ```text
//!   JSON text ──▶ decode each field ──▶ check ids, references and key ranges ──▶ Topology
//!                        │                             │
//!                        └────────── findings ─────────┴──▶ ConfigError, with all errors and their line numbers
//! ```
//!
//! # Invariants
//!
//! 1. [`Topology::parse`], which nodes use, accepts a file only if the whole file is valid: ids are unique, references
//!    resolve, and the regions cover the key space without gaps or overlaps.
//! 2. [`Topology::parse_routes`], which clients use, runs the same decoder but reads only store addresses and regions.
//!    It does not check the fields against each other.
//! 3. A key that one command prints denotes the same bytes when another command parses it.
//!
//! # Where new code belongs
//!
//! - A new field is declared in `topology.rs`, read in `decode.rs`, and documented in `docs/static-clusters.md`.
//! - A rule that relates several fields goes in `check.rs`. The rule adds a [`Finding`] and continues, so that one run
//!   reports every error.
//! - Command-line flags belong in the crate `nokv`. Changes to a running cluster belong in `nokv-placement`.

mod check;
mod decode;
mod finding;
mod json_fields;
pub mod key_text;
mod learnt;
mod region_meta;
mod saved_text;
#[cfg(test)]
mod tests;
mod tiling;
mod topology;
pub mod value_text;

pub use finding::{ConfigError, Finding};
pub use key_text::{KeyText, KeyTextError};
pub use saved_text::{NotText, saved_text};
pub use topology::{AddressScope, EpochConfig, PeerConfig, RegionConfig, StoreConfig, Topology, TsoConfig};
pub use value_text::ValueText;
