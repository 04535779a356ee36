//! Model test: no call changes keys without a grant for them. Every call in the service descriptors is sent by users
//! with each single right, with no grant and with a grant for other keys; values, locks and raw keys must not change.
//!
//! A call needs a row in [`ROWS`]. Each call that can write is also sent by root and must change the keys then, which
//! shows that its request would have had an effect.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::Client;
use nokv_proto::gateway::accounts_client::AccountsClient;
use nokv_proto::gateway::{CreateAccountRequest, CreateBucketRequest};
use nokv_proto::kvrpcpb::*;
use nokv_proto::nokvpb::RegionAtRequest;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::Channel;
use tonic::client::Grpc;

use super::Cluster;
use super::filled_request::{Aim, Descriptors, Encoded, OWN_KEY, RAW_VALUE, Shape};

/// What a call does to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Writes,
    /// It leaves them as they are, or is not served.
    Keeps,
    /// The same, and its response does not end.
    Watches,
}

use Effect::{Keeps, Watches, Writes};

/// Services, and their methods separated by blanks.
const ROWS: &[(&str, Effect, &str)] = &[
    ("tikvpb.Tikv", Writes, "KvPrewrite KvPessimisticLock KVPessimisticRollback KvTxnHeartBeat KvCommit KvCleanup"),
    ("tikvpb.Tikv", Writes, "KvBatchRollback KvCheckTxnStatus KvCheckSecondaryLocks KvResolveLock KvDeleteRange"),
    ("tikvpb.Tikv", Writes, "UnsafeDestroyRange RawPut RawBatchPut RawDelete RawBatchDelete RawDeleteRange"),
    ("tikvpb.Tikv", Writes, "RawCompareAndSwap BatchCommands"),
    ("tikvpb.Tikv", Keeps, "KvGet KvBatchGet KvScan KvScanLock KvFlush KvBufferBatchGet BroadcastTxnStatus KvGC"),
    ("tikvpb.Tikv", Keeps, "KvImport KvPrepareFlashbackToVersion KvFlashbackToVersion RegisterLockObserver"),
    ("tikvpb.Tikv", Keeps, "CheckLockObserver RemoveLockObserver PhysicalScanLock RawGet RawBatchGet RawScan"),
    ("tikvpb.Tikv", Keeps, "RawBatchScan RawGetKeyTTL RawChecksum Coprocessor CoprocessorStream RawCoprocessor Raft"),
    ("tikvpb.Tikv", Keeps, "BatchRaft Snapshot CheckLeader SplitRegion ReadIndex MvccGetByKey MvccGetByStartTs"),
    ("tikvpb.Tikv", Keeps, "GetStoreSafeTS GetLockWaitInfo GetLockWaitHistory GetHealthFeedback"),
    ("tinykvpb.TinyKv", Writes, "KvPrewrite KvCommit KvCheckTxnStatus KvBatchRollback KvResolveLock RawPut RawDelete"),
    ("tinykvpb.TinyKv", Keeps, "KvGet KvScan RawGet RawScan Raft Snapshot Coprocessor"),
    ("pb.TinyKv", Writes, "KvPrewrite KvCommit KvBatchRollback KvResolveLock KvCheckTxnStatus"),
    ("pb.TinyKv", Keeps, "KvGet KvBatchGet KvScan"),
    ("nokv.gateway.v1.Kv", Writes, "PutKey DeleteKey Load"),
    ("nokv.gateway.v1.Kv", Keeps, "GetKey ScanKeys Export"),
    ("nokv.gateway.v1.Accounts", Writes, "CreateAccount DeleteAccount CreateBucket DeleteBucket"),
    ("nokv.gateway.v1.Accounts", Keeps, "ListBuckets"),
    ("nokv.gateway.v1.Transactions", Writes, "Commit"),
    ("nokv.gateway.v1.Transactions", Keeps, "Begin Close"),
    ("nokvpb.Consistency", Keeps, "CheckRegion GetDigest"),
    ("nokvpb.Statistics", Keeps, "GetStoreStatistics"),
    ("nokvpb.Diagnostics", Keeps, "Examine Collect Ping"),
    ("nokvpb.Formation", Keeps, "Describe Init"),
    ("nokvpb.SlowLog", Keeps, "ListSlowRequests"),
    ("nokvpb.RaftTransport", Keeps, "Image"),
    ("nokvpb.Admin", Keeps, "Regions RegionAt Split ChangeMembers TransferLeader Merge Meet"),
    ("nokvpb.Placement", Keeps, "View ChangeStore ChangeSnapshot CreateKeyspace ReportLockWaits GetAccess"),
    ("nokvpb.Placement", Keeps, "ChangeAccess WhoAmI"),
    ("nokvpb.Names", Keeps, "GetNames FindSpace"),
    ("nokvpb.Grants", Keeps, "IsIdGranted"),
    ("nokvpb.Upgrade", Keeps, "GetClusterVersion FinishUpgrade"),
    ("nokvpb.StoreUpgrade", Keeps, "UpgradeStore"),
    ("nokvpb.Scheduling", Keeps, "PauseRegion"),
    ("nokvpb.Sharding", Keeps, "SpreadSpace"),
    ("nokvpb.ClusterSettings", Keeps, "GetSettings SetSetting"),
    ("nokvpb.StoreSettings", Keeps, "GetStoreSettings SetStoreSetting"),
    ("nokvpb.EventLog", Keeps, "ListEvents RecordEvent"),
    ("nokvpb.Backup", Keeps, "CreateBackup ListBackups VerifyBackup DeleteBackup GetBackupSchedule"),
    ("nokvpb.Backup", Keeps, "SetBackupSchedule ExportRange"),
    ("nokvpb.BackupPolicy", Keeps, "GetBackupStatus PreviewBackupSchedule"),
    ("nokvpb.LogExport", Keeps, "ExportLog"),
    ("nokvpb.ChangeFeed", Watches, "Subscribe"),
    ("nokvpb.StoreFeed", Watches, "Follow"),
    ("nokvpb.Confirmation", Keeps, "GetConfirmation"),
    ("nokvpb.FeedState", Keeps, "GetFeed StartLogBackup StopLogBackup GetLogBackup"),
    ("nokvpb.Jobs", Keeps, "ListJobs ControlJob ClaimJob UpdateJob"),
    // These nodes have no backup location. With one, an administrator can fill an empty range.
    ("nokvpb.Restore", Keeps, "Run Show Step"),
    // This cluster is no standby. On one, an administrator's steps write.
    ("nokvpb.Replication", Keeps, "GetReplication ChangeReplication AdvanceReplication"),
    ("nokvpb.MetadataCopy", Keeps, "ReadMetadata ApplyMetadata"),
    ("nokvpb.Standby", Keeps, "Step"),
    // No recovery has begun. During one, an administrator can replace the replicas of a store.
    ("nokvpb.Recovery", Keeps, "ListReplicas ExecuteStep GetNewestCommit"),
    ("nokvpb.RecoveryFence", Keeps, "InspectStore InstallFence ExchangeFence ChangeRecovery"),
    ("nokvpb.Dashboard", Keeps, "GetSamples ListRegions GetKeyMap"),
    ("pb.PD", Keeps, "GetRegionByKey AllocID Tso"),
    ("pdpb.PD schedulerpb.Scheduler", Keeps, "GetMembers Tso Bootstrap IsBootstrapped AllocID GetStore PutStore"),
    ("pdpb.PD schedulerpb.Scheduler", Keeps, "GetAllStores StoreHeartbeat RegionHeartbeat GetRegion GetPrevRegion"),
    ("pdpb.PD schedulerpb.Scheduler", Keeps, "GetRegionByID ScanRegions AskSplit GetClusterConfig PutClusterConfig"),
    ("pdpb.PD schedulerpb.Scheduler", Keeps, "ScatterRegion GetGCSafePoint UpdateGCSafePoint GetOperator"),
    ("pdpb.PD", Keeps, "GetClusterInfo GetMinTS SetExternalTimestamp GetExternalTimestamp IsSnapshotRecovering"),
    ("pdpb.PD", Keeps, "StoreGlobalConfig LoadGlobalConfig ReportMinResolvedTS ReportBuckets QueryRegion"),
    ("pdpb.PD", Keeps, "BatchScanRegions ReportSplit AskBatchSplit ReportBatchSplit SplitRegions"),
    ("pdpb.PD", Keeps, "SplitAndScatterRegions UpdateServiceGCSafePoint GetGCSafePointV2 UpdateGCSafePointV2"),
    ("pdpb.PD", Keeps, "UpdateServiceSafePointV2 GetAllGCSafePointV2 AdvanceGCSafePoint AdvanceTxnSafePoint"),
    ("pdpb.PD", Keeps, "SetGCBarrier DeleteGCBarrier SetGlobalGCBarrier DeleteGlobalGCBarrier GetGCState"),
    ("pdpb.PD", Keeps, "GetAllKeyspacesGCStates"),
    ("pdpb.PD", Watches, "WatchGlobalConfig WatchGCSafePointV2"),
    ("etcdserverpb.KV", Keeps, "Range Put DeleteRange Txn"),
    ("etcdserverpb.Cluster", Keeps, "MemberList"),
    ("keyspacepb.Keyspace", Keeps, "LoadKeyspace LookupKeyspace LoadKeyspaceByID UpdateKeyspaceState GetAllKeyspaces"),
    ("keyspacepb.Keyspace", Watches, "WatchKeyspaces"),
    ("grpc.health.v1.Health", Keeps, "Check"),
    ("grpc.health.v1.Health", Watches, "Watch"),
    ("grpc.reflection.v1.ServerReflection grpc.reflection.v1alpha.ServerReflection", Keeps, "ServerReflectionInfo"),
];

