//! Indexes of buckets: keys are found by what their values say, through any gateway.
//! A new index is filled while others write.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nokv_client::blocking::Client;
use nokv_client::{Options, ScanRange};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::served::Served;
use crate::harness::until;

pub const USERS: &str = "/accounts/shop/buckets/users";

/// The keys that an index gives, in its order, whatever the page's size.
pub fn keys(served: &Served, query: &str) -> Vec<String> {
    let (mut keys, mut rest) = (Vec::new(), String::new());
    loop {
        let page = served.ask("GET", &format!("{USERS}/kv?{query}&limit=3{rest}"), &[], "");
        assert_eq!(page.status, 200, "{query}: {page:?}");
        let page = page.json();
        keys.extend(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return keys };
        rest = format!("&after={next}&at={}", page["at"].as_str().unwrap());
    }
}

pub fn put(served: &Served, gateway: usize, key: &str, value: &Value) -> u16 {
    served.gateways[gateway].ask("PUT", &format!("{USERS}/kv/{key}"), &[], value.to_string()).status
}

pub fn with_indexes(served: &Served, indexes: &Value) -> u16 {
    served.ask("PUT", USERS, &["Content-Type: application/json"], json!({"indexes": indexes}).to_string()).status
}

#[test]
fn keys_are_found_by_what_their_values_say() {
    let served = Served::start(2);
    let mail = json!({"name": "email", "path": "/email", "unique": true});
    let age = json!({"name": "age", "path": "/age"});
    assert_eq!(with_indexes(&served, &json!([mail, age])), 201);
    for (number, name) in ["ann", "bob", "carl", "dora", "emil"].into_iter().enumerate() {
        let value = json!({"email": format!("{name}@example.com"), "age": 30 + number / 2 * 10});
        assert_eq!(put(&served, number % 2, name, &value), 204);
    }
    assert_eq!(keys(&served, "index=email&equals=bob@example.com"), ["bob"]);
    assert_eq!(keys(&served, "index=age&equals=30"), ["ann", "bob"]);
    assert_eq!(keys(&served, "index=age&from=40"), ["carl", "dora", "emil"]);
    assert_eq!(keys(&served, "index=age&to=50&reverse=true"), ["dora", "carl", "bob", "ann"]);
    assert_eq!(keys(&served, "index=age"), ["ann", "bob", "carl", "dora", "emil"]);

    // However an editor has saved it, a value says the same.
    let marked = format!("\u{feff}{}\r\n", json!({"email": "ann@example.com"}));
    let put_text = |key: &str, text: &[u8]| served.ask("PUT", &format!("{USERS}/kv/{key}"), &[], text).status;
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!((put_text("marked", marked.as_bytes()), put_text("wide", &wide)), (409, 409));
    // Who looks for an empty text does not mean everybody.
    assert_eq!(keys(&served, "index=email&equals="), [""; 0]);
    assert_eq!(put(&served, 0, "none", &json!({"email": ""})), 204);
    assert_eq!(keys(&served, "index=email&equals="), ["none"]);
    served.ask("DELETE", &format!("{USERS}/kv/none"), &[], "");

    // A value that may be there once is given up with the key, and not before.
    let bobs = json!({"email": "bob@example.com", "age": 7});
    assert_eq!((put(&served, 0, "new", &bobs), put(&served, 1, "bob", &bobs)), (409, 204));
    let exchange = json!({"then": [{"delete": {"key": "bob"}}, {"put": {"key": "new", "value": bobs.to_string()}}]});
    assert_eq!(served.json(&format!("{USERS}/txn"), &exchange).status, 200);
    assert_eq!((keys(&served, "index=email&equals=bob@example.com"), keys(&served, "index=age&equals=7")).0, ["new"]);
    let twice = json!({"email": "x"}).to_string();
    let twice = json!({"then": [{"put": {"key": "y", "value": twice}}, {"put": {"key": "z", "value": twice}}]});
    let refused = served.json(&format!("{USERS}/txn"), &twice);
    assert_eq!(refused.status, 409);
    assert!(refused.json().to_string().contains(r#"the same value as \"z\""#), "{}", refused.json());
    assert_eq!(served.ask("DELETE", &format!("{USERS}/kv/new"), &[], "").status, 204);
    assert_eq!((put(&served, 0, "bob", &bobs), put(&served, 0, "plain", &json!("no object"))), (204, 204));

    // What has expired is not there, and holds no value.
    let short = json!({"email": "short@example.com", "age": 1});
    assert_eq!(served.ask("PUT", &format!("{USERS}/kv/short?ttl=1"), &[], short.to_string()).status, 204);
    until("the expired key frees its value", || put(&served, 0, "other", &short) != 409);
    assert_eq!(keys(&served, "index=age&equals=1"), ["other"]);

    for (query, status) in [
        ("index=name&equals=a", 400),
        ("equals=a", 400),
        ("index=age&equals=1&from=2", 400),
        ("index=age&prefix=a", 400),
        ("index=age&after=nobody", 400),
    ] {
        assert_eq!(served.ask("GET", &format!("{USERS}/kv?{query}"), &[], "").status, status, "{query}");
    }
    assert_eq!(served.ask("GET", "/kv?index=age", &[], "").status, 400);
    let long = json!({"email": "x".repeat(2_000)});
    assert_eq!(put(&served, 0, "long", &long), 400);
}

/// Writers on two gateways go on while an index is made. In the end it has what a walk over all values gives.
#[test]
fn an_index_that_comes_later_misses_nothing_that_was_written_meanwhile() {
    let served = Served::for_new_indexes(2);
    served.ask("PUT", USERS, &[], "");
    let value = |random: &mut StdRng| json!({"group": random.random_range(0..5), "x": random.random::<u8>()});
    let mut random = StdRng::seed_from_u64(7);
    for number in 0..200 {
        put(&served, 0, &format!("{number:03}"), &value(&mut random));
    }
    let index = json!([{"name": "group", "path": "/group"}]);
    assert_eq!(with_indexes(&served, &index), 204);
    let state = || served.ask("GET", USERS, &[], "").json()["indexes"][0]["state"].as_str().unwrap_or("").to_owned();
    let began = Instant::now();
    std::thread::scope(|scope| {
        for gateway in 0..2 {
            let (served, state) = (&served, &state);
            scope.spawn(move || {
                let mut random = StdRng::seed_from_u64(gateway as u64);
                while state() != "ready" {
                    assert!(began.elapsed() < Duration::from_secs(300), "it is never ready");
                    let key = format!("{:03}", random.random_range(0..220));
                    if random.random_range(0..4) == 0 {
                        served.gateways[gateway].ask("DELETE", &format!("{USERS}/kv/{key}"), &[], "");
                    } else {
                        assert_eq!(put(served, gateway, &key, &value(&mut random)), 204);
                    }
                }
            });
        }
    });
    let all = served.ask("GET", &format!("{USERS}/kv?limit=10000"), &[], "").json();
    for group in 0..5 {
        let of_group =
            |item: &&Value| serde_json::from_str::<Value>(item["value"].as_str().unwrap()).unwrap()["group"] == group;
        let expected: BTreeSet<_> = all["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(of_group)
            .collect::<Vec<_>>()
            .into_iter()
            .map(|item| item["key"].as_str().unwrap().to_owned())
            .collect();
        let found = keys(&served, &format!("index=group&equals={group}"));
        assert_eq!(found.iter().cloned().collect::<BTreeSet<_>>(), expected);
        assert_eq!(found.len(), expected.len(), "none comes twice");
    }
    assert_eq!(with_indexes(&served, &json!([])), 204);
    let gone = served.ask("GET", &format!("{USERS}/kv?index=group"), &[], "");
    assert_eq!(gone.status, 400, "{gone:?}");
}

#[test]
fn no_gateway_answers_from_a_dropped_index() {
    let served = Served::start(2);
    with_indexes(&served, &json!([{"name": "email", "path": "/email", "unique": true}]));
    let query = || served.gateways[1].ask("GET", &format!("{USERS}/kv?index=email&equals=a"), &[], "");
    assert_eq!(put(&served, 0, "ann", &json!({"email": "a"})), 204);
    assert_eq!(query().json()["items"][0]["key"], "ann");

    assert_eq!(with_indexes(&served, &json!([])), 204);
    assert_eq!(put(&served, 0, "twin", &json!({"email": "a"})), 204);
    let found = query();
    assert_eq!(found.status, 400, "{found:?}");
}

#[test]
fn a_document_that_an_index_cannot_read_is_refused() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "email", "path": "/email", "unique": true}]));
    assert_eq!(put(&served, 0, "ann", &json!({"email": "a"})), 204);
    for other in [&br#""\ud83d""#[..], b"NaN", b"\"J\xf6rg\""] {
        let document = [br#"{"email":"a","other":"#, other, b"}"].concat();
        let refused = served.ask("PUT", &format!("{USERS}/kv/bob"), &[], document);
        assert_eq!(refused.status, 400, "{}", other.escape_ascii());
        assert!(refused.json()["detail"].as_str().unwrap().contains("key \"bob\" is not valid JSON"), "{refused:?}");
    }
    assert_eq!(served.ask("PUT", &format!("{USERS}/kv/photo"), &[], b"\xff\xd8\xff\xe0").status, 204);
}

