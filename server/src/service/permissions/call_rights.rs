//! What each call needs, service by service, and each page beside them.
//! A call that stands nowhere is refused.

use nokv_access::Right;

/// What a call needs of whoever makes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// The keys of its request; see `requests.rs`.
    Keys,
    /// To be somebody.
    User,
    /// A right over the whole cluster.
    Right(Right),
    /// To be a node.
    Node,
}

const MONITOR: Needs = Needs::Right(Right::Monitor);
const OPERATE: Needs = Needs::Right(Right::Operate);
const ADMIN: Needs = Needs::Right(Right::Admin);

/// What the call at `path` (`/package.Service/Method`) needs; `None` if there is no such call.
pub(super) fn needs_of(path: &str) -> Option<Needs> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    match service {
        "tikvpb.Tikv" => tikv(method),
        "tinykvpb.TinyKv" => tinykv(method),
        "pdpb.PD" | "schedulerpb.Scheduler" => placement(method),
        "pb.TinyKv" => go_client(method),
        "pb.PD" => matches!(method, "GetRegionByKey" | "AllocID" | "Tso").then_some(Needs::User),
        "nokvpb.Backup" => backup(method),
        "nokvpb.BackupPolicy" => matches!(method, "GetBackupStatus" | "PreviewBackupSchedule").then_some(ADMIN),
        "nokvpb.LogExport" => (method == "ExportLog").then_some(Needs::Node),
        "nokvpb.Admin" => admin(method),
        "nokvpb.Placement" => our_placement(method),
        "nokvpb.ClusterSettings" | "nokvpb.StoreSettings" | "nokvpb.EventLog" => settings(method),
        "nokvpb.Consistency" => consistency(method),
        "nokvpb.Scheduling" => (method == "PauseRegion").then_some(OPERATE),
        "nokvpb.Sharding" => (method == "SpreadSpace").then_some(Needs::User),
        "nokvpb.Upgrade" | "nokvpb.StoreUpgrade" => upgrade(method),
        "nokvpb.SlowLog" => (method == "ListSlowRequests").then_some(MONITOR),
        "nokvpb.Diagnostics" => match method {
            "Ping" => Some(Needs::User),
            "Examine" => Some(MONITOR),
            // The log may contain keys.
            "Collect" => Some(ADMIN),
            _ => None,
        },
        "nokvpb.ChangeFeed" => (method == "Subscribe").then_some(Needs::Keys),
        "nokvpb.StoreFeed" => (method == "Follow").then_some(Needs::Keys),
        "nokvpb.Confirmation" => (method == "GetConfirmation").then_some(Needs::User),
        "nokvpb.FeedState" => feed_state(method),
        "nokvpb.Formation" => formation(method),
        "nokvpb.Jobs" => jobs(method),
        "nokvpb.Statistics" => (method == "GetStoreStatistics").then_some(MONITOR),
        "nokvpb.Restore" => match method {
            "Run" | "Show" => Some(ADMIN),
            "Step" => Some(Needs::Node),
            _ => None,
        },
        "nokvpb.Replication" => replication(method),
        "nokvpb.MetadataCopy" => matches!(method, "ReadMetadata" | "ApplyMetadata").then_some(ADMIN),
        "nokvpb.Names" => names(method),
        "nokvpb.Grants" => (method == "IsIdGranted").then_some(Needs::User),
        "nokvpb.Standby" => (method == "Step").then_some(ADMIN),
        "nokvpb.Recovery" => matches!(method, "ListReplicas" | "ExecuteStep" | "GetNewestCommit").then_some(ADMIN),
        "nokvpb.RecoveryFence" => match method {
            "InspectStore" | "InstallFence" | "ChangeRecovery" => Some(ADMIN),
            "ExchangeFence" => Some(Needs::Node),
            _ => None,
        },
        "nokvpb.Dashboard" => matches!(method, "GetSamples" | "ListRegions" | "GetKeyMap").then_some(MONITOR),
        // Snapshots.
        "nokvpb.RaftTransport" => Some(Needs::Node),
        "etcdserverpb.KV" => match method {
            "Range" => Some(Needs::User),
            "Put" | "DeleteRange" | "Txn" => Some(OPERATE),
            _ => None,
        },
        "etcdserverpb.Cluster" => (method == "MemberList").then_some(Needs::User),
        "keyspacepb.Keyspace" => keyspace(method),
        // The gateway asks the cluster in its caller's name, and the nodes look at the keys.
        "nokv.gateway.v1.Kv" | "nokv.gateway.v1.Transactions" | "nokv.gateway.v1.Accounts" => Some(Needs::User),
        // client-go gives a store up whose health it cannot ask for.
        "grpc.health.v1.Health" => Some(Needs::User),
        "grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection" => Some(MONITOR),
        _ => None,
    }
}