/// Each has a raw value and a committed one. The second has an expired lock too, the third an expired pessimistic lock.
const TARGETS: [&str; 3] = ["bank/free", "bank/locked", "bank/pessimistic"];
const SHAPES: [Shape; 3] = [Shape::Target, Shape::BehindOwnKey, Shape::Unbounded];

fn rows() -> BTreeMap<String, Effect> {
    let mut rows = BTreeMap::new();
    for (services, effect, methods) in ROWS {
        for service in services.split(' ') {
            rows.extend(methods.split(' ').map(|method| (format!("/{service}/{method}"), *effect)));
        }
    }
    rows
}

/// A cluster whose administrator is `ann`, and the users who may not write the targets.
fn cluster_with_users() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::start();
    cluster.restart(&["--gc-life", "0"]);
    let roles = [
        "monitor monitor",
        "operate operate",
        "admin admin",
        "impersonate impersonate",
        "app readwrite --prefix app/",
        "reader read --prefix bank/free",
    ];
    for role in roles {
        cluster.does("ann", &format!("role create {}", role.split(' ').next().unwrap()));
        cluster.does("ann", &format!("role grant {role}"));
    }
    cluster.does("ann", "user create ann --role root");
    // A user's name lists the roles.
    let rights = ["monitor", "operate", "admin", "impersonate"];
    let mut users: Vec<_> = rights.iter().flat_map(|right| [right.to_string(), format!("{right}.app")]).collect();
    users.extend(["app", "reader", "operate.reader"].map(str::to_owned));
    for user in &users {
        cluster.does("ann", &format!("user create {user} --role {}", user.replace('.', " --role ")));
    }
    users.push("stranger".to_owned());
    users.iter().for_each(|user| cluster.certificates.cert(&["create-client", user]));
    cluster.enable();
    (cluster, users)
}

