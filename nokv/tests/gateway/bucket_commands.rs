//! `nokv bucket`, writes with `--bucket`, the flags of `scan`, and CSV and JSON Lines exports, by the built binary.
//! `export_formats.rs` has the random keys and values.

use serde_json::json;
use tempfile::TempDir;

use super::data_commands::{ask, does};
use super::indexes::{USERS, keys, with_indexes};
use super::served::Served;

#[test]
fn buckets_are_created_and_listed() {
    let served = Served::start(1);
    let node = &served.node;
    for command in ["load -", "put a 1", "txn put a 1", "get a", "locate a"] {
        let (code, said) = ask(node, &format!("{command} --bucket shop/users"), "key,value\na,1\n");
        assert!(code == 1 && said.contains("`nokv bucket create shop/users`"), "{command}: {said}");
    }
    assert!(ask(node, "load - --space s", "key,value\na,1\n").1.contains("`nokv space create"));

    assert_eq!(does(node, "bucket create blog/posts --shard-by hash --shards 2"), "bucket blog/posts created\n");
    assert_eq!(served.ask("GET", "/accounts/blog/buckets/posts", &[], "").json()["shards"], 2);
    with_indexes(&served, &json!([{"name": "n", "path": "/n"}]));
    assert_eq!(does(node, "bucket create shop/users"), "bucket shop/users already exists\n");
    does(node, "space create s");
    let table =
        "NAME        SHARD BY  SHARDS  INDEXES\nblog/posts  hash      2       -\nshop/users  range     -       n\n";
    assert_eq!(does(node, "bucket list"), table);
    let users = json!({"account": "shop", "name": "users", "shard_by": "range", "shards": null, "indexes": ["n"]});
    assert_eq!(node.json(&["bucket", "list", "shop"]), json!([users]));
    for (name, code) in [("blog/posts", 1), ("Shop/users", 1), ("default/users", 1), ("users", 2)] {
        assert_eq!(ask(node, &format!("bucket create {name}"), "").0, code, "{name}");
    }
    for flags in ["--ttl 5", "--raw --ttl 5", "--raw --bucket shop/users", "--space s --bucket shop/users"] {
        assert_eq!(ask(node, &format!("put a 1 {flags}"), "").0, 2, "{flags}");
    }
}