#[test]
fn quoted_bounds_find_strings_of_digits() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "born", "path": "/born"}, {"name": "age", "path": "/age"}]));
    put(&served, 0, "ann", &json!({"born": "2024-03-01", "age": 2}));
    put(&served, 0, "bob", &json!({"born": "2025-03-01", "age": "unknown"}));
    assert_eq!(keys(&served, "index=born&from=%222024%22&to=%222025%22"), ["ann"]);
    assert_eq!(keys(&served, "index=born&from=%222025%22"), ["bob"]);
    assert_eq!(keys(&served, "index=age&from=1"), ["ann"]);
    let invalid = served.ask("PUT", &format!("{USERS}/kv/eve"), &[], r#"{"age":NaN}"#);
    assert_eq!(invalid.status, 204, "only a unique index needs valid JSON");
}

/// Small values come first, so that many entries are read at once when the large ones are reached.
#[test]
fn large_values_are_found_through_an_index() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "n", "path": "/n"}]));
    let all: Vec<String> = (0..46).map(|number| format!("{number:02}")).collect();
    for (number, key) in all.iter().enumerate() {
        let text = "x".repeat(if number < 28 { 1 } else { 1 << 20 });
        let document = format!(r#"{{"n":{number},"text":"{text}"}}"#);
        assert_eq!(served.ask("PUT", &format!("{USERS}/kv/{key}"), &[], document).status, 204);
    }
    for (query, expected) in [("from=28&limit=1", &all[28..29]), ("limit=100", &all[..])] {
        let page = served.ask("GET", &format!("{USERS}/kv?index=n&keys_only=true&{query}"), &[], "").json();
        assert_eq!(page["items"], expected.iter().map(|key| json!({"key": key})).collect::<Value>(), "{page}");
    }
}