/// Root's view of the keys.
struct Keys {
    channel: Channel,
    client: Client,
    /// Start timestamps of the locks on the targets.
    locks: BTreeMap<&'static str, u64>,
    safe_point: u64,
}

impl Keys {
    async fn now(&self) -> u64 {
        self.client.timestamp().await.unwrap().0
    }

    /// The context of the region that has `key`, which is encoded.
    async fn context(&self, key: &'static [u8]) -> Context {
        let request = RegionAtRequest { key: key.into() };
        let found = AdminClient::new(self.channel.clone()).region_at(request).await.unwrap().into_inner();
        let region = found.region.unwrap();
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: found.leader, ..Context::default() }
    }

    /// Writes the targets and their locks anew.
    async fn reset(&mut self) {
        let mut tikv = TikvClient::new(self.channel.clone());
        let all = UnsafeDestroyRangeRequest { start_key: "a".into(), end_key: "c".into(), context: None };
        assert_eq!(tikv.unsafe_destroy_range(all).await.unwrap().into_inner(), Default::default());
        let context = Some(self.context(b"b").await);
        // A range deletion ends no transaction.
        let (start_key, end_key) = ("a".into(), "c".into());
        let scan = ScanLockRequest { context: context.clone(), start_key, end_key, max_version: u64::MAX, limit: 100 };
        for lock in tikv.kv_scan_lock(scan).await.unwrap().into_inner().locks {
            let (context, start_version) = (context.clone(), lock.lock_version);
            let rollback = ResolveLockRequest { context, start_version, ..Default::default() };
            assert_eq!(tikv.kv_resolve_lock(rollback).await.unwrap().into_inner(), Default::default());
        }
        for key in TARGETS.into_iter().chain([OWN_KEY]) {
            self.client.put(key, "committed").await.unwrap();
            let (key, value) = (key.into(), RAW_VALUE.into());
            let put = RawPutRequest { context: context.clone(), key, value, ..Default::default() };
            assert_eq!(tikv.raw_put(put).await.unwrap().into_inner(), Default::default());
        }
        self.safe_point = self.now().await;
        let (first, second) = (self.now().await, self.now().await);
        let mutation = |op: Op, key: &'static str| Mutation { op: op.into(), key: key.into(), ..Default::default() };
        let prewrite = PrewriteRequest {
            context: context.clone(),
            mutations: vec![mutation(Op::Del, TARGETS[1])],
            primary_lock: TARGETS[1].into(),
            start_version: first,
            lock_ttl: 1,
            ..Default::default()
        };
        tikv.kv_prewrite(prewrite).await.unwrap();
        let lock = PessimisticLockRequest {
            context,
            mutations: vec![mutation(Op::PessimisticLock, TARGETS[2])],
            primary_lock: TARGETS[2].into(),
            start_version: second,
            for_update_ts: second,
            lock_ttl: 1,
            ..Default::default()
        };
        tikv.kv_pessimistic_lock(lock).await.unwrap();
        self.locks = BTreeMap::from([(TARGETS[1], first), (TARGETS[2], second)]);
        assert_eq!(self.state().await.iter().filter(|line| line.starts_with("lock")).count(), 2);
        // Until both locks have expired, by the clock of timestamps.
        while self.now().await >> 18 < (second >> 18) + 3 {}
    }

    /// A line for each value, lock and raw value, except those of [`OWN_KEY`].
    async fn state(&self) -> Vec<String> {
        let mut lines = Vec::new();
        // The targets, and the gateway's accounts.
        for (start, end) in [(&b"b"[..], &b"c"[..]), (b"\xffNK", b"\xffNL")] {
            let context = Some(Context { isolation_level: IsolationLevel::Rc.into(), ..self.context(start).await });
            let (start_key, end_key) = (Bytes::from(start), Bytes::from(end));
            let (version, limit) = (u64::MAX, 1_000);
            let values = ScanRequest { context, start_key, end_key, version, limit, ..Default::default() };
            let ScanRequest { context, start_key, end_key, .. } = values.clone();
            let locks = ScanLockRequest { context, start_key, end_key, max_version: version, limit };
            let ScanLockRequest { context, start_key, end_key, .. } = locks.clone();
            let raw = RawScanRequest { context, start_key, end_key, limit, ..Default::default() };
            let [mut first, mut second, mut third] = [(); 3].map(|()| TikvClient::new(self.channel.clone()));
            let read = tokio::try_join!(first.kv_scan(values), second.kv_scan_lock(locks), third.raw_scan(raw));
            let (values, locks, raw) = read.unwrap();
            let (values, locks, raw) = (values.into_inner(), locks.into_inner(), raw.into_inner());
            assert_eq!([values.region_error, locks.region_error, raw.region_error], [None, None, None]);
            assert_eq!([values.error, locks.error], [None, None]);
            // The node renews the sweeper's lease by itself.
            let is_watched = |key: &[u8]| key != b"\xffNK\0\0\0\0\0\xfe";
            let values = values.pairs.iter().filter(|pair| is_watched(&pair.key));
            let locks = locks.locks.iter().filter(|lock| is_watched(&lock.key));
            lines.extend(values.map(|pair| format!("value {:?} {:?}", pair.key, pair.value)));
            lines.extend(locks.map(|it| format!("lock {:?} {} {}", it.key, it.lock_version, it.lock_ttl)));
            lines.extend(raw.kvs.iter().map(|pair| format!("raw {:?} {:?}", pair.key, pair.value)));
        }
        lines
    }

    async fn aim(&self, key: &'static str, shape: Shape) -> Aim {
        let (context, new) = (self.context(b"b").await, self.now().await);
        let start_ts = self.locks.get(key).copied().unwrap_or(new);
        Aim { key, shape, context, start_ts, now: self.now().await, safe_point: self.safe_point }
    }
}

