//! A change feed whose consumer pauses before a subscription has had its first response.
//! The clock is paused.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use nokv_client::{
    ChangeEvent, Changes, Client, FollowRequests, FollowStream, Options, Reply, Rpc, ScanRange, StaticDirectory,
    Timestamp,
};
use nokv_proto::nokvpb::{FollowResponse, FollowUpdate, SubscribeResponse};
use nokv_proto::{kvrpcpb, tinykvpb};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

const OUTAGE: Duration = Duration::from_secs(60);

/// Streams that are opened before this time stay silent.
struct Stores(Cluster, Instant);

macro_rules! forward {
    ($($call:ident: $request:ty => $response:ty;)*) => {
        $(fn $call<'a>(&'a self, address: &'a str, request: $request) -> Reply<'a, $response> {
            self.0.$call(address, request)
        })*
    };
}

impl Rpc for Stores {
    forward! {
        kv_get: kvrpcpb::GetRequest => kvrpcpb::GetResponse;
        kv_scan: kvrpcpb::ScanRequest => kvrpcpb::ScanResponse;
        kv_prewrite: tinykvpb::PrewriteRequest => kvrpcpb::PrewriteResponse;
        kv_commit: kvrpcpb::CommitRequest => kvrpcpb::CommitResponse;
        kv_check_txn_status: tinykvpb::CheckTxnStatusRequest => tinykvpb::CheckTxnStatusResponse;
        kv_batch_rollback: kvrpcpb::BatchRollbackRequest => kvrpcpb::BatchRollbackResponse;
        kv_resolve_lock: kvrpcpb::ResolveLockRequest => kvrpcpb::ResolveLockResponse;
        raw_get: kvrpcpb::RawGetRequest => kvrpcpb::RawGetResponse;
        raw_put: kvrpcpb::RawPutRequest => kvrpcpb::RawPutResponse;
        raw_delete: kvrpcpb::RawDeleteRequest => kvrpcpb::RawDeleteResponse;
        raw_scan: tinykvpb::RawScanRequest => tinykvpb::RawScanResponse;
    }

    fn follow(&self, _: &str, requests: FollowRequests) -> FollowStream {
        if Instant::now() < self.1 {
            return stream::pending().boxed();
        }
        let response = Some(SubscribeResponse { resolved_ts: 2, ..Default::default() });
        let update = move |id| FollowUpdate { id, response: response.clone(), ..Default::default() };
        requests.map(move |request| Ok(FollowResponse { updates: vec![update(request.id)] })).boxed()
    }
}

fn feed() -> Changes {
    let cluster = Cluster::new();
    let directory = Arc::new(StaticDirectory::new(cluster.topology()));
    let stores = Arc::new(Stores(cluster.clone(), Instant::now() + OUTAGE));
    Client::new(stores, Arc::new(cluster), directory, Options::default()).changes(ScanRange::prefix("a"), Timestamp(1))
}

#[tokio::test(start_paused = true)]
async fn the_deadline_counts_silent_stores_but_not_a_pause_of_the_consumer() {
    assert!(feed().next().await.unwrap_err().is_retryable());

    let mut changes = feed();
    assert!(changes.next().now_or_never().is_none());
    sleep(OUTAGE).await;
    assert!(matches!(changes.next().await.unwrap(), ChangeEvent::Resolved(Timestamp(2))));
}
