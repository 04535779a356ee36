//! An account is deleted while one of its buckets is being restored.
//! Until the restore is complete the bucket has no name, so the account looks empty.

use std::sync::Arc;

use nokv_backup::{DirectoryTarget, Storage};
use nokv_client::ScanRange;
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::harness::Certificates;

#[tokio::test]
async fn a_bucket_is_not_restored_into_an_account_that_was_deleted_meanwhile() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let cluster = Cluster::start(&certificates, backups.path(), 1);
    cluster.does("user create ann --role root");
    let admin = cluster.does("token create ann").trim_end().to_owned();
    cluster.await_permissions();
    cluster.does("auth enable");
    cluster.await_permissions();
    for path in ["other", "shop", "shop/buckets/users", "shop/buckets/users/kv/entry"] {
        let response = cluster.http(&admin, &format!("PUT /accounts/{path}"), "").await;
        assert!(response.starts_with('2'), "{path}: {response}");
    }
    // The names and the entry go into different files, and the restore stops at the second.
    let (key, _) = cluster.client().scan(ScanRange::all(), usize::MAX).await.unwrap().pop().unwrap();
    let key: Vec<_> = key.iter().map(|byte| format!("{byte:02x}")).collect();
    cluster.does(&format!("region split 1 hex:{}", key.concat()));
    let id = cluster.json("backup create")["id"].as_u64().unwrap();
    let manifest = Storage::new(Arc::new(DirectoryTarget::new(backups.path())), None).manifest(id).await.unwrap();
    let [file, aside] = [&manifest.files().last().unwrap().name, "aside"].map(|name| backups.path().join(name));
    std::fs::rename(&file, &aside).unwrap();
    std::fs::write(&file, "").unwrap();
    cluster.stops("restore --bucket shop/users --as other/copy", "is damaged");
    std::fs::rename(&aside, &file).unwrap();
    // The range that is being restored refuses reads, but has a leader.
    cluster.does("regions");

    let response = cluster.http(&admin, "DELETE /accounts/other", "").await;
    assert!(response.contains(r#""written":"unknown""#), "{response}");
    cluster.stops("restore --resume", "account was deleted");
    cluster.does("restore --abort");
}
