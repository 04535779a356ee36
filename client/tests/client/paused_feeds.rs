//! Pauses in a change feed that are not a store's silence: a consumer that waits before a subscription has had its
//! first response, a response that needs long on its link, and a wait for the event that reports removed changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use nokv_client::{
    ChangeEvent, Changes, Client, FollowRequests, FollowStream, GrpcRpc, Options, Reply, Rpc, ScanRange,
    StaticDirectory, Timestamp,
};
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_proto::nokvpb::{FeedEvent, FollowResponse, FollowUpdate, SubscribeResponse};
use nokv_proto::{kvrpcpb, tinykvpb};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::http::Response;

use crate::cluster::Cluster;

const OUTAGE: Duration = Duration::from_secs(60);
const PAUSE: (u64, Option<(Kind, u64)>) = (0, None);

/// Streams that are opened before this time stay silent. Later ones send these responses, and pause at an empty one.
struct Stores(Cluster, Instant, Vec<SubscribeResponse>);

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
        let responses = self.2.clone();
        let batches = requests.flat_map(move |request| {
            let update = |response| FollowUpdate { id: request.id, response: Some(response), ..Default::default() };
            let batches = responses.split(|response| *response == SubscribeResponse::default());
            stream::iter(Vec::from_iter(batches.map(|batch| batch.iter().cloned().map(update).collect())))
        });
        batches.then(|updates| sleep(Duration::from_millis(10)).map(|()| Ok(FollowResponse { updates }))).boxed()
    }
}

fn feed() -> Changes {
    feed_of(OUTAGE, vec![SubscribeResponse { resolved_ts: 2, ..Default::default() }])
}

fn feed_of(silence: Duration, responses: Vec<SubscribeResponse>) -> Changes {
    let cluster = Cluster::new();
    let directory = Arc::new(StaticDirectory::new(cluster.topology()));
    let stores = Arc::new(Stores(cluster.clone(), Instant::now() + silence, responses));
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

/// A feed of transactions whose store sends these resolved timestamps and range events at once, up to a [`PAUSE`].
fn in_transactions(responses: &[(u64, Option<(Kind, u64)>)]) -> Changes {
    let responses = responses.iter().map(|&(resolved_ts, event)| {
        let event = event.map(|(kind, commit_ts)| FeedEvent { kind: kind.into(), commit_ts, ..Default::default() });
        SubscribeResponse { resolved_ts, events: Vec::from_iter(event), ..Default::default() }
    });
    feed_of(Duration::ZERO, responses.collect()).in_transactions(1 << 20)
}

/// What the feed yields without waiting for its store.
async fn events_of(changes: &mut Changes) -> Vec<(&'static str, u64)> {
    let mut seen = Vec::new();
    while let Ok(event) = timeout(Duration::from_millis(100), changes.next()).await {
        seen.push(match event.unwrap() {
            ChangeEvent::Resolved(at) => ("resolved", at.0),
            ChangeEvent::Invalidated { timestamp, .. } | ChangeEvent::RangeDeleted { timestamp, .. } => {
                ("range", timestamp.0)
            }
            other => panic!("{other:?}"),
        });
    }
    seen
}

/// A restore may remove a deletion while the reader is disconnected. The feed must report the restore first.
#[tokio::test(start_paused = true)]
async fn no_timestamp_is_resolved_between_removed_changes_and_the_event_that_reports_them() {
    for kind in [Kind::Invalidated, Kind::RangeDeleted] {
        // The first range was deleted before the subscription; the second while it ran, so no change is missing.
        let (missed, live) = (Some((kind, 10)), Some((Kind::RangeDeleted, 20)));
        let mut changes = in_transactions(&[(1, None), (5, missed), (9, None), (10, None), (15, live), (20, None)]);
        let seen = events_of(&mut changes).await;
        assert_eq!(seen, [("range", 10), ("resolved", 10), ("resolved", 15), ("range", 20), ("resolved", 20)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_position_stays_below_removed_changes_until_they_are_reported() {
    let mut changes = in_transactions(&[(5, Some((Kind::Invalidated, 10))), (9, None)]);
    assert_eq!((events_of(&mut changes).await, changes.position().timestamp()), (vec![], Timestamp(1)));
}

#[tokio::test(start_paused = true)]
async fn no_timestamp_is_resolved_between_a_late_commit_and_its_invalidation() {
    let mut changes = in_transactions(&[(5, None), PAUSE, (9, Some((Kind::Invalidated, 12))), (11, None), (20, None)]);
    assert_eq!(events_of(&mut changes).await, [("resolved", 5), ("range", 12), ("resolved", 20)]);
}

#[tokio::test(start_paused = true)]
async fn late_commits_that_keep_coming_hold_back_neither_events_nor_the_position() {
    let late = |at| Some((Kind::Invalidated, at));
    let mut changes = in_transactions(&[(5, None), (9, late(12)), (13, late(16)), (17, late(22))]);
    assert_eq!(events_of(&mut changes).await, [("range", 12), ("range", 16)]);
    assert_eq!(changes.position().timestamp(), Timestamp(17));
}

#[tokio::test]
async fn a_response_that_is_still_arriving_is_a_sign_of_life() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut responses = GrpcRpc::default().follow(&address, stream::pending().boxed());
    let whole = FollowResponse { updates: vec![FollowUpdate { id: 7, ..Default::default() }] };
    let encoded = Bytes::from(whole.encode_to_vec());
    let begin = async {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let (request, mut respond) = connection.accept().await.unwrap().unwrap();
        tokio::spawn(async move { (connection.accept().await, request) });
        let mut body = respond.send_response(Response::new(()), false).unwrap();
        body.send_data(vec![0, 0, 0, 0, u8::try_from(encoded.len()).unwrap()].into(), false).unwrap();
        body
    };
    let (mut body, first) = tokio::join!(begin, timeout(OUTAGE, responses.next()));
    assert_eq!(first.unwrap().unwrap().unwrap(), FollowResponse::default());
    body.send_data(encoded, false).unwrap();
    assert_eq!(responses.next().await.unwrap().unwrap(), whole);
}
