//! The file formats of full, incremental and log backups, the storage backends for those files, and the catalog of a
//! backup location. The crate does not depend on regions or on a running cluster.
//!
//! ```text
//!   Locations ── open(url) ──► Storage ── envelope: zstd, AES-256-GCM, XXH3 ──► Target: memory, directory, S3
//!                                 │
//!              backups/ID/data/*  │  the records of one key range
//!              backups/ID/run/*   │  the plan and the progress of an unfinished backup
//!              backups/ID/manifest   written last; a backup is complete only if the manifest exists
//! ```
//!
//! The directory and S3 backends require the feature `targets`. The crate uses neither conditional writes nor renames
//! in S3, because some S3 servers lack them. Backup files are small, so multipart uploads are not needed.
//!
//! # Invariants
//!
//! 1. The checksum of a file is verified before any content is returned. The checksum also covers the file name.
//! 2. The parts of a manifest cover the key space without gaps or overlaps.
//! 3. A backup is deleted only after all backups that depend on it are deleted, and after its replacement has been read
//!    back.
//! 4. Credentials and encryption keys never appear in errors or in `Debug` output.
//!
//! # Where new code belongs
//!
//! - A new storage backend implements [`Target`], and needs a URL scheme in [`Location`] and a test in
//!   `tests/backups/targets.rs`.
//! - A new kind of file is read and written through [`Storage`], which applies the envelope. The decoder of the file
//!   also needs a fuzz target in `fuzz/src/backup.rs`.
//! - Code that schedules backups, exports regions or coordinates a restore belongs in `nokv-server`.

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
mod timelines;
mod top_level;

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
#[doc(hidden)]
pub use timelines::Timeline;
