//! Transactions in the words that TiKV's clients wait for, where another answer would mean something else to them.
//! Each test names what they do with it.

use nokv_proto::kvrpcpb::*;

use super::batch::{commit, prewrite, status, tikv};
use super::cluster::{self, Cluster, STORES};
use super::rig::{Rig, context, key, ms};

/// client-go ends its process if `one_pc_commit_ts` is set unasked.
#[tokio::test]
async fn a_repeated_prewrite_gets_the_commit_in_the_field_that_it_asked_for() {
    let rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    let first = prewrite(10, &[(Op::Put, "a", "1")]);
    assert_eq!(client.kv_prewrite(first.clone()).await.unwrap().into_inner(), Default::default());
    assert_eq!(client.kv_commit(commit(10, 20, &["a"])).await.unwrap().into_inner(), Default::default());
    let again = [
        (first.clone(), 20, 0),
        (PrewriteRequest { use_async_commit: true, ..first.clone() }, 20, 0),
        (PrewriteRequest { try_one_pc: true, use_async_commit: true, ..first }, 0, 20),
    ];
    for (request, min_commit_ts, one_pc_commit_ts) in again {
        let answer = client.kv_prewrite(request).await.unwrap().into_inner();
        assert_eq!(answer, PrewriteResponse { min_commit_ts, one_pc_commit_ts, ..Default::default() });
    }
    drop(client);
    rig.stop().await;
}

/// Programs look for the name in the text, and begin again.
#[tokio::test]
async fn a_commit_without_its_lock_is_called_as_tikv_calls_it() {
    let mut rig = Rig::start().await;
    let mut client = tikv(&rig).await;
    assert_eq!(rig.roll_back(1, 10, &["a"]).await, None);
    for name in ["a", "b"] {
        let error = client.kv_commit(commit(10, 20, &[name])).await.unwrap().into_inner().error.unwrap();
        assert!(error.retryable.starts_with("TxnLockNotFound") && error.abort.is_empty(), "{error:?}");
        assert_eq!(error.txn_lock_not_found.unwrap().key, key(name));
    }
    drop(client);
    rig.stop().await;
}

/// The transaction may have a commit timestamp already, below that of a write which the reader knows of.
#[tokio::test]
async fn a_read_of_the_newest_stops_at_every_lock() {
    let ms = |since: u64| ms(1_790_000_000_000 + since);
    let mut rig = Rig::start().await;
    rig.write(1, ms(10), ms(11), &[("a", "old"), ("b", "old")]).await;
    rig.lock(1, ms(20), &[("a", "new"), ("b", "new")]).await;
    assert_eq!(rig.read(1, "a", u64::MAX).await, "locked");
    assert_eq!(rig.read(1, "b", u64::MAX).await, "locked");
    let mut client = tikv(&rig).await;
    let asked = CheckTxnStatusRequest { caller_start_ts: u64::MAX, current_ts: ms(21), ..status("a", ms(20)) };
    let response = client.kv_check_txn_status(asked).await.unwrap().into_inner();
    assert_eq!((response.action(), response.commit_version), (Action::NoAction, 0));
    // client-go names the second transaction that it meets as one to be passed.
    let context = Some(Context { resolved_locks: vec![ms(20)], ..context(1) });
    let get = GetRequest { context, key: key("b"), version: u64::MAX, ..Default::default() };
    assert_eq!(client.kv_get(get).await.unwrap().into_inner().value, key("old"));
    assert_eq!(rig.commit(1, ms(20), ms(22), &["a", "b"]).await, None, "it was not pushed");
    assert_eq!(rig.read(1, "b", u64::MAX).await, "new");
    drop(client);
    rig.stop().await;
}

/// A leader that loses its quorum has writes in its log that another leader may keep or not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_of_unknown_outcome_is_called_undetermined() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.put(1, "a", "0").await;
    let address = format!("http://{}", cluster.node(leader).address());
    let writing = tokio::spawn(async move {
        let mut client = nokv_proto::tikvpb::tikv_client::TikvClient::connect(address).await.unwrap();
        loop {
            let context = Some(cluster::context(1, leader));
            let put = RawPutRequest { context, key: key("a"), value: key("1"), ..Default::default() };
            if let Some(error) = client.raw_put(put).await.unwrap().into_inner().region_error {
                return error;
            }
        }
    });
    for store in STORES.into_iter().filter(|store| *store != leader) {
        cluster.stop_node(store).await;
    }
    let error = writing.await.unwrap();
    assert!(error.undetermined_result.is_some(), "{error:?}");
    assert!(error.stale_command.is_none(), "client-go would look at it first, and repeat the write");
    cluster.stop().await;
}
