//! The prompt, on a pseudo-terminal.
//! Control keys are typed only after a prompt, because the terminal itself handles them while a statement runs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::start;
use crate::harness::{BINARY, Node, finish};

/// Runs a command on a pseudo-terminal. For each pair in its first argument, it waits for a text and for the
/// command to block, and types keys.
const TYPIST: &str = "
import json, os, pty, signal, sys
pid, terminal = pty.fork()
if pid == 0: os.execv(sys.argv[2], sys.argv[2:])
signal.alarm(120)
def read():
    try: shown = os.read(terminal, 4096)
    except OSError: return b''
    os.write(1, shown)
    return shown
unread = b''
for text, keys in json.loads(sys.argv[1]):
    while text.encode() not in unread: unread += read() or sys.exit('the shell did not print ' + text)
    unread = unread.split(text.encode(), 1)[1]
    while open(f'/proc/{pid}/stat').read().split()[2] in 'RD': os.sched_yield()
    os.write(terminal, keys.encode())
while read(): pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))";

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const UP: &str = "\x1b[A";

/// Holds a dialogue with a shell, which must exit with 0. Returns what the terminal has shown.
#[track_caller]
fn converse(node: &Node, home: &Path, flags: &[&str], dialogue: &[(&str, &str)]) -> String {
    let mut python = Command::new("python3");
    python.args(["-c", TYPIST, &serde_json::to_string(dialogue).unwrap(), BINARY, "shell", "--addr", &node.address]);
    let (code, shown, error) = finish(python.args(flags).env("HOME", home).env("TERM", "xterm"));
    assert_eq!(code, 0, "{error}\n{shown}");
    shown
}

#[test]
fn a_transaction_with_a_failed_statement_commits_nothing() {
    let (folder, node) = start();
    let dialogue = [
        ("nokv> ", "begin\rput a 1\rput b\rput c 3\r"),
        ("a statement in this transaction has failed", ""),
        ("nokv!> ", "commit\r"),
        ("the transaction was rolled back", ""),
        // Lines that are typed ahead all run, and pasted lines stop at an error.
        ("nokv> ", "begin\rput d 4\rcommit\r\x1b[200~put e 5\nput f\nput g 7\x1b[201~\r"),
        ("were not run", ""),
        ("nokv> ", "exit\r"),
    ];
    converse(&node, folder.path(), &[], &dialogue);
    assert_eq!(node.does(&["scan"]), "d\t4\ne\t5\n");
}

#[test]
fn statements_after_a_mistyped_begin_do_not_commit() {
    let (folder, node) = start();
    converse(&node, folder.path(), &[], &[("nokv> ", "BEGIN TRANSACTION;\rput a 1\rrollback\rput b 2\rexit\r")]);
    assert_eq!(node.does(&["scan"]), "b\t2\n");
}

#[test]
fn ctrl_c_discards_the_line_and_ctrl_d_the_transaction() {
    let (folder, node) = start();
    let discarded = format!("put b 2{CTRL_C}");
    let dialogue = [
        ("nokv> ", "beg\t\r"),
        ("nokv*> ", &discarded),
        ("nokv*> ", "put a 1\rcommit\rbegin\rput c 3\r"),
        ("committed", ""),
        ("ok\r\n", ""),
        ("nokv*> ", CTRL_D),
    ];
    let shown = converse(&node, folder.path(), &[], &dialogue);
    assert!(shown.contains("the open transaction was rolled back"), "{shown}");
    assert_eq!(node.does(&["scan"]), "a\t1\n");
}

#[test]
fn ctrl_c_declines_a_question() {
    let (folder, node) = start();
    node.does(&["put", "a", "1"]);
    let dialogue =
        [("nokv> ", "delete --prefix a\r"), ("[y/N] ", CTRL_C), ("cancelled", ""), ("nokv> ", "put b 2\rexit\r")];
    converse(&node, folder.path(), &[], &dialogue);
    assert_eq!(node.does(&["scan"]), "a\t1\nb\t2\n");
}

#[test]
fn the_history_file_is_private_and_has_no_values() {
    let (folder, node) = start();
    let file = folder.path().join(".nokv_history");
    converse(&node, folder.path(), &["--no-history"], &[("nokv> ", "get a\rexit\r")]);
    assert!(!file.exists());

    let typed = "put a secret\rputt a secret\r get secret\rget a\r";
    converse(
        &node,
        folder.path(),
        &[],
        &[("nokv> ", typed), ("no such key", ""), ("secret\r\n", ""), ("nokv> ", CTRL_D)],
    );
    let saved = fs::read_to_string(&file).unwrap();
    assert!(saved.ends_with("\nget a\n") && !saved.contains("secret"), "{saved}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    let recalled = format!("{UP}\r");
    converse(&node, folder.path(), &[], &[("nokv> ", &recalled), ("secret\r\n", ""), ("nokv> ", CTRL_D)]);
}