/// Whether only nodes may make the call at `path`, whether or not permissions count.
pub(in crate::service) fn is_of_nodes(path: &str) -> bool {
    needs_of(path) == Some(Needs::Node)
}

fn names(method: &str) -> Option<Needs> {
    match method {
        "GetNames" => Some(MONITOR),
        "FindSpace" => Some(ADMIN),
        _ => None,
    }
}

fn tikv(method: &str) -> Option<Needs> {
    Some(match method {
        "BatchCommands"
        | "KvGet"
        | "KvBatchGet"
        | "KvScan"
        | "KvPrewrite"
        | "KvCommit"
        | "KvCleanup"
        | "KvBatchRollback"
        | "KvResolveLock"
        | "KvCheckTxnStatus"
        | "KvCheckSecondaryLocks"
        | "KvTxnHeartBeat"
        | "KvPessimisticLock"
        | "KVPessimisticRollback"
        | "KvScanLock"
        | "KvGC"
        | "KvDeleteRange"
        | "RawGet"
        | "RawBatchGet"
        | "RawPut"
        | "RawBatchPut"
        | "RawDelete"
        | "RawBatchDelete"
        | "RawScan"
        | "RawBatchScan"
        | "RawDeleteRange"
        | "RawGetKeyTTL"
        | "RawCompareAndSwap"
        | "RawChecksum" => Needs::Keys,
        "GetStoreSafeTS" | "GetHealthFeedback" => Needs::User,
        "GetLockWaitInfo" | "GetLockWaitHistory" => MONITOR,
        "Raft" | "BatchRaft" | "Snapshot" | "CheckLeader" | "ReadIndex" => Needs::Node,
        // It needs a grant to write its range as well.
        "UnsafeDestroyRange" => OPERATE,
        "SplitRegion" | "RegisterLockObserver" | "CheckLockObserver" | "RemoveLockObserver" | "PhysicalScanLock" => {
            OPERATE
        }
        // None of these is served; who serves one has to look at its keys first.
        "KvFlush"
        | "KvBufferBatchGet"
        | "BroadcastTxnStatus"
        | "KvImport"
        | "KvPrepareFlashbackToVersion"
        | "KvFlashbackToVersion"
        | "Coprocessor"
        | "CoprocessorStream"
        | "RawCoprocessor"
        | "MvccGetByKey"
        | "MvccGetByStartTs" => ADMIN,
        _ => return None,
    })
}

fn tinykv(method: &str) -> Option<Needs> {
    Some(match method {
        "KvGet" | "KvScan" | "KvPrewrite" | "KvCommit" | "KvCheckTxnStatus" | "KvBatchRollback" | "KvResolveLock"
        | "RawGet" | "RawPut" | "RawDelete" | "RawScan" | "Coprocessor" => Needs::Keys,
        "Raft" | "Snapshot" => Needs::Node,
        _ => return None,
    })
}

fn go_client(method: &str) -> Option<Needs> {
    let calls = [
        "KvGet",
        "KvBatchGet",
        "KvScan",
        "KvPrewrite",
        "KvCommit",
        "KvBatchRollback",
        "KvResolveLock",
        "KvCheckTxnStatus",
    ];
    calls.contains(&method).then_some(Needs::Keys)
}