#[test]
fn a_build_shows_its_error_resumes_at_its_checkpoint_and_ends_with_its_bucket() {
    let served = Served::for_new_indexes(2);
    served.ask("PUT", USERS, &[], "");
    for number in 0..70 {
        assert_eq!(put(&served, 0, &format!("key{number:02}"), &json!({"group": 1})), 204);
    }
    let client = Client::connect_to_cluster([served.node.address.clone()], Options::default()).unwrap();
    let rows = client.scan(ScanRange::all(), usize::MAX).unwrap();
    let [early, late] = [b"key03", b"key68"].map(|end| rows.iter().find(|(key, _)| key.ends_with(end)).unwrap());
    client.put(&late.0, "damaged").unwrap();
    let index = json!({"name": "group", "path": "/group"});
    assert_eq!(with_indexes(&served, &json!([index])), 204);
    let failed = served.node.until_job("index-build", |job| job["error"].is_string());
    assert!(!failed.to_string().contains("key68"), "{failed}");
    until("it is a problem", || served.node.run(&["cluster", "status"]).1.contains("an entry cannot be read"));

    // A build from the first key would fail here.
    client.put(&early.0, "damaged").unwrap();
    client.put(&late.0, late.1.clone()).unwrap();
    assert_eq!(with_indexes(&served, &json!([index])), 204);
    until("the index is ready", || served.ask("GET", USERS, &[], "").json()["indexes"][0]["state"] == "ready");
    served.node.until_job("index-build", |job| job["state"] == "done" && job["error"].is_null());
    client.put(&early.0, early.1.clone()).unwrap();
    assert_eq!(keys(&served, "index=group&equals=1").len(), 70);

    assert_eq!(with_indexes(&served, &json!([index, {"name": "one", "path": "/group", "unique": true}])), 204);
    served.node.until_job("index-build", |job| job["progress"].as_str().is_some_and(|it| it.starts_with("refused")));

    assert_eq!(with_indexes(&served, &json!([index, {"name": "other", "path": "/other"}])), 204);
    served.node.until_job("index-build", |job| job["state"] == "running");
    served.gateways[0].kill();
    assert_eq!(served.gateways[1].ask("DELETE", USERS, &[], "").status, 204);
    served.node.until_job("index-build", |job| job["state"] != "running");
}

