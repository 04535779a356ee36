//! What people do by mistake, and what their editors do to files: it works, or the command says what to do.
//! What is refused changes no file.

use std::fs;

use super::folder::Folder;

#[test]
fn commands_say_what_is_missing_and_which_file_is_wrong() {
    let folder = Folder::empty();
    folder.refused(&["list"], "start with `nokv cert create-ca`");
    folder.refused(&["create-node", "db1", "--ca-key", "ca.key"], "create a CA with `nokv cert create-ca`");
    folder.refused(&["create-ca"], "--ca-key <FILE>");
    folder.done(&["create-ca", "--ca-key", "ca.key"]);
    folder.refused(&["create-node", "db1", "--ca-key", "other.key"], "CA key not found");
    folder.refused(&["create-node", "--ca-key", "ca.key"], "<HOST>");
    folder.refused(&["create-node", "https://db1:20160", "--ca-key", "ca.key"], "use \"db1\"");
    folder.refused(&["create-client", "node", "--ca-key", "ca.key"], "reserved for nodes");
    folder.refused(&["drop-ca", "other"], "CA not found; the file contains nokv-ca-");

    let other = Folder::with_all();
    fs::copy(other.file("ca.key"), folder.file("other.key")).unwrap();
    folder.refused(&["create-client", "alice", "--ca-key", "other.key"], "not the key of nokv-ca-");
    fs::write(folder.file("odd.key"), "-----BEGIN EC PRIVATE KEY-----\nAA==\n-----END EC PRIVATE KEY-----\n").unwrap();
    folder.refused(&["create-client", "alice", "--ca-key", "odd.key"], "found ec private key; convert it");

    // A directory that cannot be written, whoever asks.
    fs::write(folder.file("file"), "").unwrap();
    let inside = folder.file("file/certs");
    let inside = inside.to_str().unwrap();
    folder.refused(&["create-ca", "--certs-dir", inside, "--ca-key", "new.key"], "Not a directory");
}

#[test]
fn the_cas_key_stays_out_of_the_directory_that_nodes_get() {
    let folder = Folder::with_all();
    for inside in ["certs/new.key", "certs/../certs/new.key"] {
        folder.refused(&["create-ca", "--ca-key", inside], "must not be stored in");
    }
}

#[test]
fn windows_line_ends_work_and_byte_order_marks_are_named() {
    let folder = Folder::with_all();
    let files = [folder.file("ca.key"), folder.certs().join("ca.crt")];
    for file in &files {
        let text = fs::read_to_string(file).unwrap();
        fs::write(file, format!("saved by hand\r\n{}\r\n", text.replace('\n', "\r\n"))).unwrap();
    }
    folder.done(&["create-client", "bob", "--ca-key", "ca.key"]);
    assert_eq!(folder.cert(&["list"]).0, 0);
    for file in &files {
        let text = fs::read(file).unwrap();
        fs::write(file, [b"\xef\xbb\xbf", text.as_slice()].concat()).unwrap();
        folder.refused(&["create-client", "carol", "--ca-key", "ca.key"], "save it as plain text");
        fs::write(file, text).unwrap();
    }
}