#[test]
fn writes_to_a_bucket_maintain_its_indexes() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "n", "path": "/n", "unique": true}]));
    let run = |command: &str| ask(&served.node, &format!("{command} --bucket shop/users"), "");
    assert_eq!([r#"put ann {"n":2} --ttl 1h"#, r#"put bob {"n":1}"#].map(|command| run(command).0), [0, 0]);
    assert_eq!(keys(&served, "index=n"), ["bob", "ann"]);
    assert_eq!(served.ask("GET", &format!("{USERS}/kv/bob"), &[], "").json(), json!({"n": 1}));
    let (code, said) = run(r#"put cy {"n":1}"#);
    assert!(code == 1 && said.contains("unique index"), "{said}");

    let (code, said) =
        run(r#"txn require bob {"n":1} -- delete bob -- put cy {"n":1} -- require-absent bob -- get cy"#);
    assert!(
        code == 0 && said.starts_with("cy\t{\"n\":1}\ncommitted commit_ts ") && said.contains("writes 2"),
        "{said}"
    );
    assert_eq!(keys(&served, "index=n"), ["cy", "ann"]);
    for (script, cause) in [
        ("put x 1 -- require-present ann -- require-absent cy", "condition failed: cy exists"),
        ("put x 1 -- require ann 2", "condition failed: ann has another value"),
        ("put x 1 -- require x 2", "condition failed: x has another value"),
        (r#"put x 1 -- put y {"n":2}"#, "unique index"),
    ] {
        let (code, said) = run(&format!("txn {script}"));
        assert!(code == 1 && said.contains(cause), "{script}: {said}");
    }
    assert_eq!(run("scan --keys-only").1, "ann\ncy\n");
}

#[test]
fn a_scan_lists_keys_only_and_continues_in_reverse() {
    let served = Served::start(0);
    let node = &served.node;
    does(node, "space create s --shard-by hash --shards 3");
    does(node, "bucket create shop/users");
    for place in ["", " --space s", " --bucket shop/users"] {
        let run = |command: &str| does(node, &format!("{command}{place}"));
        run("txn put a 0 -- put b1 1 -- put b2 2 -- put b3 3 -- put c 4 -- put hex:ffff 5");
        assert_eq!(run("scan --keys-only"), "a\nb1\nb2\nb3\nc\nhex:ffff\n");
        assert_eq!(run("scan --keys-only --reverse"), "hex:ffff\nc\nb3\nb2\nb1\na\n");
        let first = run("scan --prefix b --reverse --limit 2");
        assert!(first.starts_with("b3\t3\nb2\t2\nnote:") && first.contains("the arguments - b2"), "{first}");
        assert_eq!(run("scan - b2 --prefix b --reverse"), "b1\t1\n");
        let page = run("scan b1 c --reverse --keys-only --limit 1 --json");
        assert_eq!(page, "{\"next\":\"b3\",\"pairs\":[{\"key\":\"b3\"}]}\n");
        run("txn delete a -- delete c");
        run("delete b1");
        assert_eq!([run("delete --prefix b"), run("count")], ["2 keys deleted\n", "1\n"]);
    }
    does(node, "put r 1 --raw");
    assert_eq!(does(node, "scan --raw --keys-only"), "r\n");
    assert_eq!(ask(node, "scan --raw --reverse", "").0, 2);
}

#[test]
fn a_text_export_loads_as_the_same_entries() {
    let (served, dir) = (Served::start(1), TempDir::new().unwrap());
    let (node, dir) = (&served.node, dir.path().display());
    does(node, "bucket create shop/users");
    served.ask("PUT", &format!("{USERS}/kv/007?ttl=3600"), &["Content-Type: text/plain"], "=1+1");
    does(node, "txn put hex:00ff hex:efbbbf220d0a2c -- put empty hex: --bucket shop/users");
    let binary = |bucket: &str, name: &str| {
        does(node, &format!("export {dir}/{name}.nokv --bucket shop/{bucket}"));
        std::fs::read(format!("{dir}/{name}.nokv")).unwrap()
    };
    let original = binary("users", "original");
    for (format, media_type) in [("csv", "text/csv"), ("jsonl", "application/jsonl")] {
        let file = format!("{dir}/users.{format}");
        let (code, said) = ask(node, &format!("export {file} --bucket shop/users"), "");
        assert!(code == 2 && said.contains("--format"), "{said}");
        assert_eq!(does(node, &format!("export {file} --format {format} --bucket shop/users")), "3 pairs exported\n");

        does(node, &format!("bucket create shop/{format}"));
        assert_eq!(does(node, &format!("load {file} --bucket shop/{format}")), "3 pairs loaded\n");
        assert_eq!(binary(format, format), original, "{format}");
        let (path, header) = (format!("/accounts/shop/buckets/{format}/load"), format!("Content-Type: {media_type}"));
        assert_eq!(served.ask("POST", &path, &[&header], std::fs::read(&file).unwrap()).json(), json!({"pairs": 3}));
        assert_eq!(binary(format, &format!("http-{format}")), original, "{format}");
        assert!(ask(node, &format!("load {file}"), "").1.contains("a time to live is not supported for plain keys"));

        let empty = does(node, &format!("export --format {format} --prefix none"));
        assert_eq!(ask(node, "load -", empty), (0, "0 pairs loaded\n".to_owned()));
    }
    let (code, said) = ask(node, "load - --key id", "id,name\n1,Ann\nid,name\n");
    assert!(code == 0 && said.contains("note: line 3: the row repeats the header"), "{said}");
}
