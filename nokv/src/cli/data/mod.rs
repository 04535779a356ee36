//! Commands that read and write data, in a cluster or in a directory without a server, and those that decide how long
//! old versions are kept.
//!
//! | file | what |
//! | --- | --- |
//! | `read_command.rs`, `write_command.rs`, `delete_command.rs` | `get`, `scan`; `put`; `delete` |
//! | `export_command.rs`, `export_file.rs` | `export`, `count`; the file of an export |
//! | `key_set_args.rs` | the flags `--space` and `--bucket` of the data commands |
//! | `txn_command.rs`, `txn_script.rs`, `bucket_txn.rs` | `txn`; its script language; `txn --bucket` |
//! | `bucket_command.rs` | `bucket` |
//! | `snapshot_command.rs`, `gc_command.rs` | `snapshot`, `gc` |
//! | `db_command.rs`, `salvage_command.rs` | `db`, `db salvage` |
//! | `load_command.rs`, `record_file.rs` | `load`; the files that it and `db import` read |
//! | `space_command.rs`, `locate_command.rs` | `space` and the flag `--space`; `locate` |
//! | `changes_command.rs`, `feed_output.rs` | `changes`; how far its output has been read |

pub(super) mod bucket_command;
mod bucket_txn;
pub(super) mod changes_command;
pub(super) mod db_command;
pub(super) mod delete_command;
pub(super) mod export_command;
mod export_file;
mod feed_output;
pub(super) mod gc_command;
mod key_set_args;
pub(super) mod load_command;
pub(super) mod locate_command;
pub(super) mod read_command;
mod record_file;
mod salvage_command;
pub(super) mod snapshot_command;
pub(super) mod space_command;
pub(super) mod txn_command;
pub(super) mod txn_script;
pub(super) mod write_command;