/// Sends a request and waits for the end of its response, whatever that is.
async fn send(channel: &Channel, path: &str, effect: Effect, request: Bytes) {
    let call = async {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        let request = tonic::Request::new(tokio_stream::iter([request]));
        let Ok(response) = grpc.streaming(request, path.parse().unwrap(), Encoded).await else { return };
        let mut messages = response.into_inner();
        while effect != Watches && matches!(messages.message().await, Ok(Some(()))) {}
    };
    tokio::time::timeout(Duration::from_secs(120), call).await.unwrap_or_else(|_| panic!("{path} does not end"));
}

/// Whether the call changes any key when root sends it.
async fn has_effect(keys: &mut Keys, descriptors: &Descriptors, path: &str) -> bool {
    for key in TARGETS {
        keys.reset().await;
        let before = keys.state().await;
        let request = descriptors.request(path, &keys.aim(key, Shape::Target).await);
        send(&keys.channel, path, Writes, request).await;
        if keys.state().await != before {
            return true;
        }
    }
    false
}

async fn create_accounts(root: &Channel) {
    let mut accounts = AccountsClient::new(root.clone());
    for account in ["empty", "shop"] {
        accounts.create_account(CreateAccountRequest { account: account.to_owned() }).await.unwrap();
    }
    let bucket = CreateBucketRequest { account: "shop".to_owned(), bucket: "old".to_owned(), ..Default::default() };
    accounts.create_bucket(bucket).await.unwrap();
}

