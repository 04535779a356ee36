//! Backups: their file format, the targets that store them, and the catalog of a location.
//! Nothing here knows of regions or of a running cluster.
//!
//! ```text
//!   Locations ── open(url) ──► Storage ── envelope: zstd, AES-256-GCM, XXH3 ──► Target: memory, directory, S3
//!                                 │
//!              backups/ID/data/*  │  records of one key range
//!              backups/ID/run/*   │  plan and progress, until the backup is complete
//!              backups/ID/manifest   written last; a backup without it does not exist
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `error.rs` | errors, which name the file |
//! | `target.rs`, `memory.rs`, `directory.rs`, `s3.rs` | the trait [`Target`] and its implementations |
//! | `s3_settings.rs` | the server and the credentials for S3 |
//! | `threads.rs` | the threads of a directory, and the deadline of its calls |
//! | `location.rs` | URLs, and which of them a node may use |
//! | `envelope.rs` | compression, encryption and checksum of every file |
//! | `record.rs`, `data_file.rs` | records, and files of them |
//! | `manifest.rs` | what a backup consists of |
//! | `raw.rs` | which files of a chain have the raw keys |
//! | `storage.rs` | reading and writing the files of one location |
//! | `run.rs` | the progress of an unfinished backup |
//! | `cancelled.rs` | the backups that were given up while unfinished |
//! | `catalog.rs`, `chain.rs` | list and verify; a backup with those that it depends on |
//! | `intact.rs`, `deletion.rs` | whether backups are intact; retention and deletion |
//! | `owners.rs` | the identity of a location, its owner and its histories |
//! | `private_tmp.rs` | directories that systemd erases |
//! | `failpoints.rs` | planted bugs |
//! | `log.rs`, `log_catalog.rs` | the files of a log backup; restorable windows, verifying and deleting them |
//! | `log_markers.rs` | what a log is supposed to contain, so that lost segments are noticed |
//! | `restorable.rs` | the latest moment that can be restored |
//!
//! # Invariants
//! 1. No byte of a file is returned before its checksum, which covers its name, is verified.
//! 2. The parts of a manifest cover the key space exactly once.
//! 3. A backup is deleted only after all that depend on it, and after the backup that takes its place was read.
//! 4. Credentials and encryption keys appear in no error and no `Debug` output.
//!
//! # Deliberately absent
//! Conditional writes and renames, which not every S3 server has. Multipart uploads: files are small.

mod cancelled;
mod catalog;
mod chain;
mod data_file;
mod deletion;
#[cfg(feature = "targets")]
mod directory;
mod envelope;
mod error;
#[doc(hidden)]
pub mod failpoints;
mod intact;
mod location;
pub mod log;
mod log_catalog;
mod log_markers;
mod manifest;
mod memory;
mod owners;
mod private_tmp;
mod raw;
mod record;
mod restorable;
mod run;
#[cfg(feature = "targets")]
mod s3;
#[cfg(feature = "targets")]
mod s3_settings;
mod storage;
mod target;
#[cfg(feature = "targets")]
mod threads;

pub use catalog::{Entry, State, Summary, Verified};
pub use chain::{Chain, Piece};
pub use data_file::{DataFile, FILE_BYTES, FileInfo};
#[doc(hidden)]
pub use deletion::Deletion;
pub use deletion::expired;
#[cfg(feature = "targets")]
pub use directory::DirectoryTarget;
pub use envelope::{EncryptionKey, seal, unseal};
pub use error::{Error, Result};
#[doc(hidden)]
pub use intact::{Catalog, ReadBack};
pub use location::{Location, Locations};
pub use log_catalog::{StoppedLog, Window};
#[doc(hidden)]
pub use manifest::Extension;
pub use manifest::{ClusterMetadata, Manifest, Part, gaps, is_before_end, overlap};
pub use memory::MemoryTarget;
#[doc(hidden)]
pub use owners::{Claim, Claimant, Denied, History, Owners};
#[doc(hidden)]
pub use raw::RawDigest;
pub use record::{Checksum, Record, RecordKind};
pub use restorable::Restorable;
pub use run::Run;
#[cfg(feature = "targets")]
pub use s3::S3Target;
#[cfg(feature = "targets")]
pub use s3_settings::S3Settings;
pub use storage::{Storage, data_name, manifest_name};
pub use target::{Listing, Target};
