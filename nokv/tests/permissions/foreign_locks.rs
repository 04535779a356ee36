//! A user cannot change a lock that names keys which it may not write, by any call, even if it knows the transaction's
//! start timestamp.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nokv_client::{Client, GrpcRpc, Options, Rpc as _};
use nokv_proto::kvrpcpb::*;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::replication_record::{Mode, Role};
use nokv_proto::nokvpb::{ChangeReplicationRequest, GetReplicationRequest, RegionAtRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::tls::Tls;
use nokv_transport::{Channel, buffered};
use tonic::transport::Endpoint;

use super::Cluster;

async fn connect(address: &str, tls: &Tls) -> TikvClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    TikvClient::new(buffered::connect_by(&endpoint, Duration::from_secs(60), Some(tls)).await.unwrap())
}

/// Sends every request that can change a lock on `a1` or `a3`, and returns the responses as text.
async fn try_to_end_locks(bob: &TikvClient<Channel>, at: &Context, start: u64) -> Vec<String> {
    macro_rules! call {
        ($method:ident, $request:ident { $($field:ident: $value:expr),* }) => {{
            let (mut bob, mut request) = (bob.clone(), $request::default());
            request.context = Some(at.clone());
            $(request.$field = $value;)*
            async move { format!("{:?}", bob.$method(request).await.map(tonic::Response::into_inner)) }.boxed()
        }};
    }
    let keys = |key: &'static str| vec![key.into()];
    let mutations = |op: Op| vec![Mutation { op: op.into(), key: "a3".into(), ..Mutation::default() }];
    let (later, last) = (start + 1, u64::MAX);
    let calls = [
        call!(kv_resolve_lock, ResolveLockRequest { start_version: start }),
        call!(kv_resolve_lock, ResolveLockRequest { start_version: start, keys: keys("a1") }),
        call!(kv_batch_rollback, BatchRollbackRequest { start_version: start, keys: keys("a1") }),
        call!(kv_commit, CommitRequest { start_version: start, commit_version: last - 1, keys: keys("a1") }),
        call!(kv_cleanup, CleanupRequest { start_version: start, key: "a3".into() }),
        call!(
            kv_check_txn_status,
            CheckTxnStatusRequest { lock_ts: start, primary_key: "a3".into(), current_ts: last }
        ),
        call!(kv_check_secondary_locks, CheckSecondaryLocksRequest { start_version: start, keys: keys("a3") }),
        call!(
            kv_txn_heart_beat,
            TxnHeartBeatRequest { start_version: start, primary_lock: "a1".into(), advise_lock_ttl: last }
        ),
        call!(kv_pessimistic_rollback, PessimisticRollbackRequest { start_version: start, for_update_ts: last }),
        call!(
            kv_pessimistic_lock,
            PessimisticLockRequest {
                start_version: start,
                for_update_ts: later,
                primary_lock: "a3".into(),
                mutations: mutations(Op::PessimisticLock)
            }
        ),
        call!(
            kv_prewrite,
            PrewriteRequest { start_version: start, primary_lock: "a3".into(), mutations: mutations(Op::Put) }
        ),
        call!(
            kv_prewrite,
            PrewriteRequest {
                start_version: start,
                primary_lock: "a3".into(),
                mutations: mutations(Op::Put),
                try_one_pc: true
            }
        ),
    ];
    join_all(calls).await
}