fn placement(method: &str) -> Option<Needs> {
    Some(match method {
        "GetMembers"
        | "GetClusterInfo"
        | "Tso"
        | "GetMinTS"
        | "IsBootstrapped"
        | "IsSnapshotRecovering"
        | "GetClusterConfig"
        | "GetStore"
        | "GetAllStores"
        | "GetRegion"
        | "GetPrevRegion"
        | "GetRegionByID"
        | "QueryRegion"
        | "ScanRegions"
        | "BatchScanRegions"
        | "GetGCSafePoint"
        | "GetGCSafePointV2"
        | "WatchGCSafePointV2"
        | "GetAllGCSafePointV2"
        | "GetGCState"
        | "GetAllKeyspacesGCStates"
        | "GetExternalTimestamp" => Needs::User,
        // Without `operate` a hold is limited: see `placement/grpc/holds.rs`.
        "UpdateServiceGCSafePoint" => Needs::User,
        "GetOperator" | "LoadGlobalConfig" | "WatchGlobalConfig" => MONITOR,
        "SplitRegions"
        | "SplitAndScatterRegions"
        | "ScatterRegion"
        | "UpdateGCSafePoint"
        | "UpdateGCSafePointV2"
        | "UpdateServiceSafePointV2"
        | "AdvanceGCSafePoint"
        | "AdvanceTxnSafePoint"
        | "SetGCBarrier"
        | "DeleteGCBarrier"
        | "SetGlobalGCBarrier"
        | "DeleteGlobalGCBarrier" => OPERATE,
        "PutClusterConfig" | "StoreGlobalConfig" | "SetExternalTimestamp" => ADMIN,
        "Bootstrap"
        | "AllocID"
        | "PutStore"
        | "StoreHeartbeat"
        | "RegionHeartbeat"
        | "AskSplit"
        | "AskBatchSplit"
        | "ReportSplit"
        | "ReportBatchSplit"
        | "ReportBuckets"
        | "ReportMinResolvedTS" => Needs::Node,
        _ => return None,
    })
}

fn admin(method: &str) -> Option<Needs> {
    Some(match method {
        "RegionAt" => Needs::User,
        "Regions" => MONITOR,
        "Split" | "ChangeMembers" | "TransferLeader" | "Merge" => OPERATE,
        "Meet" => Needs::Node,
        _ => return None,
    })
}

fn backup(method: &str) -> Option<Needs> {
    Some(match method {
        "CreateBackup" | "ListBackups" | "VerifyBackup" | "DeleteBackup" | "SetBackupSchedule" => ADMIN,
        "GetBackupSchedule" => MONITOR,
        "ExportRange" => Needs::Node,
        _ => return None,
    })
}

fn feed_state(method: &str) -> Option<Needs> {
    match method {
        "GetFeed" => Some(Needs::User),
        "StartLogBackup" | "StopLogBackup" | "GetLogBackup" => Some(ADMIN),
        _ => None,
    }
}

fn formation(method: &str) -> Option<Needs> {
    match method {
        "Describe" => Some(Needs::User),
        "Init" => Some(Needs::Node),
        _ => None,
    }
}

fn jobs(method: &str) -> Option<Needs> {
    match method {
        "ListJobs" => Some(MONITOR),
        "ControlJob" => Some(ADMIN),
        // A job without keys needs `admin`: see `placement/grpc/jobs.rs`.
        "ClaimJob" | "UpdateJob" => Some(Needs::Keys),
        _ => None,
    }
}

fn consistency(method: &str) -> Option<Needs> {
    match method {
        "CheckRegion" => Some(OPERATE),
        "GetDigest" => Some(Needs::Node),
        _ => None,
    }
}

fn keyspace(method: &str) -> Option<Needs> {
    match method {
        "LoadKeyspace" | "LookupKeyspace" | "LoadKeyspaceByID" | "WatchKeyspaces" | "GetAllKeyspaces" => {
            Some(Needs::User)
        }
        "UpdateKeyspaceState" => Some(OPERATE),
        _ => None,
    }
}

fn replication(method: &str) -> Option<Needs> {
    match method {
        "GetReplication" => Some(MONITOR),
        // A resolved timestamp that is too high loses data, and can never be lowered.
        "ChangeReplication" | "AdvanceReplication" => Some(ADMIN),
        _ => None,
    }
}

fn upgrade(method: &str) -> Option<Needs> {
    match method {
        "GetClusterVersion" => Some(Needs::User),
        "FinishUpgrade" => Some(ADMIN),
        "UpgradeStore" => Some(Needs::Node),
        _ => None,
    }
}

fn settings(method: &str) -> Option<Needs> {
    Some(match method {
        "GetSettings" | "GetStoreSettings" | "ListEvents" => MONITOR,
        "SetSetting" | "SetStoreSetting" => ADMIN,
        "RecordEvent" => Needs::Node,
        _ => return None,
    })
}

fn our_placement(method: &str) -> Option<Needs> {
    Some(match method {
        "View" => MONITOR,
        "ChangeStore" | "ChangeSnapshot" | "CreateKeyspace" => OPERATE,
        "GetAccess" | "ChangeAccess" => ADMIN,
        "WhoAmI" => Needs::User,
        "ReportLockWaits" => Needs::Node,
        _ => return None,
    })
}

