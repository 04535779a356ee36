//! Requests whose body arrives slowly, while their bucket is deleted or gets an index.
//! Each write uses the bucket as it is then, and a load makes progress while it waits for input.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde_json::json;

use super::indexes::{USERS, keys, put, with_indexes};
use super::served::Served;
use crate::harness::{PATIENCE, until};

/// A request whose body is being sent in chunks.
struct Sending(TcpStream);

impl Sending {
    /// Returns once the gateway has looked up the bucket and asks for the body.
    fn begin(served: &Served, method: &str, path: &str) -> Self {
        let mut stream = TcpStream::connect(&served.gateways[0].address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json\r\n\
                       Transfer-Encoding: chunked\r\nExpect: 100-continue";
        stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
        let mut answer = [0; 25];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 100 Continue\r\n\r\n");
        Self(stream)
    }

    fn send(&mut self, chunk: &str) {
        self.0.write_all(format!("{:x}\r\n{chunk}\r\n", chunk.len()).as_bytes()).unwrap();
    }

    /// Sends the last chunk, and returns the response.
    fn end(mut self, chunk: &str) -> String {
        self.send(chunk);
        self.send("");
        let mut answer = String::new();
        self.0.read_to_string(&mut answer).unwrap();
        answer
    }
}

fn lines(numbers: Range<usize>) -> String {
    numbers.map(|n| format!("{}\n", json!({"key": n.to_string(), "value": json!({"n": n}).to_string()}))).collect()
}

fn wait_for(served: &Served, path: &str, status: u16) {
    until(path, || match served.ask("GET", path, &[], "").status {
        seen if seen == status => Ok(()),
        seen => Err(json!(seen)),
    });
}

/// A batch that made no progress would time out while the sender pauses.
#[test]
fn a_load_writes_its_batches_while_it_waits_for_input() {
    let served = Served::start(1);
    let mut load = Sending::begin(&served, "POST", "/load");
    load.send(&lines(0..1_500));
    wait_for(&served, "/kv/999", 200);
    let answer = load.end(&lines(1_500..1_600));
    assert!(answer.ends_with(r#"{"pairs":1600}"#), "{answer}");
}

#[test]
fn a_request_does_not_use_a_bucket_that_was_deleted_meanwhile() {
    let served = Served::start(1);
    served.ask("PUT", USERS, &[], "");
    let requests = [
        ("POST", "load", lines(0..1)),
        ("POST", "get", json!({"keys": ["a"]}).to_string()),
        ("PUT", "kv/a", "1".to_owned()),
        ("POST", "txn", json!({"then": [{"put": {"key": "a", "value": "1"}}]}).to_string()),
    ];
    let begun =
        requests.map(|(method, path, body)| (Sending::begin(&served, method, &format!("{USERS}/{path}")), body));
    assert_eq!(served.ask("DELETE", USERS, &[], "").status, 204);
    assert_eq!(served.ask("PUT", USERS, &[], "").status, 201);
    for (request, body) in begun {
        let answer = request.end(&body);
        assert!(answer.starts_with("HTTP/1.1 404") && answer.contains("no_such_bucket"), "{answer}");
    }
}

#[test]
fn a_new_index_has_the_rest_of_a_load_and_expired_keys_that_are_put_again() {
    let served = Served::for_new_indexes(1);
    served.ask("PUT", USERS, &[], "");
    let expired = json!({"n": -1});
    assert_eq!(served.ask("PUT", &format!("{USERS}/kv/expired?ttl=1"), &[], expired.to_string()).status, 204);
    wait_for(&served, &format!("{USERS}/kv/expired"), 404);
    let mut load = Sending::begin(&served, "POST", &format!("{USERS}/load"));
    assert_eq!(with_indexes(&served, &json!([{"name": "n", "path": "/n"}])), 204);
    let began = Instant::now();
    while served.ask("GET", &format!("{USERS}/kv?index=n"), &[], "").status != 200 {
        assert!(began.elapsed() < Duration::from_secs(300), "the index is never ready");
        load.send("\n");
        std::thread::sleep(Duration::from_millis(250));
    }
    let answer = load.end(&lines(0..2));
    assert!(answer.ends_with(r#"{"pairs":2}"#), "{answer}");
    assert_eq!(put(&served, 0, "expired", &expired), 204);
    assert_eq!(keys(&served, "index=n"), ["expired", "0", "1"]);
}
