//! Keys of spaces and buckets in hot keys, slow requests and regions, on the command line and in the dashboard.
//! They show the user's part, and the name as text.

use tempfile::TempDir;

use crate::harness::{Node, get, request, until};

#[test]
fn keys_are_shown_with_the_name_of_their_space() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--slow-request-ms", "1", "--http", "127.0.0.1:0"]);
    let (http, json) = (node.serves("http"), ["Content-Type: application/json"]);
    let put = |rest, body: &str| request(&http, "PUT", &format!("/accounts/shop/buckets/carts{rest}"), &json, body);
    assert_eq!(put("", r#"{"shard_by":"hash","shards":1}"#).status, 201);
    node.does(&["space", "create", "<b>\u{1b}[2J", "--shard-by", "hash", "--shards", "1"]);
    for (source, expected) in [
        ("slow", "größe (bucket shop/carts, shard 0)"),
        ("stats", "größe (bucket shop/carts, shard 0)"),
        ("regions", r#"(start of space "<b>\u{1b}[2J")"#),
        ("/ui/api/slow", r"größe\n(bucket shop/carts, shard 0)"),
        ("/ui/api/store", r"größe\n(bucket shop/carts, shard 0)"),
        ("/ui/api/regions", "(end of bucket shop/carts)"),
    ] {
        until(source, || {
            for bytes in [1; 20].into_iter().chain([500_000]) {
                put("/kv/gr%C3%B6%C3%9Fe", &"1".repeat(bytes));
            }
            let shown = if source.starts_with('/') { get(&node.status, source).1 } else { node.run(&[source]).1 };
            shown.contains(expected).then_some(()).ok_or(shown)
        });
    }
}