/// Sets the semi-synchronous mode without a replicator, and waits until the store holds commits.
async fn hold_commits(root: Channel, client: &Client, at: &Context) {
    let mut placement = ReplicationClient::new(root.clone());
    let found = placement.get_replication(GetReplicationRequest {}).await.unwrap().into_inner();
    let mut record = found.record.unwrap_or_default();
    (record.role, record.epoch, record.timeout_ms) = (Role::Primary.into(), 1, 100);
    record.set_mode(Mode::SemiSynchronous);
    let request = ChangeReplicationRequest { cluster_id: found.cluster_id, record: Some(record), history: 0 };
    assert_eq!(placement.change_replication(request).await.unwrap().into_inner().refused, "");
    for _ in 0..1_000 {
        let put = PrewriteRequest {
            context: Some(at.clone()),
            mutations: vec![Mutation { key: "b2".into(), value: "1".into(), ..Mutation::default() }],
            primary_lock: "b2".into(),
            start_version: client.timestamp().await.unwrap().0,
            try_one_pc: true,
            ..Default::default()
        };
        if TikvClient::new(root.clone()).kv_prewrite(put).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the store acknowledges commits without a standby");
}

#[tokio::test]
async fn a_user_cannot_undo_a_transaction_over_keys_that_it_may_not_write() {
    let cluster = Cluster::start();
    cluster.add_users();
    cluster.enable();
    let address = cluster.node.as_ref().unwrap().address.clone();
    let [of_ann, of_bob] = ["ann", "bob"].map(|user| Tls::load(cluster.certificates.of_user(user)).unwrap());
    let (mut ann, bob) = (connect(&address, &of_ann).await, connect(&address, &of_bob).await);
    let rpc = GrpcRpc::default().with_tls(Some(of_ann.clone()));
    let found = rpc.region_at(&address, RegionAtRequest { key: "a1".into() }).await.unwrap();
    let region = found.region.unwrap();
    let at =
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: found.leader, ..Context::default() };
    let client = Client::connect_to_cluster([address], Options { tls: Some(of_ann), ..Options::default() });
    let (start, lock_ttl) = (client.timestamp().await.unwrap().0, 3_600_000);

    // An acknowledged async commit of b1 and a1, and a pessimistic lock of the same transaction on a3.
    let mutation =
        |op: Op, key: &'static str| Mutation { op: op.into(), key: key.into(), value: "new".into(), assertion: 0 };
    let lock = PessimisticLockRequest {
        context: Some(at.clone()),
        mutations: vec![mutation(Op::PessimisticLock, "a3")],
        primary_lock: "b1".into(),
        start_version: start,
        lock_ttl,
        ..Default::default()
    };
    assert_eq!(ann.kv_pessimistic_lock(lock).await.unwrap().into_inner(), Default::default());
    let prewrite = PrewriteRequest {
        context: Some(at.clone()),
        mutations: vec![mutation(Op::Put, "b1"), mutation(Op::Put, "a1")],
        primary_lock: "b1".into(),
        secondaries: vec!["a1".into()],
        use_async_commit: true,
        max_commit_ts: u64::MAX,
        start_version: start,
        lock_ttl,
        ..Default::default()
    };
    ann.kv_prewrite(prewrite).await.unwrap();
    let scan = ScanLockRequest { context: Some(at.clone()), max_version: start, ..Default::default() };
    let before = ann.kv_scan_lock(scan.clone()).await.unwrap().into_inner().locks;
    assert_eq!(before.len(), 3, "{before:?}");

    let responses = try_to_end_locks(&bob, &at, start).await;
    assert_eq!(ann.kv_scan_lock(scan).await.unwrap().into_inner().locks, before);
    for response in responses {
        assert!(response.contains("blocked by a transaction") && !response.contains("b1"), "{response}");
    }

    // Where commits are held, a rollback looks at the primary first.
    hold_commits(cluster.channel("ann").await, &client, &at).await;
    let (context, start_version, commit_version) = (Some(at), start, client.timestamp().await.unwrap().0);
    let commit = CommitRequest { keys: vec!["b1".into()], start_version, commit_version, ..Default::default() };
    ann.kv_commit(CommitRequest { context: context.clone(), ..commit }).await.unwrap_err();
    let rollback = BatchRollbackRequest { context, keys: vec!["a1".into()], start_version, ..Default::default() };
    let response = format!("{:?}", bob.clone().kv_batch_rollback(rollback).await);
    assert!(!response.contains("b1"), "{response}");
}
