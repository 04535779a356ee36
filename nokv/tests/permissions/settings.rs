//! Settings and events are read with the right `monitor`, and changed with `admin`.
//! A change is recorded under its user's name, and only nodes append events.

use nokv_proto::nokvpb::RecordEventRequest;
use nokv_proto::nokvpb::event_log_client::EventLogClient;
use serde_json::Value;

use super::Cluster;

#[tokio::test]
async fn only_an_administrator_changes_settings_and_is_named_in_the_event() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.enable();
    let reads = ["cluster settings", "cluster events", "store settings 1"];
    let changes = ["cluster set gc-life 1h", "store set 1 log-level warning"];
    for command in reads {
        assert!(cluster.refuses("bob", command).contains("monitor"), "{command}");
    }
    cluster.does("ann", "role grant app operate");
    cluster.follow();
    for command in changes {
        assert!(cluster.refuses("bob", command).contains("admin"), "{command}");
        cluster.does("ann", command);
    }
    let forged = EventLogClient::new(cluster.channel("ann").await).record_event(RecordEventRequest::default()).await;
    assert_eq!(forged.unwrap_err().code(), tonic::Code::PermissionDenied);
    for command in reads {
        assert!(cluster.does("bob", command).contains(" ann "), "{command}");
    }
    let events: Vec<Value> =
        serde_json::from_str(&cluster.does("bob", "cluster events --kind setting --json")).unwrap();
    assert_eq!(events.iter().map(|event| &event["user"]).collect::<Vec<_>>(), ["ann", "ann"]);
}