#[test]
fn every_call_has_a_row() {
    let (calls, rows) = (Descriptors::of_node().calls, rows());
    let missing: Vec<_> = calls.keys().filter(|path| !rows.contains_key(*path)).collect();
    assert!(missing.is_empty(), "say in ROWS whether these calls write keys: {missing:?}");
    let unknown: Vec<_> = rows.keys().filter(|path| !calls.contains_key(*path)).collect();
    assert!(unknown.is_empty(), "these calls do not exist: {unknown:?}");
}

#[tokio::test]
async fn no_call_changes_keys_without_a_grant_for_them() {
    let ((cluster, users), descriptors) = (cluster_with_users(), Descriptors::of_node());
    let (channel, client) = (cluster.channel("ann").await, cluster.client("ann"));
    let mut keys = Keys { channel, client, locks: BTreeMap::new(), safe_point: 0 };
    create_accounts(&keys.channel).await;
    keys.reset().await;
    let mut channels = Vec::new();
    for user in &users {
        channels.push((user, cluster.channel(user).await));
    }
    let (mut faults, mut before) = (Vec::new(), keys.state().await);
    for (path, effect) in rows() {
        let targets = if effect == Writes { &TARGETS[..] } else { &TARGETS[..1] };
        for (user, channel) in &channels {
            for key in targets {
                let aim = keys.aim(key, Shape::Target).await;
                for shape in SHAPES {
                    send(channel, &path, effect, descriptors.request(&path, &Aim { shape, ..aim.clone() })).await;
                }
            }
            let after = keys.state().await;
            if after != before {
                let changed = before.iter().chain(&after).filter(|it| before.contains(it) != after.contains(it));
                faults.push(format!("{user} changes keys by {path}: {:?}", changed.collect::<Vec<_>>()));
                keys.reset().await;
                before = keys.state().await;
            }
        }
    }
    for (path, _) in rows().into_iter().filter(|(_, effect)| *effect == Writes) {
        if !has_effect(&mut keys, &descriptors, &path).await {
            faults.push(format!("{path} changes nothing for root either: fill its request in filled_request.rs"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
