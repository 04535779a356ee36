//! Requests that are sent again, through whichever gateway: executed once, answered alike.
//! What is answered is a record in the cluster, so no gateway needs to know another.

use serde_json::{Value, json};

use super::served::Served;

const JSON: &str = "Content-Type: application/json";

#[test]
fn a_repeated_request_is_executed_once_and_answered_alike() {
    let served = Served::start(2);
    let ask = |gateway: usize, method: &str, path: &str, key: &str, body: &str| {
        let key = format!("Idempotency-Key: {key}");
        served.gateways[gateway].ask(method, path, &[&key, JSON], body)
    };
    let first = ask(0, "PUT", "/kv/a", "one", "1");
    assert_eq!(first.status, 204);
    served.ask("PUT", "/kv/a", &[], "2");
    let again = ask(1, "PUT", "/kv/a", "one", "1");
    assert_eq!((again.status, again.header("etag")), (204, first.header("etag")));
    assert_eq!(served.ask("GET", "/kv/a", &[], "").body, b"2", "it was not written again");
    let other = ask(1, "PUT", "/kv/a", "one", "3");
    assert_eq!((other.status, other.json()["type"].as_str()), (422, Some("idempotency_key_reused")));

    let then = json!([{"get": {"key": "a"}}, {"put": {"key": "a", "value": "4"}}]);
    let txn = json!({"if": [{"key": "a", "value": "2"}], "then": then});
    let first = ask(0, "POST", "/txn", "two", &txn.to_string()).json();
    assert_eq!(first["succeeded"], true);
    assert_eq!(ask(1, "POST", "/txn", "two", &txn.to_string()).json(), first);
    // Plain keys do not show the records.
    let listed = served.ask("GET", "/kv", &[], "").json();
    assert_eq!(listed["items"], json!([{"key": "a", "value": "4"}]));

    assert_eq!(ask(0, "DELETE", "/kv/a", "three", "").status, 204);
    served.ask("PUT", "/kv/a", &[], "5");
    assert_eq!((ask(1, "DELETE", "/kv/a", "three", "").status, served.ask("GET", "/kv/a", &[], "").status), (204, 200));
}

/// Everybody adds one under the same key at once: one of them does it, all get its answer.
#[test]
fn of_many_at_once_one_is_executed() {
    let served = Served::start(2);
    served.ask("PUT", "/kv/count", &[], "0");
    let txn =
        json!({"if": [{"key": "count", "value": "0"}], "then": [{"put": {"key": "count", "value": "1"}}]}).to_string();
    let answers: Vec<Value> = std::thread::scope(|scope| {
        let asked: Vec<_> = (0..8)
            .map(|number| {
                let (gateway, txn) = (&served.gateways[number % 2], &txn);
                scope.spawn(move || gateway.ask("POST", "/txn", &[JSON, "Idempotency-Key: once"], txn).json())
            })
            .collect();
        asked.into_iter().map(|asked| asked.join().unwrap()).collect()
    });
    assert_eq!(answers[0]["succeeded"], true, "{answers:?}");
    assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
}
