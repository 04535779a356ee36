//! The slow-request log under access control: it needs `monitor`, names the user, and obeys `--redact-keys`.
//! A value of a mebibyte takes more than a millisecond to write.

use serde_json::Value;

use super::Cluster;

#[test]
fn a_monitor_sees_who_was_slow_but_no_redacted_key() {
    let mut cluster = Cluster::start();
    let [value, log] = ["value", "node.log"].map(|name| cluster.data.path().join(name).to_str().unwrap().to_owned());
    cluster.restart(&["--slow-request-ms", "1", "--redact-keys", "on", "--log-file", &log]);
    cluster.add_users();
    cluster.enable();
    std::fs::write(&value, vec![b'v'; 1 << 20]).unwrap();
    let request = (0..100).find_map(|_| {
        cluster.does("bob", &format!("put a-private-key --value-file {value}"));
        let slow: Value = serde_json::from_str(&cluster.does("ann", "slow --json --limit 1000")).unwrap();
        slow["requests"].as_array().unwrap().iter().find(|it| it["user"] == "bob").cloned()
    });
    assert_eq!(request.expect("a slow request of bob")["key"], "?");
    assert!(cluster.refuses("bob", "slow").contains("monitor"));
    cluster.node.take().unwrap().stop();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("user: bob") && !log.contains("private"), "{log}");
}
