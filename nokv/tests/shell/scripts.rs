//! The errors, encodings and output of scripts.
//! A failed script must name its line, and write nothing after that line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use serde_json::Value;

use super::{run_script, start};
use crate::harness::{nokv, until};

#[test]
fn a_script_stops_at_its_first_error_and_names_the_line() {
    let (_folder, node) = start();
    for (statement, exit_code, cause) in [
        ("serve", 2, "unknown statement \"serve\""),
        ("put b", 2, "required arguments"),
        ("put b -h", 2, "unexpected argument '-h'"),
        ("put b Issue #42", 2, "data or a comment"),
        ("put b \"1", 2, "missing closing quote"),
        ("put b 'two words'", 2, "use double quotes"),
        ("put b --value-file -", 2, "standard input contains the statements"),
        ("put hex:ff4e4b00 1", 2, "is reserved"),
        ("get b --timeout 1", 2, "--timeout applies to the whole shell"),
        ("get b --space missing", 1, "not found"),
    ] {
        for first in ["begin", "# no transaction"] {
            let (code, _, error) = run_script(&node, &[], format!("{first}\n\n{statement}\nput a 1\ncommit\n"));
            assert!(code == exit_code && error.contains(cause) && error.contains("(line 3)"), "{statement}: {error}");
        }
    }
    for statement in ["commit", "rollback"] {
        let (code, _, error) = run_script(&node, &[], statement);
        assert!(code == 2 && error.contains("no transaction is open (line 1)"), "{error}");
    }
    assert_eq!(node.does(&["scan"]), "");
}

#[test]
fn a_transaction_rejects_what_it_cannot_do_atomically() {
    let (_folder, node) = start();
    for (statement, cause) in [
        ("put b 1 --raw", "`put --raw` cannot be used in a transaction"),
        ("put b 1 --bucket a/b", "`put --bucket` cannot"),
        ("put b --value-file f", "`put --value-file` cannot"),
        ("get b --at 1s", "`get --at` cannot"),
        ("delete --prefix a", "`delete --prefix` cannot"),
        ("count", "`count` cannot"),
        ("begin", "already open"),
    ] {
        let (code, _, error) = run_script(&node, &[], format!("begin\nput a 1\n{statement}\ncommit\n"));
        assert!(code == 2 && error.contains(cause), "{statement}: {error}");
    }
    assert_eq!(node.does(&["scan"]) + &node.does(&["scan", "--raw"]), "");
}

#[test]
fn a_transaction_that_is_left_open_is_rolled_back() {
    let (_folder, node) = start();
    for end in ["", "exit\ncommit\n"] {
        let (code, _, error) = run_script(&node, &[], format!("put a 1\nbegin\nput b 2\n{end}"));
        assert!(code == 1 && error.contains("was rolled back (line 2)"), "{error}");
        assert_eq!(node.does(&["scan"]), "a\t1\n");
    }
}

#[test]
fn an_entry_that_a_transaction_writes_can_expire() {
    let (_folder, node) = start();
    node.does(&["space", "create", "s"]);
    let (code, _, error) = run_script(&node, &[], "begin\nput a 1 --space s --ttl 1s\nput b 2 --space s\ncommit");
    assert_eq!(code, 0, "{error}");
    until("the entry expires", || {
        let rows = node.does(&["scan", "--space", "s"]);
        if rows == "b\t2\n" { Ok(()) } else { Err(rows) }
    });
}

#[test]
fn a_write_conflict_fails_the_commit() {
    let (_folder, node) = start();
    let mut command = nokv(&["shell", "--addr", &node.address]);
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) = (shell.stdin.take().unwrap(), BufReader::new(shell.stdout.take().unwrap()).lines());
    input.write_all(b"begin\n").unwrap();
    assert!(output.next().unwrap().unwrap().starts_with("began start_ts "));
    node.does(&["put", "b", "other"]);
    input.write_all(b"get b\nput a mine\nput b mine\ncommit\nput c mine\n").unwrap();
    drop(input);
    assert_eq!(Vec::from_iter(output.map(Result::unwrap)), ["ok", "ok"]);
    let ended = shell.wait_with_output().unwrap();
    let error = String::from_utf8(ended.stderr).unwrap();
    assert!(error.contains("key b was written") && error.contains("(line 5)") && error.contains("`begin`"), "{error}");
    assert_eq!((ended.status.code(), node.does(&["scan"]).as_str()), (Some(1), "b\tother\n"));
}

#[test]
fn a_transaction_may_be_written_as_in_sql() {
    let (_folder, node) = start();
    let (code, _, error) = run_script(&node, &[], "BEGIN;\nPut a 1;\ncommit;");
    assert!(code == 0 && error.matches("semicolon is part").count() == 1, "{error}");
    assert_eq!(node.does(&["scan"]), "a\t1;\n");
}

#[test]
fn a_script_may_be_saved_on_windows() {
    let (_folder, node) = start();
    let text = "\u{feff}begin\r\nput größe 1\r\nscan\r\nrollback\r\n";
    let utf_16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
    for script in [text.as_bytes().to_vec(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
        let (code, out, error) = run_script(&node, &[], script);
        assert!(code == 0 && out.ends_with("\nok\ngröße\t1\nrolled back\n"), "{out}{error}");
    }
    let (code, _, error) = run_script(&node, &[], b"begin\nput gr\xf6sse 1\ncommit\n");
    assert!(code == 2 && error.contains("save the script as UTF-8 (line 2)"), "{error}");
}

#[test]
fn statements_print_what_the_commands_print() {
    let (_folder, node) = start();
    node.does(&["txn", "put", "a", "hex:00ff", "--", "put", "b", "two\nlines"]);
    for statement in ["get a", "get b --bytes", "get a --json", "scan --limit 1 --json", "scan --prefix b --keys-only"]
    {
        let expected = node.does(&Vec::from_iter(statement.split(' ')));
        let (code, out, error) = run_script(&node, &[], format!("{statement}\nbegin\n{statement}\nrollback"));
        assert!(code == 0 && out.starts_with(&format!("{expected}began ")), "{statement}: {out}{error}");
        assert!(out.ends_with(&format!("\n{expected}rolled back\n")), "{statement}: {out}");
    }
    let (code, out, _) = run_script(&node, &[], "count\ndelete --prefix a\nhelp\nhelp scan\nquit\nnot read");
    assert!(code == 0 && out.starts_with("2\n1 key deleted\nStatements:\n"), "{out}");
    assert!(out.contains("rollback") && out.contains("--limit") && !out.contains("--addr"), "{out}");
}

#[test]
fn json_is_one_object_for_each_statement_and_for_the_error() {
    let (_folder, node) = start();
    let (code, out, error) = run_script(&node, &["--json"], "begin\nput a 1\nget b\ncommit\nget a --space missing");
    let answers = Vec::from_iter(out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert_eq!((code, answers.len()), (1, 4), "{out}{error}");
    assert_eq!(answers[0]["start_ts"], answers[3]["start_ts"]);
    assert!(answers[2]["found"] == false && answers[3]["writes"] == 1, "{out}");
    let error: Value = serde_json::from_str(&error).unwrap();
    assert!(error["code"] == "not_found" && error["error"].as_str().unwrap().ends_with("(line 5)"), "{error}");
}