#[test]
fn numbers_beyond_64_bits_are_exact_or_refused() {
    let served = Served::start(1);
    with_indexes(&served, &json!([{"name": "n", "path": "/n/0"}, {"name": "u", "path": "/u", "unique": true}]));
    let put = |key: &str, document: &str| served.ask("PUT", &format!("{USERS}/kv/{key}"), &[], document);
    let edges = [i128::from(i64::MIN), i128::from(u64::MAX), 89_014_103_211_118_510_720, 10_i128.pow(30)];
    let numbers = Vec::from_iter(edges.into_iter().flat_map(|edge| [edge - 1, edge, edge + 1]));
    for number in &numbers {
        assert_eq!(put(&format!("k{number}"), &format!(r#"{{"n": [{number}]}}"#)).status, 204);
    }
    for number in &numbers {
        for query in [format!("equals={number}"), format!("from={number}.0&to={}", number + 1)] {
            assert_eq!(keys(&served, &format!("index=n&{query}")), [format!("k{number}")]);
        }
        assert_eq!(keys(&served, &format!("index=n&equals={}", number + 3)), [""; 0]);
    }
    assert_eq!(keys(&served, "index=n&equals=1e30"), [format!("k{}", edges[3])]);
    let apart = format!("index=n&from={}&to={}", edges[0], edges[2]);
    assert_eq!(keys(&served, &apart), Vec::from_iter(numbers[1..7].iter().map(|number| format!("k{number}"))));
    let unordered = served.ask("GET", &format!("{USERS}/kv?index=n&from=1e29"), &[], "");
    assert!(unordered.status == 400 && unordered.text().contains("as strings"), "{unordered:?}");
    for (key, number) in [("a", 10_i128.pow(35) + 1), ("aa", 10_i128.pow(35) + 1), ("b", 10_i128.pow(35))] {
        assert_eq!(put(key, &format!(r#"{{"n": [{number}]}}"#)).status, 204);
    }
    for page in ["limit=1", "after=a", "after=b&reverse=true"] {
        let across = served.ask("GET", &format!("{USERS}/kv?index=n&from=1e34&{page}"), &[], "");
        assert!(across.status == 400 && across.text().contains("as strings"), "{page}: {across:?}");
    }

    let (one, other) = (r#"{"u":89014103211118510720}"#, r#"{"u":89014103211118510721}"#);
    assert_eq!([put("ann", one).status, put("bob", one).status, put("bob", other).status], [204, 409, 400]);
    served.ask("DELETE", &format!("{USERS}/kv/ann"), &[], "");
    assert_eq!(put("bob", other).status, 204);
}

#[test]
fn a_renamed_index_stays_unique_and_compares_doubles_exactly() {
    let served = Served::start(1);
    let put =
        |key: &str, x: &str| served.ask("PUT", &format!("{USERS}/kv/{key}"), &[], format!(r#"{{"x":{x}}}"#)).status;
    assert_eq!(with_indexes(&served, &json!([{"name": "old", "path": "/x", "unique": true}])), 201);
    assert_eq!(put("ann", "99.08701741838819"), 204);
    assert_eq!(with_indexes(&served, &json!([{"name": "new", "path": "/x", "unique": true}])), 204);
    assert_eq!([put("bob", "99.087017418388186"), put("bob", "99.0870174183882")], [409, 204]);
    assert_eq!(keys(&served, "index=new&equals=99.087017418388186"), ["ann"]);
    assert_eq!(served.ask("GET", &format!("{USERS}/kv?index=old"), &[], "").status, 400);
}
