//! `nokv shell` against a node.
//! `model` and `scripts` pass scripts on standard input, and `terminal` types on a pseudo-terminal.

mod model;
mod scripts;
mod terminal;

use std::io::{Seek as _, Write as _};

use tempfile::TempDir;

use crate::harness::{Node, finish, nokv};

/// The directory must outlive the node.
fn start() -> (TempDir, Node) {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    (folder, node)
}

/// Runs a script: exit code, standard output and standard error.
fn run_script(node: &Node, flags: &[&str], script: impl AsRef<[u8]>) -> (i32, String, String) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(script.as_ref()).unwrap();
    file.rewind().unwrap();
    finish(nokv(&["shell", "--addr", &node.address]).args(flags).stdin(file))
}
