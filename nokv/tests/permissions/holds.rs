//! Users without the right `operate` hold old versions, within limits and under names of their own.
//! The gateway's long reads depend on that.

use std::time::Duration;

use nokv_client::Timestamp;
use nokv_proto::gateway::transactions_client::TransactionsClient;
use nokv_proto::gateway::{BeginRequest, CloseRequest};

use super::Cluster;

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn a_user_holds_versions_within_limits_and_releases_no_hold_of_others() {
    let mut cluster = Cluster::start();
    cluster.certificates.cert(&["create-client", "eve"]);
    cluster.restart(&["--gc-life", "0"]);
    cluster.add_users();
    cluster.enable();
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|user| cluster.client(user));
    let now = async || ann.timestamp().await.unwrap();
    let collect = async || ann.collect_garbage(now().await).await.unwrap().safe_point;

    let mut transactions = TransactionsClient::new(cluster.channel("bob").await);
    let at = transactions.begin(BeginRequest { hold_seconds: 600 }).await.unwrap().into_inner().at;
    let backup = now().await;
    ann.hold_versions("backup", backup, 24 * HOUR).await.unwrap();
    assert_eq!(collect().await.0, at);
    transactions.close(CloseRequest { at }).await.unwrap();
    bob.hold_versions("backup", now().await, HOUR).await.unwrap();
    bob.hold_versions("backup", backup, Duration::ZERO).await.unwrap();
    assert_eq!(collect().await, backup);

    let two_days_ago = Timestamp::compose(backup.physical_ms() - 48 * 3_600_000, 0);
    for (client, name, at, ttl, reason) in [
        (&bob, "long", backup, 2 * HOUR, "at most 3600 seconds"),
        (&bob, "old", two_days_ago, HOUR, "24 hours beyond --gc-life"),
        (&bob, "", backup, HOUR, "a name must have 1 to 128 bytes"),
        (&eve, "stranger", backup, HOUR, "lacks the operate right"),
    ] {
        let refused = client.hold_versions(name, at, ttl).await.unwrap_err().to_string();
        assert!(refused.contains(reason), "{name}: {refused}");
    }
    for number in 0..100 {
        bob.hold_versions(&number.to_string(), backup, HOUR).await.unwrap();
    }
    let refused = bob.hold_versions("one more", backup, HOUR).await.unwrap_err().to_string();
    assert!(refused.contains("limited to 100 per user"), "{refused}");
    bob.hold_versions("99", backup, HOUR).await.expect("a hold is renewed at the limit");
}