/// What a page of placement's needs: whoever reads is any user, as with PD's calls for the same.
pub(super) fn page_needs(path: &str, reads: bool) -> Option<Needs> {
    let is_ours = ["/tso", "/healthz"].contains(&path) || path.starts_with("/pd/");
    is_ours.then_some(if reads { Needs::User } else { OPERATE })
}

#[cfg(test)]
mod tests {
    use nokv_proto::FILE_DESCRIPTOR_SET;
    use prost::Message as _;

    use super::*;

    /// The paths of all calls that are described, those of health and reflection included.
    fn described() -> Vec<String> {
        described_if(|_| true)
    }

    fn described_if(is_wanted: impl Fn(&&prost_types::MethodDescriptorProto) -> bool) -> Vec<String> {
        let sets = [
            FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let mut paths = Vec::new();
        for set in sets {
            for file in prost_types::FileDescriptorSet::decode(set).unwrap().file {
                for service in &file.service {
                    let name = format!("{}.{}", file.package(), service.name());
                    paths.extend(
                        service.method.iter().filter(&is_wanted).map(|method| format!("/{name}/{}", method.name())),
                    );
                }
            }
        }
        paths
    }

    #[test]
    fn every_call_that_is_described_has_a_row() {
        let paths = described();
        assert!(paths.len() > 130, "{}", paths.len());
        let missing: Vec<_> = paths.iter().filter(|path| needs_of(path).is_none()).collect();
        assert!(missing.is_empty(), "say in call_rights.rs what they need: {missing:?}");
    }

    /// Otherwise a stream that is opened while access control is disabled would stay unrestricted.
    #[test]
    fn every_stream_that_reaches_keys_is_listed() {
        let mut streams = described_if(|method| method.client_streaming() || method.server_streaming());
        streams.retain(|path| needs_of(path) == Some(Needs::Keys));
        assert_eq!(streams, super::super::admit::STREAMS);
    }

    #[test]
    fn calls_that_pass_for_a_store_or_move_data_are_of_nodes() {
        for path in ["/pdpb.PD/PutStore", "/schedulerpb.Scheduler/AskSplit", "/nokvpb.Admin/Meet", "/tikvpb.Tikv/Raft"]
        {
            assert!(is_of_nodes(path), "{path}");
        }
        for path in ["/pdpb.PD/GetMembers", "/pdpb.PD/Tso", "/tikvpb.Tikv/KvGet", "/nokvpb.Admin/Regions", "/", "/x"] {
            assert!(!is_of_nodes(path), "{path}");
        }
    }

    #[test]
    fn what_stands_nowhere_needs_what_nobody_has() {
        for path in ["/tikvpb.Tikv/New", "/new.Service/KvGet", "", "/", "tikvpb.Tikv/KvGet"] {
            assert_eq!(needs_of(path), None, "{path}");
        }
        assert_eq!(page_needs("/elsewhere", true), None);
    }

    /// Whoever adds a page adds what it needs, too.
    #[test]
    fn every_page_of_placement_has_a_row() {
        let reads = Some(Needs::User);
        let rows = [
            ("/tso", reads, None),
            ("/healthz", reads, None),
            ("/pd/api/v1/members", reads, None),
            ("/pd/api/v1/stores", reads, None),
            ("/pd/api/v1/regions", reads, None),
            ("/pd/api/v1/health", reads, None),
            ("/pd/api/v1/version", reads, None),
            ("/pd/api/v2/keyspaces", reads, Some(OPERATE)),
            ("/pd/api/v2/keyspaces/{name}", reads, None),
            ("/pd/api/v2/keyspaces/id/{id}", reads, None),
            ("/pd/api/v2/keyspaces/{name}/state", None, Some(OPERATE)),
            ("/pd/api/v2/keyspaces/{name}/config", None, Some(OPERATE)),
        ];
        let served = crate::placement::paths::<nokv_engine::MemoryEngine>();
        assert_eq!(served.len(), rows.len());
        for path in served {
            let (_, reading, changing) = rows.into_iter().find(|(row, ..)| *row == path).expect(path);
            for (needed, reads) in [(reading, true), (changing, false)] {
                assert!(needed.is_none_or(|needed| page_needs(path, reads) == Some(needed)), "{path}");
            }
        }
    }
}
