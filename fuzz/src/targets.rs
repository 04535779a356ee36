//! All targets, by name.
//! A new decoder needs a target here. Each has valid examples, from which inputs are made.

use crate::{backup, disk, load, payloads, raft_connection, raft_log, salvage, sql, text, wire};

/// A decoder and its examples.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// Runs it on an input. It panics if the decoder does, or contradicts itself.
    pub run: fn(&[u8]),
    /// Valid inputs.
    pub examples: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [Target; 29] = [
    Target { name: "keys", run: disk::keys, examples: disk::key_examples },
    Target { name: "records", run: disk::records, examples: disk::record_examples },
    Target { name: "spaces", run: disk::spaces, examples: disk::space_examples },
    Target { name: "write_batch", run: disk::write_batch, examples: disk::write_batch_examples },
    Target { name: "store_records", run: disk::store_records, examples: disk::store_record_examples },
    Target { name: "marks", run: disk::marks, examples: disk::mark_examples },
    Target { name: "fence", run: disk::fence, examples: disk::fence_examples },
    Target { name: "access", run: disk::access, examples: disk::access_examples },
    Target { name: "metadata", run: disk::metadata, examples: disk::metadata_examples },
    Target { name: "tso_bound", run: disk::tso_bound, examples: disk::tso_bound_examples },
    Target { name: "backup", run: backup::files, examples: backup::examples },
    Target { name: "log_backup", run: backup::log, examples: backup::log_examples },
    Target { name: "salvage", run: salvage::files, examples: salvage::examples },
    Target { name: "raft_log", run: raft_log::files, examples: raft_log::examples },
    Target { name: "raft_connection", run: raft_connection::connection, examples: raft_connection::examples },
    Target { name: "log_entry", run: wire::log_entry, examples: wire::log_entry_examples },
    Target { name: "envelope", run: wire::envelope, examples: wire::envelope_examples },
    Target { name: "snapshot", run: wire::snapshot, examples: wire::snapshot_examples },
    Target { name: "load", run: load::file, examples: load::examples },
    Target { name: "sql_request", run: sql::request, examples: sql::request_examples },
    Target { name: "sql_row", run: sql::row, examples: sql::row_examples },
    Target { name: "config", run: text::config, examples: text::config_examples },
    Target { name: "settings", run: text::setting, examples: text::setting_examples },
    Target { name: "redis", run: text::redis, examples: text::redis_examples },
    Target { name: "export", run: payloads::export, examples: payloads::export_examples },
    Target { name: "saved_change", run: payloads::saved_change, examples: payloads::saved_change_examples },
    Target { name: "msgpack", run: payloads::msgpack, examples: payloads::msgpack_examples },
    Target { name: "lua_struct", run: payloads::lua_struct, examples: payloads::lua_struct_examples },
    Target { name: "lua_json", run: payloads::lua_json, examples: payloads::lua_json_examples },
];
