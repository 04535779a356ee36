//! Backups need the right `admin`, are audited, and hold the users unless they are left out.
//! Only nodes may export a range or the log.

use std::sync::Arc;

use nokv_backup::{DirectoryTarget, Storage};
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::log_export_client::LogExportClient;
use nokv_proto::nokvpb::{ExportLogRequest, ExportRangeRequest};
use serde_json::Value;

use super::Cluster;
use crate::harness::until;

#[tokio::test]
async fn only_an_administrator_makes_backups() {
    let (mut cluster, folder) = (Cluster::start(), tempfile::tempdir().unwrap());
    let (log, location) = (folder.path().join("audit.log"), format!("file://{}", folder.path().display()));
    cluster.restart(&["--audit-log", log.to_str().unwrap(), "--backup-location", &location]);
    cluster.add_users();
    cluster.does("ann", "role grant app operate");
    cluster.does("ann", "keyspace create shop");
    cluster.enable();
    cluster.does("ann", "cluster upgrade finish");
    let enable = format!("enable {location} --keep 1d");
    let commands = ["create", "list", "verify", "delete 1", "schedule set --every 1h --keep 1d", "schedule remove"];
    for command in commands.into_iter().chain([enable.as_str(), "status", "disable"]) {
        let said = cluster.refuses("bob", &format!("backup {command}"));
        assert!(said.contains("admin"), "{said}");
    }
    let export = BackupClient::new(cluster.channel("ann").await).export_range(ExportRangeRequest::default()).await;
    assert_eq!(export.unwrap_err().code(), tonic::Code::PermissionDenied);
    let requests = futures_util::stream::iter([ExportLogRequest::default()]);
    let export = LogExportClient::new(cluster.channel("ann").await).export_log(requests).await;
    assert_eq!(export.unwrap_err().code(), tonic::Code::PermissionDenied);

    let storage = Storage::new(Arc::new(DirectoryTarget::new(folder.path())), None);
    for (flag, users) in [("", Some(2)), (" --without-users", None)] {
        let created: Value =
            serde_json::from_str(&cluster.does("ann", &format!("backup create --json{flag}"))).unwrap();
        let metadata = storage.manifest(created["id"].as_u64().unwrap()).await.unwrap().cluster;
        assert_eq!((metadata.access_enabled, metadata.access.map(|table| table.users.len())), (true, users));
        assert!(metadata.encodes_raw_v2 && metadata.keyspaces.iter().any(|keyspace| keyspace.name == "shop"));
    }
    let is_logged = |line: &str| ["CreateBackup", "\"ann\"", "allowed"].iter().all(|word| line.contains(word));
    until("the backup is in the audit log", || std::fs::read_to_string(&log).unwrap().lines().any(is_logged));
}
