//! Settings are changed in a running cluster, survive its leader, and show in the event log beside what they caused.
//! A store's own settings take effect at once, and end with its process.

use serde_json::Value;

use super::cluster::Cluster;
use crate::harness::until;

impl Cluster {
    /// The output of a command of two words and arguments that succeeds.
    fn says(&self, command: &str) -> String {
        let words: Vec<&str> = command.split(' ').collect();
        until(command, || match self.run(2, &words) {
            (0, out, _) => Ok(out),
            (_, _, said) => Err(said),
        })
    }

    fn rows(&self, command: &str) -> Vec<Value> {
        serde_json::from_str(&self.says(&format!("{command} --json"))).unwrap()
    }

    fn setting(&self, command: &str, name: &str) -> Value {
        self.rows(command).into_iter().find(|it| it["name"] == name).unwrap()
    }

    /// Waits until an event that passes `filter` contains `text`.
    fn until_event(&self, filter: &str, text: &str) {
        until(text, || {
            let events = self.says(&format!("cluster events {filter}"));
            if events.contains(text) { Ok(()) } else { Err(self.says("cluster events")) }
        });
    }
}

#[test]
fn a_change_is_obeyed_recorded_and_survives_the_leader() {
    let mut cluster = Cluster::new();
    cluster.add(&["--replicas", "1"]);
    cluster.add(&[]);
    cluster.add(&[]);
    let leader = cluster.until_healthy()["placement"]["leader_store_id"].as_u64().unwrap();
    assert!(cluster.says("cluster set replicas 3").starts_with("replicas "));
    assert_eq!(cluster.says("cluster set replicas 3"), "replicas is already 3\n");
    let (code, _, said) = cluster.run(2, &["cluster", "set", "gc-life", "-1"]);
    assert!(code == 2 && said.contains("expected a duration from 0 to 365d"), "{code}: {said}");
    cluster.until_event("--kind operator", "reason: it has 2 of 3 replicas");
    cluster.until_healthy();
    cluster.until_event("--kind placement", "placement's members changed to stores 1, 2, 3");

    cluster.kill(leader as usize);
    cluster.until_written();
    cluster.until_event(&format!("--kind store --store {leader}"), "is disconnected");
    let replicas = cluster.setting("cluster settings", "replicas");
    assert!(replicas["value"] == "3" && replicas["changed_by"] == "127.0.0.1", "{replicas}");
    cluster.start(leader as usize);
    cluster.until_event(&format!("--kind store --store {leader} --limit 1"), "is up");

    let events = cluster.rows("cluster events --since 1h");
    assert!(events.iter().map(|it| it["sequence"].as_u64().unwrap()).eq(1..=events.len() as u64), "{events:?}");
    let changes = cluster.rows("cluster events --kind setting");
    assert!(changes.len() == 1 && changes[0]["message"] == "replicas changed from 1 to 3", "{changes:?}");
    assert_eq!(cluster.rows("cluster events --since 2200-01-01"), [Value::Null; 0]);
}

#[test]
fn a_stores_settings_last_until_it_restarts() {
    let mut cluster = Cluster::new();
    let location = format!("file://{}", cluster.path("backups").display());
    cluster.add(&["--block-cache-mib", "32", "--backup-location", &location]);
    cluster.until_written();
    for (name, first, value) in
        [("log-level", "info", "debug"), ("block-cache-mib", "32", "8"), ("backup-mib-per-second", "32", "0")]
    {
        let (code, _, said) = cluster.run(2, &["store", "set", "1", name, "much"]);
        assert!(code == 2 && said.contains("invalid value \"much\""), "{code}: {said}");
        cluster.says(&format!("store set 1 {name} {value}"));
        assert_eq!(cluster.setting("store settings 1", name)["value"], value);
        cluster.until_event("--kind setting", &format!("{name} of store 1 changed from {first} to {value}"));
    }
    assert!(
        cluster.says("store set 1 log-level default").starts_with("log-level changed from debug to info on store 1")
    );
    assert!(cluster.run(2, &["store", "set", "2", "log-level", "info"]).2.contains("store 2 not found"));
    cluster.says("backup create");
    cluster.until_event("--kind backup", &format!("to {location} completed"));
    cluster.terminate(1);
    cluster.start(1);
    assert!(cluster.rows("store settings 1").iter().all(|it| it["value"] == it["default"]));
    assert_eq!(cluster.setting("store settings 1", "block-cache-mib")["value"], "32");
}
