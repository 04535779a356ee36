//! `nokv stats`, `nokv manifest` and `nokv vlog`: the load of a cluster, and the statistics and files of one store.
//!
//! | file | what |
//! | --- | --- |
//! | `command.rs` | the flags of `stats`; its `--workdir` and `--expvar` |
//! | `cluster.rs`, `show.rs` | samples of all stores; as tables and as JSON |
//! | `fetch.rs` | reading `/debug/vars` |
//! | `files.rs` | opening a directory; `manifest` and `vlog` |

mod cluster;
pub(super) mod command;
mod fetch;
pub(super) mod files;
mod show;
