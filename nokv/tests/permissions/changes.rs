//! A change feed needs `read` for its range, and ends when that is revoked.
//! Named feeds are private to their users, and the log backup needs `admin`.

use nokv_client::{ChangeEvent, Changes, ErrorCode, ScanRange};

use super::Cluster;

/// Waits for a change, or for the error that ends the feed.
async fn next_key(changes: &mut Changes) -> Result<bytes::Bytes, ErrorCode> {
    loop {
        match changes.next().await {
            Ok(ChangeEvent::Change(change)) => return Ok(change.key),
            Err(error) if !error.is_retryable() => return Err(error.code()),
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_feed_needs_the_permission_to_read_for_as_long_as_it_runs() {
    let cluster = Cluster::start();
    cluster.add_users();
    let [ann, bob] = ["ann", "bob"].map(|user| cluster.client(user));
    let from = ann.timestamp().await.unwrap();
    let mut early = bob.changes(ScanRange::prefix("b"), from);
    ann.put("b1", "open").await.unwrap();
    assert_eq!(next_key(&mut early).await.unwrap(), "b1");
    cluster.enable();
    ann.put("b2", "secret").await.unwrap();
    assert_eq!(next_key(&mut early).await, Err(ErrorCode::PermissionDenied));
    assert_eq!(next_key(&mut bob.changes(ScanRange::all(), from)).await, Err(ErrorCode::PermissionDenied));

    let mut own = bob.named_feed("mirror").await.unwrap();
    own.acknowledge(from).await.unwrap();
    assert_eq!(bob.named_feed("mirror").await.unwrap().position(), Some(from));
    assert_eq!(ann.named_feed("mirror").await.unwrap().position(), None);
    for command in ["backup log start", "backup log status", "backup log stop"] {
        assert!(cluster.refuses("bob", command).contains("admin"), "{command}");
    }

    let mut changes = bob.changes(ScanRange::prefix("a"), from);
    ann.put("a1", "shared").await.unwrap();
    assert_eq!(next_key(&mut changes).await.unwrap(), "a1");
    cluster.does("ann", "role revoke app readwrite --prefix a");
    cluster.follow();
    ann.put("a2", "secret").await.unwrap();
    assert_eq!(next_key(&mut changes).await, Err(ErrorCode::PermissionDenied));
}

#[tokio::test]
async fn a_denied_named_feed_stores_no_position() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.enable();
    let bob = cluster.client("bob");
    assert!(cluster.refuses("bob", "changes --name mirror --prefix b --no-follow").contains("denied"));
    assert_eq!(bob.named_feed("mirror").await.unwrap().position(), None);
    cluster.does("bob", "changes --name mirror --prefix a --no-follow");
    assert!(bob.named_feed("mirror").await.unwrap().position().is_some());
}
