//! The integration tests of `nokv`, in one executable. Each module is a suite.
//! `harness` starts the built binary for all of them.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod availability;
mod certificates;
mod client_process;
mod command_line;
mod config_check;
mod damage;
mod gateway;
mod harness;
mod identity_process;
mod init_process;
mod manual;
mod old_directories;
mod operating;
mod permissions;
mod placement_process;
mod replication;
mod restore;
mod secure;
mod serve_process;
mod shell;
mod tso_process;
mod whole_cluster_process;
mod wire;
